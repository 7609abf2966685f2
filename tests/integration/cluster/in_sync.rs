//! What an operator sees of the in-sync set, in a cluster of six real processes: its members, why a replica
//! was dropped, and what a write waits for. All of this is in INFO, CLUSTER NODES, CLUSTER SHARDS, the log
//! and `holdfast status`. Also: what happens to a client that waits at a master that is replaced.

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::cluster_view::{self, field};
use holdfast_test_support::wait::TIMEOUT;

use crate::tool::holdfast;

const SUITE: Suite = crate::suite("cluster_in_sync");
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, &["--wal-segment-size", "8mb"]);
/// With this limit, a replica is dropped well before the node timeout ends its connection.
static IMPATIENT: ClusterPool = ClusterPool::new(
    crate::suite("cluster_in_sync_impatient").with_short_timers(),
    &["--wal-segment-size", "8mb", "--replica-lag-max", "700"],
);

/// One shard of the cluster, and a key of its slots.
struct Shard<'a> {
    cluster: &'a ClusterUnderTest,
    master: usize,
    replica: usize,
    key: String,
}

impl Shard<'_> {
    fn info(&self, node: usize, name: &str) -> String {
        let text = self.cluster.ask(node, &["INFO", "replication"]).text();
        field(&text, name).unwrap_or_default().trim().to_owned()
    }

    fn address(&self, node: usize) -> String {
        self.cluster.nodes[node].address().to_string()
    }

    /// The output of `holdfast status`, and its row about the replica.
    fn status(&self) -> (String, String) {
        let port = self.cluster.nodes[self.master].port.to_string();
        let text = text_of(&holdfast(&["status", "--wide", "--port", &port]));
        let row =
            text.lines().find(|line| line.contains(&self.address(self.replica)) && line.contains("replica"));
        (text.clone(), row.unwrap_or_default().to_owned())
    }

    /// Whether the master's CLUSTER NODES shows the replica with the flag `insync`, and the replica's health
    /// in CLUSTER SHARDS.
    fn shown_in_views(&self) -> (bool, String) {
        let nodes =
            cluster_view::nodes(self.cluster.nodes[self.master].address()).expect("the master answers");
        let port = self.cluster.nodes[self.replica].port;
        let flagged = nodes.iter().find(|node| node.port == port).is_some_and(|node| node.has("insync"));
        let shards = self.cluster.ask(self.master, &["CLUSTER", "SHARDS"]).array();
        let id = self.cluster.id(self.master);
        let replica = shards.into_iter().find_map(|shard| {
            let members: Vec<Vec<Reply>> =
                shard.array().remove(3).array().into_iter().map(Reply::array).collect();
            let value = |member: &[Reply], name: &str| {
                member.chunks(2).find(|pair| pair[0].text() == name).map(|pair| pair[1].clone())
            };
            let is_mine = members.iter().any(|member| value(member, "id").is_some_and(|of| of.text() == id));
            let replica = members
                .into_iter()
                .find(|member| value(member, "role").is_some_and(|role| role.text() == "replica"));
            replica.filter(|_| is_mine).and_then(|member| value(&member, "health"))
        });
        (flagged, replica.expect("the shard has a replica").text())
    }

    /// Writes until the replica is dropped, and checks that every view says so and why.
    fn assert_out_of_sync(&self, client: &mut Client, why: &str) {
        self.cluster.wait_until("the replica to be dropped", TIMEOUT, || {
            assert!(client.call(&["SET", &self.key, why]).is_ok());
            let sync = self.info(self.master, "sync_replica0");
            (!sync.contains("in_sync=no")).then_some(sync)
        });
        let sync = self.info(self.master, "sync_replica0");
        assert!(sync.contains(&format!("why={why},since=")), "{sync}");
        assert_eq!(self.info(self.master, "write_waits_for"), "own_disk", "only the master's disk is left");
        let expected = format!("why=\"{why}\"");
        let log = self.cluster.nodes[self.master].log();
        assert!(
            log.lines()
                .any(|line| line.contains("will be removed from the in-sync set") && line.contains(&expected)),
            "{log}"
        );
        let (text, row) = self.status();
        assert!(row.contains(&format!("OUT OF SYNC: {why} for ")), "{text}");
        assert!(text.contains("writes wait for own_disk"), "{text}");
        // CLUSTER NODES and CLUSTER SHARDS show the registry, which may be a moment older.
        self.cluster.wait_until("the views to say so", TIMEOUT, || {
            let views = self.shown_in_views();
            (views.0 || views.1 == "online").then(|| format!("{views:?}"))
        });
    }

    fn assert_in_sync(&self) {
        let both = format!("own_log,{}", self.address(self.replica));
        self.cluster.wait_until("the replica to be in sync", TIMEOUT, || {
            let (waits_for, sync) =
                (self.info(self.master, "write_waits_for"), self.info(self.master, "sync_replica0"));
            let is_so = waits_for == both && sync.contains("in_sync=yes,link=up") && !sync.contains("why=");
            let seen = (self.info(self.replica, "in_sync"), self.shown_in_views());
            (!is_so || seen != ("1".into(), (true, "online".into())))
                .then(|| format!("{waits_for} {sync} {seen:?}"))
        });
        // Wait, because a resumed replica may be in sync before it has heard from the voters again. Their
        // answers from before the pause expire just after it resumes.
        let waits = format!("writes wait for own_log + {}", self.address(self.replica));
        self.cluster.wait_until("status to say so", TIMEOUT, || {
            let (text, row) = self.status();
            (!row.contains(" in sync ") || !text.contains(&waits)).then_some(text)
        });
    }
}

