//! Three machines under systemd. Each boots a Debian of its own (see `tests/harness/src/machines/`). holdfast
//! is installed there from its Debian package, and operated by the commands of
//! the book, while clients write. Whatever is done to the machines, no acknowledged
//! write may be lost. And what an operator does by the book must not make any write fail.
//!
//! Root only. The first run makes a Debian file system (debootstrap, two minutes); later runs take less than
//! two minutes. `HOLDFAST_TEST_BINARIES=target/release` installs that program instead of the one built with
//! the tests.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use holdfast_harness::background_writers::Written;
use holdfast_harness::machines::testbed::{
    NodeLocation, PASSWORD, Testbed, make_package, program_to_install,
};
use holdfast_harness::prometheus::Prometheus;
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::wait_for;

use crate::BINARY;

mod operator_errors;

/// The machines' names and cgroups are per process, so the tests of one process take turns.
static MACHINES: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// How long the nodes may take to answer, a failover on a busy machine included.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout on a busy machine for steps that normally take a minute, such as a watchdog timeout and its
/// consequences.
const LONG: Duration = Duration::from_secs(240);
/// What clients may notice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// No write fails.
    NoFailure,
    /// A write may fail, and is tried again.
    MayFail,
}

impl Clients {
    /// How long a write may take before it counts as failed.
    fn write_timeout(self) -> Duration {
        match self {
            Self::NoFailure => Duration::from_secs(10),
            Self::MayFail => Duration::from_secs(1),
        }
    }
}

struct Scenario {
    testbed: Testbed,
    written: Vec<(&'static str, Written)>,
}

#[test]
fn timed_no_acknowledged_write_is_lost_on_three_machines_under_systemd() {
    let (_turn, started) = (MACHINES.lock(), Instant::now());
    let mut scenario = Scenario::boot(&["1.1.0", "1.1.1"]);
    println!("three machines booted after {:?}", started.elapsed());
    scenario.install_and_form();
    println!("installed and formed after {:?}", started.elapsed());
    scenario.unmount_a_volume_and_wipe_it();
    scenario.restart_and_stop_nodes();
    scenario.kill_a_master();
    scenario.cut_power_of_each_machine();
    scenario.shut_a_machine_down();
    scenario.cut_all_power();
    scenario.cut_a_cable();
    scenario.hang_a_master();
    scenario.upgrade_all_and_go_back();
    scenario.start_a_copy_and_put_an_older_one_back();
    scenario.forget_the_wrong_node();
    scenario.assert_nothing_is_lost();
    scenario.give_all_machines_new_addresses();
    scenario.assert_journals_are_complete();
    println!("all done after {:?}", started.elapsed());
}

#[test]
fn timed_from_the_package_to_tls_users_and_alerts_and_the_data_outlast_the_package() {
    require_programs(&["prometheus"]);
    let _turn = MACHINES.lock();
    let mut scenario = Scenario::boot(&["1.1.0"]);
    let stopwatch = Instant::now();
    scenario.install_and_form();
    let Scenario { testbed, .. } = &scenario;
    let run = |heading, machine| testbed.run_documented_commands(heading, machine).expect(heading);
    assert_eq!(run("Users, once", 0), "OK\nOK");
    testbed.make_and_share_files("A certificate, once").expect("it is made");
    (0..3).for_each(|machine| drop(run("TLS, on each machine", machine)));
    testbed.wait_until_whole().expect("the cluster is whole");
    // For a moment after its restart, others still take a node for failed.
    let mut checked = String::new();
    wait_for("all to be well under TLS", TIMEOUT, || {
        let outcome = testbed.run_documented_commands("Check TLS", 0);
        outcome.map(|text| checked = text).err().map(|error| format!("{error:#}"))
    });
    assert!(
        checked.starts_with("OK ") && checked.contains(":7101") && checked.ends_with("\nOK"),
        "{checked}"
    );
    // Prometheus runs on the host, because the machines cannot reach Debian's packages. It reads the files
    // that holdfast's package has installed.
    let prometheus =
        Prometheus::start(&testbed.machines[0].root().join("usr/share/holdfast/monitoring/prometheus.yml"));
    wait_until("all nodes are scraped, and are safe", || {
        prometheus.query("holdfast_machines_that_may_fail == 1").len() == 6
            && prometheus.query("ALERTS").is_empty()
    });
    println!("from apt install to alerts: {:?}", stopwatch.elapsed());
    scenario.run_a_standby();
    scenario.run_a_proxy();

    holdfast_harness::notices::assert_complete(&testbed.machines[0].root().join("usr/share/doc/holdfast"));
    let manuals = "test -s /usr/share/man/man1/holdfast-cluster-create.1.gz && grep -q accept-loss /usr/share/bash-completion/completions/holdfast";
    testbed.on(A, manuals).expect("there are manual pages and completions");
    testbed.on(A, "apt purge --yes holdfast").expect("purged");
    let left = "ls /etc/systemd/system/*.wants; systemctl list-units --plain --state=active";
    let left = testbed.on(A, left).expect("they are listed");
    let units = ["holdfast@", "holdfast-standby", "holdfast-proxy"];
    assert!(!units.iter().any(|unit| left.contains(unit)), "{left}");
    let again = "apt install --yes ./holdfast_1.1.0_amd64.deb && systemctl start holdfast@7000 holdfast@7001";
    testbed.on(A, again).expect("it is back, with its data and its secret");
    testbed.wait_until_whole().expect("the same nodes are members again");
}

impl Scenario {
    /// Three fresh machines, with the packages of these versions in /root. All have the same program.
    fn boot(versions: &[&str]) -> Self {
        let repository =
            Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the repository").to_owned();
        let (target, program) = (Path::new(env!("CARGO_TARGET_TMPDIR")), BINARY);
        // Before the thread joins the machines' network: cargo may need the registry.
        let make = |version: &&str| {
            make_package(&repository, &program_to_install(program), &target.join("packages"), version)
        };
        let packages: Vec<PathBuf> =
            versions.iter().map(|version| make(version).expect("the package is made")).collect();
        let testbed = Testbed::boot(target).expect("three machines boot");
        packages
            .iter()
            .for_each(|package| testbed.copy_to_all(package).expect("the package is on the machines"));
        Self { testbed, written: Vec::new() }
    }

