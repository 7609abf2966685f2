//! A source and its standby under a numbered writer, and what must hold after every task.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::client::Reply;
use holdfast_harness::cluster::text_of;
use holdfast_test_support::wait::wait_for;

use super::region::{FIRST_PASSWORD, PASSWORD, Region, ask, ask_as};
use crate::BINARY;
use crate::standby::support::Service;

const MINUTE: Duration = Duration::from_secs(60);
/// The settings that the tasks change, with their values. The first value is the shipped one.
pub const SETTINGS: [(&str, [&str; 3]); 3] = [
    ("maxmemory", ["4294967296", "3000000000", "6442450944"]),
    ("maxmemory-policy", ["noeviction", "allkeys-lru", "volatile-ttl"]),
    ("timeout", ["0", "600", "900"]),
];

/// Repeats `attempt` until it succeeds, for at most a minute.
#[track_caller]
pub fn soon<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let mut result = None;
    wait_for(what, MINUTE, || {
        let failed = attempt().map(|value| result = Some(value)).err();
        failed.inspect(|_| std::thread::sleep(Duration::from_millis(200)))
    });
    result.unwrap()
}

/// The first command of this page of the manual that has `part`.
pub fn printed(page: &str, part: &str) -> String {
    let text = std::fs::read_to_string(format!("../docs/operations/{page}.md")).unwrap();
    let lines = text.lines().map(|line| line.trim().trim_start_matches("sudo -u holdfast "));
    let mut commands = lines.filter(|line| line.starts_with("holdfast "));
    commands.find(|line| line.contains(part)).unwrap_or_else(|| panic!("{page} has no {part}")).to_owned()
}

#[derive(Default)]
struct Writes {
    ports: Vec<u16>,
    acknowledged: Vec<String>,
}

