//! Checks the licence texts and the SBOM that `.ci/notices` has put into a package or a container image.

use std::path::Path;

use serde_json::Value;

/// Asserts that `folder` has holdfast's licences, those of its parts, and the SBOM.
///
/// # Panics
/// When something is missing.
pub fn assert_complete(folder: &Path) {
    let read = |name: &str| {
        std::fs::read_to_string(folder.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    };
    assert!(!read("LICENSE-MIT").is_empty() && !read("LICENSE-APACHE").is_empty());
    let notices = read("THIRD-PARTY-NOTICES.txt");
    // Lua, mimalloc, ring, Rust's standard library and glibc.
    for text in [
        "Lua.org, PUC-Rio",
        "Daan Leijen",
        "Brian Smith",
        "The Rust Project",
        "GNU LESSER GENERAL PUBLIC LICENSE",
    ] {
        assert!(notices.contains(text), "the notices lack {text}");
    }
    let sbom: Value = serde_json::from_str(&read("holdfast.cdx.json")).expect("the SBOM is JSON");
    let components = sbom["components"].as_array().expect("the SBOM has components");
    let names: Vec<&str> = components.iter().filter_map(|component| component["name"].as_str()).collect();
    for name in ["Lua", "mimalloc", "ring", "rust-std", "glibc", "tokio", "openraft"] {
        assert!(names.contains(&name), "the SBOM lacks {name}");
    }
    assert!(!names.contains(&"proptest"), "only tests use it");
    for name in names {
        assert!(notices.contains(&format!("\n{name} ")), "the notices lack {name}");
    }
}