    fn install_and_form(&mut self) {
        let testbed = &self.testbed;
        let wait_for_status = |node, expected: &str| {
            wait_for(expected, TIMEOUT, || {
                let status = testbed.property(node, "StatusText").expect("systemctl answers");
                (!status.starts_with(expected)).then_some(status)
            });
        };
        for machine in 0..3 {
            testbed.run_documented_commands("Install, on each machine", machine).expect("installed");
        }
        testbed.make_and_share_files("Make the files, once").expect("they are made");
        for machine in 0..3 {
            testbed.run_documented_commands("Start, on each machine", machine).expect("started");
            for port in [7000, 7001] {
                wait_for_status(
                    NodeLocation { machine, port },
                    "this node is empty, and waiting for a cluster",
                );
            }
        }
        testbed.run_documented_commands("Form, once", 0).expect("formed");
        Testbed::nodes().into_iter().for_each(|node| wait_for_status(node, "serving"));
        testbed.wait_until_whole().expect("the cluster is whole");
        // While another test slows the disk down, `status` rightly objects.
        wait_for("all to be as the page says", TIMEOUT, || {
            let outcome = testbed.run_documented_commands("Check", 0);
            outcome.map(|text| println!("{text}")).err().map(|error| format!("{error:#}"))
        });
        self.assert_shards_are_spread();
        let rating =
            testbed.on(A, "systemd-analyze security --no-pager %.service | tail -n 1").expect("rated");
        println!("{rating}");
        let exposure = rating.split_whitespace().find_map(|word| word.parse::<f64>().ok());
        assert!(exposure.is_some_and(|exposure| exposure <= 3.0), "{rating}");
    }

    /// The packaged unit copies the cluster, under TLS, to a lone node on the first machine.
    fn run_a_standby(&self) {
        let start = format!(
            "set -e
            systemd-run --unit lone holdfast server --port 7200 --dir /root/lone --requirepass '{PASSWORD}'
            install -m 600 /dev/stdin /etc/holdfast/standby.env << END
HOLDFAST_OPTIONS=--from {}:7100 --from-cacert /etc/holdfast/node.crt --to 127.0.0.1:7200
HOLDFAST_FROM_PASSWORD={PASSWORD}
HOLDFAST_PASSWORD={PASSWORD}
END
            systemctl enable --now holdfast-standby",
            B.address().ip()
        );
        self.testbed.on(A, &start).expect("the service starts");
        let check = format!(
            "holdfast standby status --to 127.0.0.1:7200 -a '{PASSWORD}' && \
             redis-cli -p 7200 --user shop --pass 'the password of the shop' get shop:1 | grep hello || \
             ! journalctl --no-pager -u holdfast-standby -u lone >&2"
        );
        wait_for("the standby to have the users and the keys", TIMEOUT, || {
            self.testbed.on(A, &check).err().map(|error| format!("{error:#}"))
        });
        self.testbed.on(A, "systemctl stop lone").expect("it stops");
    }

