//! Compiles Lua a second time, with AddressSanitizer, for the program `holdfast-sanitized`. No Rust code is
//! compiled again, so this needs no nightly toolchain and takes a few seconds.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(has_sanitizer)");
    // `gcc` compiles only for this machine.
    if env::var_os("CARGO_FEATURE_FULL").is_none() || env::var("TARGET")? != env::var("HOST")? {
        return Ok(());
    }
    // Without gcc or its libasan, the tests that need the sanitizer say so.
    let found = Command::new("gcc").arg("-print-file-name=libasan.so").output();
    if !found.is_ok_and(|found| Path::new(String::from_utf8_lossy(&found.stdout).trim()).is_absolute()) {
        return Ok(());
    }
    let mut build = cc::Build::new();
    for entry in fs::read_dir(env::var("DEP_HOLDFAST_LUA_SOURCES")?)? {
        let file = entry?.path();
        if file.extension().is_some_and(|ending| ending == "c") {
            build.file(file);
        }
    }
    build.compiler("gcc").flags(env::var("DEP_HOLDFAST_LUA_FLAGS")?.split(' '));
    build.flags(["-fsanitize=address", "-g1"]).opt_level(2);
    build.warnings(false).cargo_metadata(false).try_compile("lua_sanitized")?;
    println!("cargo::rustc-link-search=native={}", env::var("OUT_DIR")?);
    // The ordinary Lua is linked, too, but later. Of two definitions the linker takes the first.
    println!("cargo::rustc-link-arg-bin=holdfast-sanitized=-Wl,--allow-multiple-definition");
    println!("cargo::rustc-cfg=has_sanitizer");
    Ok(())
}