fn write(shared: &Weak<Mutex<Writes>>) {
    for number in 0_u64.. {
        let Some(writes) = shared.upgrade() else { return };
        let (key, ports) = (format!("written:{number}"), writes.lock().unwrap().ports.clone());
        if ports.iter().any(|port| ask(*port, &format!("SET {key} {number}")).is_ok()) {
            writes.lock().unwrap().acknowledged.push(key);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub struct Pair {
    /// The region that takes writes, and its standby.
    pub source: Region,
    pub standby: Region,
    /// All passwords that each user has had. Only the last is valid.
    pub passwords: BTreeMap<&'static str, Vec<String>>,
    pub root: PathBuf,
    pub rng: fastrand::Rng,
    writes: Arc<Mutex<Writes>>,
    service: Option<Service>,
}

impl Pair {
    pub fn set_up(name: &str, is_sharded: bool, seed: u64) -> Self {
        let root = crate::suite("long-lived").empty_directory(&format!("{name}-{seed}"));
        make_certificates(&root);
        std::fs::write(root.join("archive.key"), "5e".repeat(32)).unwrap();
        let [source, standby] = ["east", "west"].map(|name| Region::start(&root, name, is_sharded));
        let passwords =
            [("default", vec![FIRST_PASSWORD.into()]), ("shop", vec!["another-one".into()])].into();
        let (rng, writes) = (fastrand::Rng::with_seed(seed), Arc::default());
        let mut pair = Self { source, standby, passwords, root, rng, writes, service: None };
        for region in [&pair.source, &pair.standby] {
            let all = Vec::from_iter(region.all().map(|index| region.tls(index))).join(" ");
            let admin = printed("users", "SETUSER admin").replace("long-and-secret", PASSWORD);
            let first = format!(
                "HOLDFAST_USER=default HOLDFAST_PASSWORD={FIRST_PASSWORD} HOLDFAST_NODE={}",
                region.tls(0)
            );
            let service = printed("standby", "SETUSER standby").replace("10.1.0.1:7000", &region.tls(0));
            pair.run(&format!("{first}; holdfast cluster create {all}; {admin}; {service}"));
        }
        pair.run(&printed("users", "SETUSER shop"));
        let mut follow = pair.shell(&format!("how=exec; {}", printed("standby", "standby follow")));
        follow.stdin(std::process::Stdio::null());
        pair.service = Some(Service::start(follow));
        pair.writes.lock().unwrap().ports = pair.source.ports();
        let writes = Arc::downgrade(&pair.writes);
        std::thread::spawn(move || write(&writes));
        pair.wait_for_ok();
        pair
    }

    /// Lines of the manual with this pair's addresses. `holdfast` gets options for TLS, and the answer yes.
    fn shell(&self, lines: &str) -> Command {
        const PREAMBLE: &str = r#"holdfast() {
            case "$1 ${2:-}" in
                "wal verify" | "cluster recover" | server*) ;;
                cli*) shift; set -- cli --cacert ca.crt "$@" ;;
                "standby follow" | "standby copy-again") set -- "$@" --cacert ca.crt --from-cacert ca.crt ;;
                *) set -- "$@" --cacert ca.crt ;;
            esac
            ${how:-} "$0" "$@" <<< yes
        }"#;
        let running =
            |region: &Region| region.tls(region.nodes.iter().position(|it| it.is_running()).unwrap_or(0));
        let (source, standby) = (running(&self.source), running(&self.standby));
        let lines = lines.replace("10.0.0.1:7000", &source).replace("10.1.0.1:7000", &source);
        let mut shell = Command::new("bash");
        shell.args(["-ec", &format!("{PREAMBLE}\n{}", lines.replace("10.2.0.1:7000", &standby)), BINARY]);
        shell.current_dir(&self.root).envs([("HOLDFAST_NODE", &*source), ("HOLDFAST_USER", "admin")]);
        shell.envs([("HOLDFAST_PASSWORD", PASSWORD), ("HOLDFAST_FROM_PASSWORD", PASSWORD)]);
        shell
    }

    /// What the lines print; an error if one fails.
    pub fn try_run(&self, lines: &str) -> Result<String, String> {
        let output = self.shell(lines).output().unwrap();
        if output.status.success() { Ok(text_of(&output)) } else { Err(text_of(&output)) }
    }

    #[track_caller]
    pub fn run(&self, lines: &str) -> String {
        self.try_run(lines).unwrap_or_else(|error| panic!("{lines}\n{error}"))
    }

    /// Sends a command with one key to the source's master of that key.
    pub fn send(&self, line: &str) -> Reply {
        soon(line, || {
            let mut errors = String::new();
            let at =
                |master: &usize| ask(self.source.nodes[*master].port, line).map_err(|it| errors += &it).ok();
            self.source.with_role("master").iter().find_map(at).ok_or(errors)
        })
    }

    /// Waits until `holdfast status` at this address is not OK, and has `part`. Returns its text.
    #[track_caller]
    pub fn wait_for_problem(&self, address: &str, part: &str) -> String {
        soon(part, || match self.try_run(&format!("holdfast status --node {address}")) {
            Err(text) if text.contains(part) => Ok(text),
            Ok(text) | Err(text) => Err(text),
        })
    }

    /// Sends the writer to the other region.
    pub fn turn(&mut self) {
        std::mem::swap(&mut self.source, &mut self.standby);
        self.writes.lock().unwrap().ports = self.source.ports();
    }

    #[track_caller]
    pub fn wait_for_ok(&self) {
        let lines = format!(
            "holdfast status; holdfast status --node 10.2.0.1:7000; {}",
            printed("standby", "standby status")
        );
        let screen = || self.service.as_ref().unwrap().screen();
        soon("OK", || {
            self.try_run(&lines)
                .map_err(|text| text + &Vec::from_iter(screen().lines().rev().take(9)).join("\n"))
        });
    }

    /// Checks the writes, the passwords and the settings, on the nodes that run.
    #[track_caller]
    pub fn check(&self) {
        let count = || self.writes.lock().unwrap().acknowledged.len();
        let before = count();
        soon("more writes", || if count() > before + 1 { Ok(()) } else { Err(String::new()) });
        let acknowledged = self.writes.lock().unwrap().acknowledged.clone();
        for port in self.standby.ports() {
            assert!(ask(port, "SET split 1").is_err(), "both regions take writes");
        }
        for region in [&self.source, &self.standby] {
            soon("all acknowledged writes", || {
                let mut keys = BTreeSet::new();
                for master in region.with_role("master") {
                    keys.extend(
                        ask(region.nodes[master].port, "KEYS written:*")?.array().iter().map(Reply::text),
                    );
                }
                let lost = acknowledged.iter().find(|key| !keys.contains(*key));
                lost.map_or(Ok(()), |key| Err(format!("{} lacks {key}", region.folder.display())))
            });
            for node in region.nodes.iter().filter(|node| node.is_running()) {
                soon("the last passwords and settings", || self.check_node(region, node.port));
            }
        }
    }

    fn check_node(&self, region: &Region, port: u16) -> Result<(), String> {
        for (user, all) in &self.passwords {
            let works = Vec::from_iter(all.iter().filter(|it| ask_as(port, user, it, "PING").is_ok()));
            if works != [all.last().unwrap()] {
                return Err(format!("{port} takes {works:?} of {all:?}"));
            }
        }
        for (name, [shipped, ..]) in SETTINGS {
            let wanted = region.stored.get(name).or(region.lines.get(name)).map_or(shipped, String::as_str);
            let found = ask(port, &format!("CONFIG GET {name}"))?.flat();
            if found != format!("{name} {wanted}") {
                return Err(format!("{port} has {found}, not {wanted}"));
            }
        }
        Ok(())
    }

    /// Proves the OK: kills a member of the source, and checks everything again.
    pub fn prove(&mut self, kills_master: bool) {
        let victim = self.any(if kills_master { "master" } else { "slave" });
        self.source.nodes[victim].kill();
        self.check();
        self.source.nodes[victim].start();
        self.wait_for_ok();
    }

    /// A member of the source with this role.
    pub fn any(&mut self, role: &str) -> usize {
        soon(role, || self.rng.choice(self.source.with_role(role)).ok_or_else(String::new))
    }
}