    /// The packaged unit, with the packaged example of its settings, forwards to a replica set of one member.
    fn run_a_proxy(&self) {
        let start = "set -e
            systemd-run --unit member holdfast server --port 7300 --dir /root/member --replica-set main \
                --service-port 7301 --requirepass password --cluster-secret of-members --proxy-secret of-proxies
            socket='--unixsocket /run/holdfast-proxy/redis.sock --unixsocketperm 666'
            sed \"/^HOLDFAST_OPTIONS/s|=.*|=--member 127.0.0.1:17300 $socket|; s/^#\\(HOLDFAST_PROXY_SECRET=\\)/\\1of-proxies/\" \
                /usr/share/holdfast/replica-set/proxy.env | install -m 600 /dev/stdin /etc/holdfast/proxy.env
            systemctl enable --now --no-block holdfast-proxy";
        self.testbed.on(A, start).expect("the service starts");
        // The first command fails once the member has its slots.
        let check = "export REDISCLI_AUTH=password; redis-cli -p 7300 cluster addslotsrange 0 16383; \
             systemctl is-active holdfast-proxy && redis-cli set key hello && \
             redis-cli -s /run/holdfast-proxy/redis.sock get key | grep hello || \
             ! journalctl --no-pager -u holdfast-proxy -u member >&2";
        wait_for("the proxy to forward", TIMEOUT, || {
            self.testbed.on(A, check).err().map(|error| format!("{error:#}"))
        });
        self.testbed.on(A, "systemctl stop member").expect("it stops");
    }

    fn assert_shards_are_spread(&self) {
        let mut masters = Vec::new();
        for node in Testbed::nodes() {
            let info = Testbed::ask(node, &["INFO", "replication"]).expect("a node answers");
            let host = info.lines().find_map(|line| line.strip_prefix("master_host:"));
            match host {
                Some(host) => assert_ne!(host.trim(), node.address().ip().to_string(), "{node:?}"),
                None => masters.push(node.machine),
            }
        }
        masters.sort_unstable();
        assert_eq!(masters, [0, 1, 2], "one master on each machine");
    }

    /// Lets clients write before, during and after `act`, and checks that every acknowledged write is there.
    fn under_load(&mut self, what: &'static str, clients: Clients, act: impl FnOnce(&mut Testbed)) {
        self.testbed.spread_masters().unwrap_or_else(|error| panic!("before {what}: {error:#}"));
        let started = Instant::now();
        let writers = Testbed::start_writers(what, clients.write_timeout());
        writers.wait_for_more(200);
        act(&mut self.testbed);
        writers.wait_for_more(200);
        self.testbed.wait_until_whole().unwrap_or_else(|error| panic!("{what}: {error:#}"));
        writers.wait_for_more(200);
        let written = writers.stop();
        println!(
            "{what}: {:?}; {} writes acknowledged, the longest wait of a client {:?}, {} failed, errors {:?}{}",
            started.elapsed(),
            written.count,
            written.longest_gap,
            written.failures,
            written.errors,
            if written.failures > 0 {
                format!(", failures {:?}", written.failure_texts)
            } else {
                String::new()
            }
        );
        if clients == Clients::NoFailure {
            assert_eq!((written.failures, &written.errors), (0, &Default::default()), "{what}");
        }
        assert_eq!(written.lost_seen_by(Testbed::router(TIMEOUT)), Vec::<String>::new(), "{what}");
        self.written.push((what, written));
    }

