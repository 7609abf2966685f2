//! Only the platform modules reach the operating system for clocks, files, threads, sockets, random numbers
//! and processes, so that a simulation can replace them.

use std::collections::BTreeMap;

use crate::findings::Finding;
use crate::modules::Modules;
#[cfg(test)]
use crate::source::Source;

/// Paths of other crates, and what to use instead; `None` for those that are allowed. The longest matching
/// path applies.
const PATHS: &[(&str, Option<&str>)] = &[
    ("std::fs", FILES),
    ("std::hash::RandomState", RANDOM),
    ("std::net", SOCKETS),
    // Addresses are plain data.
    ("std::net::IpAddr", None),
    ("std::net::Ipv4Addr", None),
    ("std::net::Ipv6Addr", None),
    ("std::net::SocketAddr", None),
    ("std::os::unix::net", SOCKETS),
    ("std::process", PROCESS),
    ("std::process::ExitCode", None),
    ("std::thread", THREADS),
    // These two only query the calling thread.
    ("std::thread::current", None),
    ("std::thread::panicking", None),
    ("std::time::Instant", CLOCK),
    ("std::time::SystemTime", CLOCK),
    ("tokio::fs", FILES),
    ("tokio::net", SOCKETS),
    ("tokio::process", PROCESS),
    ("tokio::runtime::Builder", THREADS),
    ("tokio::signal", PROCESS),
    ("tokio::spawn", THREADS),
    ("tokio::task::spawn", THREADS),
    ("tokio::task::spawn_blocking", THREADS),
    ("tokio::time", CLOCK),
    // The random source of the thread, which takes its first seed from the clock.
    ("fastrand", RANDOM),
    // Types, and a generator with a given seed.
    ("fastrand::Rng", None),
    ("fastrand::Rng::new", RANDOM),
    ("getrandom", RANDOM),
    ("rand", RANDOM),
    ("ring::rand", RANDOM),
    ("io_uring", SYSTEM),
    ("libc", SYSTEM),
    ("mio", SOCKETS),
    ("parking_lot", LOCKS),
    ("std::sync::Mutex", LOCKS),
    ("std::sync::RwLock", LOCKS),
    ("rustix", SYSTEM),
    ("sd_notify", SOCKETS),
    ("socket2", SOCKETS),
];

const FILES: Option<&str> = Some("use the files of the platform module");
const SOCKETS: Option<&str> = Some("use the sockets of the platform module");
const THREADS: Option<&str> = Some("use the threads and tasks of the platform module");
const CLOCK: Option<&str> =
    Some("take the time as an argument, or use the clocks and sleeps of the platform module");
const RANDOM: Option<&str> = Some("take random numbers as an argument, or use those of the platform module");
const LOCKS: Option<&str> = Some("use the locks of storage's platform module, whose order is checked");
const PROCESS: Option<&str> = Some("have the platform module do it");
const SYSTEM: Option<&str> = Some("system calls belong to the platform module");

/// Code that bypasses the platform modules, once for each file and path. All crates of a node are checked;
/// tools and tests need no simulation.
pub fn bypasses(modules: &Modules) -> Vec<Finding> {
    let is_platform = |module: &usize| modules.all[*module].name == "crate::platform";
    let mut findings = BTreeMap::new();
    for (index, module) in modules.all.iter().enumerate() {
        let root = &modules.all[modules.ancestry(index)[0]];
        let is_in_node =
            ["storage/", "replication/", "server/", "types/"].iter().any(|top| root.file.starts_with(top));
        let is_simulated = is_in_node || root.children.iter().any(is_platform);
        if !is_simulated || modules.ancestry(index).iter().any(is_platform) {
            continue;
        }
        for path in &module.paths {
            let full = modules.in_full(index, path);
            let Some((banned, Some(instead))) = rule(&full) else { continue };
            // `use std::thread` alone does nothing. Calls through it are checked where they are.
            let is_opened = || PATHS.iter().any(|(other, _)| other.starts_with(&format!("{full}::")));
            if path.alias.is_some() && is_opened() {
                continue;
            }
            let text = format!("`{full}` bypasses the platform module: {instead}");
            let finding = Finding::new(&module.file, path.line, text).excepted_as(&module.file, banned);
            findings.entry((&module.file, banned)).or_insert(finding);
        }
    }
    findings.into_values().collect()
}

/// The entry of [`PATHS`] that applies to a path.
fn rule(full: &str) -> Option<(&'static str, Option<&'static str>)> {
    let fits = |(path, _): &&(&str, _)| {
        full.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    PATHS.iter().filter(fits).max_by_key(|(path, _)| path.len()).copied()
}

#[test]
fn code_around_the_platform_module_is_found() {
    let sources = [
        ("a/src/lib.rs", "mod platform; mod use_it; #[cfg(test)] mod tests { use std::fs; }"),
        ("a/src/platform.rs", "mod real; pub use std::time::Instant;"),
        ("a/src/platform/real.rs", "use std::fs;"),
        (
            "a/src/use_it.rs",
            "use std::{thread, net::SocketAddr, time::{Duration, Instant}};\nuse fastrand::Rng;\n// std::fs
            fn f(rng: &mut Rng) {\nthread::sleep(Duration::ZERO); thread::current(); Rng::with_seed(1); \"std::fs\"; platform::now();\n
            Rng::new(); Instant::now(); libcat::x(); }",
        ),
        ("b/src/lib.rs", "use std::fs;"),
    ];
    let sources = sources.map(|(path, text)| Source::new(path, text));
    let modules = Modules::read(&sources, ["a/src/lib.rs".to_owned(), "b/src/lib.rs".to_owned()]);
    let found = bypasses(&modules);
    let found: Vec<_> = found.iter().map(|found| (&*found.key.0, &*found.key.1, &found.text[..17])).collect();
    let file = "a/src/use_it.rs";
    let expected = [("fastrand::Rng::new", ":7"), ("std::thread", ":5"), ("std::time::Instant", ":1")];
    assert_eq!(
        found,
        expected
            .map(|(path, line)| (file, path, format!("{file}{line}")))
            .each_ref()
            .map(|(a, b, c)| (*a, *b, &**c))
    );
}
