//! Operator errors on three machines: a backup is started beside its node, an older directory is put back,
//! the wrong node is forgotten, a disk is lost, and all machines get new addresses.

use std::net::SocketAddr;
use std::time::Instant;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::machines::testbed::{NodeLocation, PASSWORD, Testbed};
use holdfast_harness::router::Router;

use super::{A, B, Clients, Scenario, TIMEOUT, wait_until};

/// Where a copy of [`A`] runs.
const COPY_OF_A: NodeLocation = NodeLocation { machine: 0, port: 7002 };

impl Scenario {
    pub(super) fn start_a_copy_and_put_an_older_one_back(&mut self) {
        self.under_load("a copy beside its node", Clients::MayFail, |testbed| {
            let copy = "cd /var/lib/holdfast && systemctl stop % && cp -a 7000 7002 && cp -a 7000 older && systemctl start %";
            testbed.on(A, copy).expect("copied");
            testbed.on(COPY_OF_A, "systemctl start --no-block %").expect("started");
            wait_until("the copy says that it is one", || {
                testbed.journal(0).is_ok_and(|journal| journal.contains("this directory is a copy"))
            });
            testbed.on(COPY_OF_A, "systemctl stop % && rm -r /var/lib/holdfast/7002").expect("removed");
        });
        self.under_load("an older directory", Clients::MayFail, |testbed| {
            let replace = "cd /var/lib/holdfast && systemctl stop % && rm -r 7000 && mv older 7000 && systemctl start %";
            testbed.on(A, replace).expect("replaced");
        });
    }

    pub(super) fn forget_the_wrong_node(&mut self) {
        self.under_load("the wrong node is forgotten", Clients::MayFail, |testbed| {
            let replica = NodeLocation { machine: 1, port: 7001 };
            let info = Testbed::ask(replica, &["INFO", "replication"]).expect("it answers");
            assert!(info.contains("master_host:192.0.2.11"), "the page says whose replica it is: {info}");
            let id = Testbed::ask(replica, &["CLUSTER", "MYID"]).expect("it answers");
            testbed.on(A, "systemctl kill --signal=STOP %").expect("it stands still");
            let refused = Testbed::ask(B, &["CLUSTER", "FORGET", &id]);
            assert!(refused.is_err(), "the last living copy was forgotten");
            testbed.on(A, "systemctl kill --signal=CONT %").expect("it goes on");
            testbed.spread_masters().expect("all are well again");
            // After a handover B has to hear from the new master first.
            wait_until("a replica of a living master is forgotten", || Testbed::ask(B, &["CLUSTER", "FORGET", &id]).is_ok());
            wait_until("it is a cluster of its own", || {
                Testbed::ask(replica, &["CLUSTER", "INFO"])
                    .is_ok_and(|info| info.contains("cluster_known_nodes:1"))
            });
            let add = format!(
                "HOLDFAST_PASSWORD='{PASSWORD}' holdfast cluster add 192.0.2.12:7001 --replica --host 192.0.2.11 --port 7000"
            );
            testbed.on(replica, &add).expect("it is a replica again");
        });
    }

    /// The volume is not in /etc/fstab, so systemd does not know that the nodes need it.
    pub(super) fn unmount_a_volume_and_wipe_it(&mut self) {
        self.under_load("a lost disk", Clients::MayFail, |testbed| {
            let units = "holdfast@7000 holdfast@7001";
            let run =
                |commands: &str| testbed.on(B, &format!("set -e; {}", commands.replace("UNITS", units)));
            let (mount, stop) = ("mount --bind /srv/volume /var/lib/holdfast", "systemctl stop UNITS");
            run("mkdir /srv/volume; mount --bind /var/lib/holdfast /srv/volume")
                .expect("it stays within reach");
            let id = Testbed::ask(B, &["CLUSTER", "MYID"]).expect("it answers");
            run(&format!("systemctl kill --signal=KILL UNITS; {stop}; umount /var/lib/holdfast"))
                .expect("it is gone");
            assert!(run("systemctl start UNITS").is_err(), "a node started without its volume");
            assert_eq!(run(&format!("{stop}; find /var/lib/holdfast -type f")).expect("it is listed"), "");
            let journal = testbed.journal(B.machine).expect("there is a journal");
            assert!(journal.contains("was on /var/lib/holdfast, which is not mounted"), "{journal}");
            let wiped = Instant::now();
            run(&format!("rm -r /srv/volume/*; {mount}; systemctl reset-failed; systemctl start UNITS"))
                .expect("started");
            testbed.wait_until_whole().expect("the empty nodes have taken the places");
            println!("all copies were back {:?} after a machine started with an empty disk", wiped.elapsed());
            assert_ne!(Testbed::ask(B, &["CLUSTER", "MYID"]).expect("it answers"), id);
        });
    }

    /// All machines come back with their old disks and new addresses, as containers do.
    pub(super) fn give_all_machines_new_addresses(&mut self) {
        let testbed = &self.testbed;
        for node in Testbed::nodes() {
            testbed.on(node, "systemctl kill --signal=KILL %; systemctl stop %").expect("killed");
        }
        for machine in 0..3 {
            let address = format!("192.0.2.{}/24", 21 + machine);
            testbed.lan.renumber(testbed.machines[machine].name(), &address).expect("it has another address");
            let change = "sed -i 's/192\\.0\\.2\\.1\\([123]\\)/192.0.2.2\\1/g; $acluster-seeds 192.0.2.21' /etc/holdfast/holdfast.conf";
            testbed.machines[machine].inside(change).expect("the file has the new addresses");
        }
        let started = Instant::now();
        for node in Testbed::nodes() {
            testbed.on(node, "systemctl start --no-block %").expect("started");
        }
        let address =
            |node: NodeLocation| SocketAddr::from(([192, 0, 2, 21 + node.machine as u8], node.port));
        let addresses: Vec<SocketAddr> = Testbed::nodes().into_iter().map(address).collect();
        let router = || {
            let mut router = Router::of(&addresses, Some(PASSWORD));
            router.set_timeout(TIMEOUT);
            router
        };
        let writers = BackgroundWriters::start_with(router, 1, "new addresses");
        writers.wait_for_more(1);
        println!("with new addresses for all machines, writes again after {:?}", started.elapsed());
        writers.stop();
        // That write has shown only that one shard serves.
        let mut reader = router();
        holdfast_test_support::wait::wait_for(
            "all shards to serve",
            std::time::Duration::from_secs(30),
            || {
                (0..100).find_map(|number| match reader.call(&["EXISTS", &format!("any {number}")]) {
                    Ok(reply) if !reply.is_error_code("CLUSTERDOWN") => None,
                    other => Some(format!("{other:?}")),
                })
            },
        );
        for (what, written) in &self.written {
            assert_eq!(
                written.lost_seen_by(router()),
                Vec::<String>::new(),
                "of what was written during {what}"
            );
        }
    }
}
