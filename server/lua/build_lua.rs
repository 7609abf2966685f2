//! Builds the Lua that scripts run in, as `mlua` asks for it. `lua-5.1.5/` is that of the published crate
//! `lua-src` 551.1.1, with four changes.
//!
//! * The parser keeps the name of a chunk where the garbage collector sees it (`lparser.c`, CVE-2025-49844).
//! * There is no loader of bytecode (`ldo.c`, `lundump.c`). Lua does not verify bytecode, so a script could
//!   use it to write any memory.
//! * The compiler gives up after a second of processor time (`llex.c`). For long conditions, and for
//!   constants with the same hash, its time grows with the square of their number.
//! * The hash of a string is computed from all its characters (`lstring.c`).
//!
//! Lua keeps each string once, and finds it by its hash. It computes the hash of a long string from 31 of its
//! characters. So thousands of texts that differ elsewhere, such as JSON with a number in it, have the same
//! hash, and each new one is compared with all others: a script that read a list of 100,000 such texts did
//! not end within half a minute. Redis has changed the same line.

use std::env;
use std::path::{Path, PathBuf};

pub use Version::Lua51;

/// The versions that can be built.
#[derive(Debug)]
pub enum Version {
    /// Lua 5.1.5
    Lua51,
}

/// Builds Lua in a build script.
#[derive(Default, Debug)]
pub struct Build;

impl Build {
    /// A build for the target of the build script.
    pub fn new() -> Self {
        Self
    }

    /// Compiles Lua.
    ///
    /// # Panics
    /// When that fails.
    pub fn build(&self, _: Version) -> Artifacts {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("lua-5.1.5");
        let entries = sources.read_dir().expect("the sources of Lua");
        let files = entries.map(|entry| entry.expect("a name in the folder").path());
        let mut files: Vec<PathBuf> =
            files.filter(|file| file.extension().is_some_and(|end| end == "c")).collect();
        files.sort();
        let library =
            PathBuf::from(env::var_os("OUT_DIR").expect("cargo tells a build script where to write"));
        cc::Build::new()
            .cargo_metadata(false)
            .warnings(false)
            .define("LUA_USE_LINUX", None)
            .include(&sources)
            .files(files)
            .out_dir(&library)
            .compile("lua5.1");
        Artifacts { sources, library }
    }
}

/// What was built.
#[derive(Debug)]
pub struct Artifacts {
    sources: PathBuf,
    library: PathBuf,
}

impl Artifacts {
    /// Tells cargo to link Lua, and to build it again when it has changed.
    pub fn print_cargo_metadata(&self) {
        println!("cargo:rerun-if-changed={}", self.sources.display());
        println!("cargo:rustc-link-search=native={}", self.library.display());
        println!("cargo:rustc-link-lib=static=lua5.1");
    }
}