#[test]
fn timed_every_view_shows_the_in_sync_set_and_why_a_replica_was_dropped() {
    let mut cluster = IMPATIENT.lend();
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "seen");
    cluster.wait_caught_up(master, replica);
    fn shard<'a>(cluster: &'a ClusterUnderTest, (master, replica, key): (usize, usize, &str)) -> Shard<'a> {
        Shard { cluster, master, replica, key: key.to_owned() }
    }
    let of = (master, replica, key.as_str());
    shard(&cluster, of).assert_in_sync();
    let mut client = cluster.client(master);
    client.set_timeout(TIMEOUT);
    // A replica that is paused before it has synced its shard's first records is dropped for its disk.
    assert_eq!(client.run_all(&[&format!("SET {key} synced"), "WAITAOF 1 1 0"]).flat(), "1 1");

    cluster.pause(replica);
    shard(&cluster, of).assert_out_of_sync(&mut client, "silent");
    cluster.resume(replica);
    cluster.wait_until_whole();
    shard(&cluster, of).assert_in_sync();

    // If the replica dies with unsynced records, the master names its disk as the reason, not its link.
    assert_eq!(client.run_all(&[&format!("SET {key} again"), "WAITAOF 1 1 0"]).flat(), "1 1");
    cluster.kill9(replica);
    shard(&cluster, of).assert_out_of_sync(&mut client, "link_down");
    cluster.restart(replica);
    cluster.wait_until_whole();
    shard(&cluster, of).assert_in_sync();

    cluster.stop(replica);
    let one = shard(&cluster, of);
    cluster.wait_until("the replica to have left", TIMEOUT, || {
        let sync = one.info(master, "sync_replica0");
        (!sync.contains("in_sync=no") || !sync.contains("why=left")).then_some(sync)
    });
    // No write waits for a replica that was stopped in an orderly way.
    assert_eq!(one.info(master, "write_waits_for"), "own_disk");
    assert!(client.call(&["SET", &key, "alone"]).is_ok());
    assert!(cluster.ask(master, &["CONFIG", "SET", "write-ack", "local"]).is_ok());
    assert_eq!(
        (one.info(master, "write_ack"), one.info(master, "write_waits_for")),
        ("local".into(), "own_log".into())
    );
    assert!(cluster.ask(master, &["CONFIG", "SET", "write-ack", "in-sync"]).is_ok());
    cluster.restart(replica);
    cluster.wait_until_whole();
    shard(&cluster, of).assert_in_sync();
}