    fn restart_and_stop_nodes(&mut self) {
        self.under_load("systemctl restart", Clients::NoFailure, |testbed| {
            let before = testbed.property(A, "MainPID").expect("systemctl answers");
            testbed.on(A, "systemctl restart %").expect("restarted");
            // Do not wait here: systemctl returns when the node has reported that it serves.
            let info = Testbed::ask(A, &["INFO", "replication"]).expect("a ready node answers");
            assert!(info.contains("role:slave") && info.contains("master_link_status:up"), "{info}");
            assert_ne!(testbed.property(A, "MainPID").expect("systemctl answers"), before);
        });
        let master = B;
        self.under_load("systemctl stop of a master", Clients::NoFailure, |testbed| {
            let stopping = Instant::now();
            testbed.on(master, "systemctl stop %").expect("stopped");
            println!("systemctl stop of a master took {:?}", stopping.elapsed());
            let journal = testbed.journal(master.machine).expect("there is a journal");
            assert!(journal.contains("this master has handed over its role before stopping"), "{journal}");
            // How long the node stays away.
            std::thread::sleep(Duration::from_secs(3));
            testbed.on(master, "systemctl start %").expect("started");
        });
    }

    fn kill_a_master(&mut self) {
        let master = B;
        self.under_load("kill -9 of a master", Clients::MayFail, |testbed| {
            let restarts = testbed.property(master, "NRestarts").expect("systemctl answers");
            testbed.on(master, "kill -9 $(systemctl show --value --property=MainPID %)").expect("killed");
            wait_until("systemd has restarted it", || {
                testbed.property(master, "NRestarts").is_ok_and(|now| now != restarts)
                    && is_active(testbed, master)
            });
        });
    }

    fn cut_power_of_each_machine(&mut self) {
        for (machine, what) in ["power cut of a", "power cut of b", "power cut of c"].into_iter().enumerate()
        {
            self.under_load(what, Clients::MayFail, |testbed| {
                testbed.cut_power(machine).expect("the power is cut");
                wait_until("the others serve everything", || serves_without(machine));
                testbed.power_on(machine).expect("it boots");
            });
        }
    }

    fn shut_a_machine_down(&mut self) {
        self.under_load("systemctl poweroff of a", Clients::NoFailure, |testbed| {
            testbed.machines[0].shut_down().expect("it shuts down");
            // How long the machine stays off.
            std::thread::sleep(Duration::from_secs(2));
            testbed.power_on(0).expect("it boots");
        });
    }

    /// No node is left that knows the latest state. Each log is trusted as far as it was synced, and the
    /// members of each in-sync set compare theirs.
    fn cut_all_power(&mut self) {
        let what = "power cut of all three";
        self.testbed.spread_masters().unwrap_or_else(|error| panic!("before the {what}: {error:#}"));
        let writers = Testbed::start_writers(what, Clients::MayFail.write_timeout());
        writers.wait_for_more(300);
        let written = writers.stop();
        // With `appendfsync everysec`, everything older than this is on both disks, so all of it has to be
        // there.
        std::thread::sleep(Duration::from_secs(3));
        let started = Instant::now();
        (0..3).for_each(|machine| self.testbed.cut_power(machine).expect("the power is cut"));
        (0..3).for_each(|machine| self.testbed.power_on(machine).expect("it boots"));
        self.testbed.wait_until_whole().unwrap_or_else(|error| panic!("{what}: {error:#}"));
        println!("{what}: whole again after {:?}; {} writes acknowledged", started.elapsed(), written.count);
        assert_eq!(written.lost_seen_by(Testbed::router(TIMEOUT)), Vec::<String>::new(), "{what}");
        self.written.push((what, written));
    }

    fn cut_a_cable(&mut self) {
        let machine = 2;
        self.under_load("cut cable", Clients::MayFail, |testbed| {
            testbed.lan.disconnect(testbed.machines[machine].name()).expect("the cable is cut");
            wait_until("the others serve everything", || serves_without(machine));
            let node = NodeLocation { machine, port: 7000 };
            let old_pid = testbed.property(node, "MainPID").expect("systemctl answers");
            testbed.on(node, "systemctl restart --no-block %").expect("restarted");
            // The old process reports the same status as the new one while it stops, so wait for the new one.
            wait_until("a new process runs", || {
                testbed.property(node, "MainPID").is_ok_and(|pid| pid != old_pid && pid != "0")
            });
            let waits = "waiting for a majority of the voters";
            wait_until("it says what it waits for", || {
                testbed.property(node, "StatusText").is_ok_and(|text| text == waits)
            });
            // During this time the node must not report that it is ready.
            std::thread::sleep(Duration::from_secs(2));
            let state = testbed.property(node, "ActiveState").expect("systemctl answers");
            assert_eq!(state, "activating", "a node that is cut off is not ready");
            testbed.lan.reconnect(testbed.machines[machine].name()).expect("the cable is plugged in again");
            wait_until("it is ready", || is_active(testbed, node));
        });
    }

