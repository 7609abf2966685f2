//! Client libraries of other languages, installed once under `target/clients`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The version of redis-py that tests install when the system has none.
const REDIS_PY: &str = "redis==6.4.0";
/// The version of ioredis that tests install.
const IOREDIS: &str = "ioredis@6.2.0";

/// Checkouts share these folders, so each list of packages has its own.
fn directory(target_tmp: &str, name: &str, packages: &[&str]) -> PathBuf {
    let hash = crc32fast::hash(packages.join(" ").as_bytes());
    Path::new(target_tmp)
        .parent()
        .expect("target/tmp has a parent")
        .join(format!("clients/{name}-{hash:08x}"))
}

fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(output);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().collect();
    Err(format!("{command:?}: {}", lines[lines.len().saturating_sub(3)..].join(" / ")))
}

fn has_redis(python: &Path) -> bool {
    run(Command::new(python).args(["-c", "import redis.cluster"])).is_ok()
}

/// A Python with redis-py: the system's, or one in a virtual environment of our own.
///
/// # Errors
/// When it cannot be installed; the text says why.
pub fn python(target_tmp: &str) -> Result<PathBuf, String> {
    let system = PathBuf::from("python3");
    if has_redis(&system) {
        return Ok(system);
    }
    python_with("python", target_tmp, &[REDIS_PY])
}

/// A Python with these packages, in a virtual environment of this name.
///
/// # Errors
/// When it cannot be installed; the text says why.
pub fn python_with(name: &str, target_tmp: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let environment = directory(target_tmp, name, packages);
    let python = environment.join("bin/python");
    install_once(&environment, || {
        run(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        run(Command::new(&python).args(install).args(packages))
    })?;
    Ok(python)
}

/// Installs something in `place`, unless that was done before. Other tests wait meanwhile, also those of
/// other processes.
fn install_once(place: &Path, install: impl FnOnce() -> Result<Output, String>) -> Result<(), String> {
    let at_path = |error: std::io::Error| format!("{}: {error}", place.display());
    std::fs::create_dir_all(place).map_err(at_path)?;
    let lock = File::create(place.join("lock")).map_err(at_path)?;
    lock.lock().map_err(at_path)?;
    // The marker file is written last, so that an aborted installation is repeated.
    let mark = place.join("installed");
    if !mark.exists() {
        install()?;
        std::fs::write(mark, "").map_err(at_path)?;
    }
    Ok(())
}

/// The `node_modules` with ioredis in it.
///
/// # Errors
/// When it cannot be installed; the text says why.
pub fn ioredis(target_tmp: &str) -> Result<PathBuf, String> {
    node_modules_with("node", target_tmp, &[IOREDIS])
}

/// A `node_modules` directory with these packages, in a directory of this name.
///
/// # Errors
/// When it cannot be installed; the text says why.
pub fn node_modules_with(name: &str, target_tmp: &str, packages: &[&str]) -> Result<PathBuf, String> {
    run(Command::new("node").arg("--version"))?;
    let place = directory(target_tmp, name, packages);
    let modules = place.join("node_modules");
    install_once(&place, || {
        let install = ["install", "--silent", "--no-audit", "--no-fund", "--prefix", "."];
        run(Command::new("npm").current_dir(&place).args(install).args(packages))
    })?;
    Ok(modules)
}

/// Puts the files that a git repository has at `tag` into the folder `sources` in `place`.
///
/// # Errors
/// When the repository cannot be reached; the text says why.
pub fn sources_from_git(place: &Path, repository: &str, tag: &str) -> Result<(), String> {
    install_once(place, || {
        // An aborted clone may have left the folder behind.
        _ = std::fs::remove_dir_all(place.join("sources"));
        let clone = ["clone", "--quiet", "--depth", "1", "--branch", tag, repository];
        run(Command::new("git").env("GIT_TERMINAL_PROMPT", "0").args(clone).arg(place.join("sources")))
    })
}