#[test]
fn cluster_info_and_status_show_the_metadata_groups_leader_and_voters() {
    let cluster = CLUSTERS.lend();
    cluster.wait_until("five voters, as on one machine", TIMEOUT, || {
        let voters =
            cluster_view::cluster_info(cluster.nodes[0].address(), "cluster_metadata_voters").ok().flatten();
        let count = voters.as_ref().map_or(0, |ids| ids.split(',').count());
        (count != 5).then(|| format!("{voters:?}"))
    });
    let zones = cluster_view::cluster_info(cluster.nodes[0].address(), "cluster_metadata_voter_zones");
    assert_eq!(zones.expect("it answers").as_deref(), Some("1"));
    let one = Shard { cluster: &cluster, master: 0, replica: 0, key: String::new() };
    let (text, _) = one.status();
    assert!(
        text.contains("voters   5 on 1 machine, led by 127.0.0.1:") && text.contains("no machine may fail"),
        "{text}"
    );
}

#[test]
fn timed_waitaof_counts_the_disks_that_have_the_write() {
    let cluster = IMPATIENT.lend();
    let (master, replica) = cluster.shards(0)[1];
    let key = cluster.key_served_by(master, "waitaof");
    cluster.wait_caught_up(master, replica);
    let mut client = cluster.client(master);
    client.set_timeout(TIMEOUT);
    assert!(client.call(&["SET", &key, "1"]).is_ok());
    let both = Reply::Array(vec![Reply::Integer(1), Reply::Integer(1)]);
    assert_eq!(client.call(&["WAITAOF", "1", "1", "30000"]), both);
    cluster.pause(replica);
    assert!(client.call(&["SET", &key, "2"]).is_ok());
    let waited = client.call(&["WAITAOF", "1", "1", "300"]);
    cluster.resume(replica);
    assert_eq!(
        waited,
        Reply::Array(vec![Reply::Integer(1), Reply::Integer(0)]),
        "a paused replica syncs nothing"
    );
    assert_eq!(client.call(&["WAITAOF", "1", "1", "30000"]), both);
}

#[test]
fn an_in_sync_replica_cannot_leave_a_master_that_does_not_answer() {
    let cluster = CLUSTERS.lend();
    let shards = cluster.shards(0);
    let ((master, replica), (other, _)) = (shards[0], shards[1]);
    cluster.wait_caught_up(master, replica);
    let (digest, other) = (cluster.digest(replica), cluster.id(other));
    let mut client = cluster.client(replica);
    client.set_timeout(TIMEOUT);
    cluster.pause(master);
    let refused = client.call(&["CLUSTER", "REPLICATE", &other]);
    cluster.resume(master);
    assert!(refused.to_string().contains("is in sync, and its master does not answer"), "{refused}");
    assert_eq!(cluster.digest(replica), digest, "the replica must keep what may be the last copy");
    cluster.wait_until_whole();
}

#[test]
fn an_error_reply_does_not_reveal_an_unacknowledged_write() {
    let cluster = ClusterUnderTest::formed(SUITE, "told", &[]);
    let (master, replica) = cluster.shards(0)[1];
    let key = cluster.key_served_by(master, "told");
    cluster.wait_caught_up(master, replica);
    let (mut writer, mut watcher, mut other) =
        (cluster.client(master), cluster.client(master), cluster.client(master));
    assert!(watcher.call(&["WATCH", &key]).is_ok());
    cluster.pause(replica);
    writer.send(&["SET", &key, "text"]).expect("the master takes it");
    cluster.wait_until("the write to be there", TIMEOUT, || {
        let end = |name: &str| {
            cluster_view::info_number(cluster.nodes[master].address(), name).expect("it answers")
        };
        (end("log_written_lsn") == end("log_committed_lsn")).then(|| "not yet".into())
    });
    // WRONGTYPE for LPUSH, and nil for EXEC, would both reveal the write.
    other.send(&["LPUSH", &key, "x"]).expect("sent");
    assert!(watcher.call(&["MULTI"]).is_ok());
    assert_eq!(watcher.call(&["PING"]).text(), "QUEUED");
    watcher.send(&["EXEC"]).expect("sent");
    for client in [&mut writer, &mut other, &mut watcher] {
        client.set_timeout(Duration::from_millis(300));
        assert!(client.read().is_err(), "an answer reveals a write that the replica does not have");
    }
    cluster.resume(replica);
    other.set_timeout(TIMEOUT);
    assert!(other.read().expect("it has it now").is_error_code("WRONGTYPE"));
}