    fn hang_a_master(&mut self) {
        let master = B;
        self.under_load("SIGSTOP of a master", Clients::MayFail, |testbed| {
            let restarts = testbed.property(master, "NRestarts").expect("systemctl answers");
            let hung = Instant::now();
            testbed.on(master, "kill -STOP $(systemctl show --value --property=MainPID %)").expect("stopped");
            wait_until("the watchdog has restarted it", || {
                testbed.property(master, "NRestarts").is_ok_and(|now| now != restarts)
                    && is_active(testbed, master)
            });
            println!("the watchdog had restarted a hung node after {:?}", hung.elapsed());
            let journal = testbed.journal(master.machine).expect("there is a journal");
            assert!(journal.contains("Watchdog timeout"), "{journal}");
        });
    }

    fn upgrade_all_and_go_back(&mut self) {
        self.under_load("rolling upgrade", Clients::NoFailure, |testbed| {
            let install = |version: &str| {
                let before = testbed.property(A, "MainPID").expect("systemctl answers");
                let said = testbed
                    .on(A, &format!("apt install --yes --allow-downgrades ./holdfast_{version}_amd64.deb"));
                assert!(said.expect("installed").contains("still run the program from before"));
                assert_eq!(
                    testbed.property(A, "MainPID").expect("systemctl answers"),
                    before,
                    "apt restarts no node"
                );
                testbed.on(A, "systemctl restart holdfast@7001").expect("restarted");
            };
            // One node tries the next version, and goes back as releases.md says.
            install("1.1.1");
            install("1.1.0");
            for machine in 0..3 {
                testbed.run_documented_commands("Upgrade, one machine", machine).expect("upgraded");
            }
        });
        for node in Testbed::nodes() {
            // If a node still ran the old program, `readlink` would show it as deleted.
            let runs = "readlink /proc/$(systemctl show --value --property=MainPID %)/exe; dpkg-query --show holdfast";
            assert_eq!(self.testbed.on(node, runs).expect("it runs"), "/usr/bin/holdfast\nholdfast\t1.1.1");
        }
        self.assert_shards_are_spread();
    }

    fn assert_nothing_is_lost(&self) {
        for (what, written) in &self.written {
            assert_eq!(
                written.lost_seen_by(Testbed::router(TIMEOUT)),
                Vec::<String>::new(),
                "of what was written during {what}"
            );
        }
        let total: u64 = self.written.iter().map(|(_, written)| written.count).sum();
        println!("{total} acknowledged writes, all there");
    }

    fn assert_journals_are_complete(&self) {
        let journals: Vec<String> =
            (0..3).map(|machine| self.testbed.journal(machine).expect("there is a journal")).collect();
        for journal in &journals {
            for line in [
                "Started holdfast@7000",
                "the node serves",
                "This node is the master of shard",
                "data loaded",
            ] {
                assert!(journal.contains(line), "no {line:?} in {journal}");
            }
        }
        let all = journals.concat();
        for line in [
            "this master has handed over its role before stopping",
            "Marking node",
            "a replica follows: partial catch-up",
            "Cluster state changed: ok",
            "code=killed, status=9/KILL",
            "Watchdog timeout",
            "the node does not serve yet",
        ] {
            assert!(all.contains(line), "no {line:?} in any journal");
        }
    }
}

/// These two nodes are masters when an act begins.
const A: NodeLocation = NodeLocation { machine: 0, port: 7000 };
const B: NodeLocation = NodeLocation { machine: 1, port: 7000 };

fn is_active(testbed: &Testbed, node: NodeLocation) -> bool {
    testbed.property(node, "ActiveState").is_ok_and(|state| state == "active")
}

/// Whether the machines other than this one have a master for every slot, and serve.
fn serves_without(machine: usize) -> bool {
    let others: Vec<NodeLocation> =
        Testbed::nodes().into_iter().filter(|node| node.machine != machine).collect();
    let masters = others.iter().filter(|node| Testbed::is_master(**node).unwrap_or(false)).count();
    let is_ok = |node: &NodeLocation| {
        Testbed::ask(*node, &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains("cluster_state:ok"))
    };
    masters == 3 && others.iter().all(is_ok)
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    wait_for(what, LONG, || (!is_so()).then(|| "it did not happen".to_owned()));
}
