//! Copies the sources of Lua 5.1 from the crate `lua-src`, applies `edits.rs` to the copy, and compiles it.

/// Our patches to Lua, and the reasons for them.
mod edits;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use edits::{Change, EDITS, Edit};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// `-fwrapv`: Lua checks some sums after they have overflowed. Without this flag the compiler removes such
/// checks (CVE-2025-46817). `_GNU_SOURCE` is for `memmem`.
const FLAGS: [&str; 3] = ["-DLUA_USE_LINUX", "-D_GNU_SOURCE", "-fwrapv"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=edits.rs");
    if let Err(error) = build() {
        println!("cargo::error=Lua cannot be built: {}", error.to_string().replace('\n', " "));
    }
}

fn build() -> Result<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let sources = out.join("sources");
    fs::create_dir_all(&sources)?;
    let mut files = Vec::new();
    for entry in published_sources(&out.join("probe"))?.read_dir()? {
        let entry = entry?;
        let copy = sources.join(entry.file_name());
        // Not `fs::copy`, which would keep a read-only file read-only.
        fs::write(&copy, fs::read(entry.path())?)?;
        files.push(copy);
    }
    EDITS.iter().try_for_each(|edit| apply(edit, &sources))?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "c"));
    files.sort();
    // Link the whole archive, because the linker may see this library before mlua, which needs it.
    cc::Build::new()
        .opt_level(env::var("OPT_LEVEL")?.parse().unwrap_or(2).max(2))
        .warnings(false)
        .flags(FLAGS)
        .files(files)
        .link_lib_modifier("+whole-archive")
        .try_compile("lua5.1")?;
    println!("cargo::metadata=sources={}", sources.display());
    println!("cargo::metadata=flags={}", FLAGS.join(" "));
    Ok(())
}

/// Finds the Lua 5.1 sources of the crate `lua-src`, in cargo's cache or vendored. The crate does not expose
/// the path, so this builds Lua once, unoptimised, and reads the compiler's dependency file (`-MD`).
#[expect(unsafe_code, reason = "lua-src takes flags for the compiler only from the environment")]
fn published_sources(probe: &Path) -> Result<PathBuf> {
    let flags = env::var("CFLAGS").unwrap_or_default();
    // SAFETY: this program has no other thread.
    unsafe { env::set_var("CFLAGS", format!("{flags} -MD")) };
    let built = lua_src::Build::new().out_dir(probe).opt_level("0").debug(false).try_build(lua_src::Lua51)?;
    // SAFETY: as above.
    unsafe { env::set_var("CFLAGS", flags) };
    for entry in built.lib_dir().read_dir()? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lapi.d") {
            // The file is a make rule: paths are separated by spaces, and a space in a path is escaped.
            let rule = fs::read_to_string(path)?.replace("\\ ", "\0");
            if let Some(folder) = rule.split_whitespace().find_map(|word| word.strip_suffix("/lapi.c")) {
                return Ok(folder.replace('\0', " ").into());
            }
        }
    }
    Err(format!("the C compiler has not written a lapi.d to {}: use gcc or clang", probe.display()).into())
}

fn apply(&Edit { file, anchor, change }: &Edit, sources: &Path) -> Result<()> {
    let path = sources.join(file);
    let text = fs::read_to_string(&path)?;
    let count = text.matches(anchor).count();
    if count != 1 {
        return Err(format!(
            "cannot patch Lua: {file} contains `{anchor}` {count} times instead of once. Update \
             server/lua/edits.rs"
        )
        .into());
    }
    let new = match change {
        Change::Before(code) => format!("{code}\n{anchor}"),
        Change::After(code) => format!("{anchor}\n{code}"),
        Change::Replace(code) => code.to_owned(),
    };
    Ok(fs::write(path, text.replace(anchor, &new))?)
}