#[test]
fn timed_an_unacknowledged_write_at_a_replaced_master_gets_an_error_and_is_kept_in_a_readable_log() {
    // No replica is dropped from the in-sync set, so a write that the replica does not have stays
    // unacknowledged.
    let cluster =
        ClusterUnderTest::formed(SUITE.with_short_timers(), "held", &["--replica-lag-max", "600000"]);
    let (master, replica) = cluster.shards(0)[2];
    let key = cluster.key_served_by(master, "held");
    cluster.wait_caught_up(master, replica);
    let number =
        |name: &str| cluster_view::info_number(cluster.nodes[master].address(), name).expect("it answers");
    let (start, quarantined) = (number("master_repl_offset"), number("log_quarantined"));
    let mut clients: Vec<_> = (0..32).map(|_| cluster.client(master)).collect();
    cluster.pause(replica);
    // More data than sockets buffer for a process that does not read. Each write has a client of its own,
    // and a short request, because pipelines and large requests would be held back.
    let script = "return redis.call('SET', KEYS[1], string.rep('x', 1048576))";
    for (number, client) in clients.iter_mut().enumerate() {
        client.set_timeout(TIMEOUT);
        let key = format!("{key}{number}");
        client.send(&["EVAL", script, "1", &key]).expect("the master takes it");
    }
    cluster.wait_until("the master to log all of it", TIMEOUT, || {
        let end = number("master_repl_offset");
        (end < start + (32 << 20)).then(|| format!("{end}"))
    });
    let stopped = Instant::now();
    cluster.pause(master);
    cluster.resume(replica);
    cluster.wait_until_master(replica);
    println!("the replica took over {:?} after its master was paused", stopped.elapsed());
    cluster.resume(master);
    // The writes that the replica had got by then are acknowledged, and the replica has them. The other
    // clients must learn that their connections are over.
    let mut acknowledged = Vec::new();
    for (number, client) in clients.iter_mut().enumerate() {
        if client.read().is_ok_and(|reply| reply.is_ok()) {
            acknowledged.push(number);
            continue;
        }
        let goes_on = client.try_call(&["PING"]).is_ok_and(|reply| reply.is_pong());
        assert!(!goes_on, "the connection goes on as if nothing had happened");
    }
    assert!(acknowledged.len() < 32, "the replica cannot have had all of it");
    cluster.wait_until_whole();
    cluster.wait_until("a tail to be quarantined", TIMEOUT, || {
        let count = number("log_quarantined");
        (count <= quarantined).then(|| format!("{count}"))
    });
    let log = cluster.nodes[master].log();
    assert!(log.contains("its tail was quarantined"), "{log}");
    let wal = cluster.nodes[master].directory().join("wal");
    let ls = Command::new(SUITE.binary).args(["wal", "ls"]).arg(cluster.nodes[master].directory()).output();
    let ls = text_of(&ls.expect("the tool starts"));
    let kept = ls
        .lines()
        .filter_map(|line| line.strip_prefix("quarantined: "))
        .next_back()
        .expect("wal ls shows it");
    assert!(kept.starts_with(&wal.display().to_string()), "{ls}");
    let dump = holdfast(&["wal", "dump", kept]);
    assert!(dump.status.success() && text_of(&dump).contains(&key), "{} bytes of dump", dump.stdout.len());
    cluster.assert_equal_digests();
    for number in acknowledged {
        let key = format!("{key}{number}");
        assert_eq!(cluster.ask(replica, &["STRLEN", &key]).integer(), 1 << 20, "{key} was acknowledged");
    }
}
