//! A replica set with an archive, most of whose `maxmemory` one value fills, and the demands on it.

use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::memory_limit::MemoryLimit;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;

use super::calls::{Call, ELEMENTS, KINDS};
use crate::standby::support::{Service, now_ms, status};

pub const MIB: u64 = 1 << 20;
/// What buffers may add during one call: of the log, the checkpoint, the archive and the allocator. It is
/// less than the smallest value, so one needless copy shows although the margin would hide it.
pub const BUFFER_BYTES: u64 = 56 * MIB;
pub const DIGEST: &str = "DEBUG DIGEST-VALUE big b new {big}new {big}1";
pub const DROPPED: &str = "a replica is out of the in-sync set";

/// How large the check is.
#[derive(Clone, Copy)]
pub struct Size {
    pub value_mib: u64,
    pub element_bytes: u64,
    /// With the default timers, a standby, and the margin as each member's real memory limit.
    pub is_real: bool,
    /// If this is set, it is `maxmemory`, and the nodes have a `maxdata` that leaves room for the value.
    pub cold_above_mib: Option<u64>,
}

/// The size of a node's keys and values, in memory and on disk.
fn data_bytes(client: &mut Client) -> u64 {
    client.info::<u64>("used_memory_dataset") + client.info::<u64>("used_data_cold")
}

pub struct Bench {
    pub set: ReplicaSet,
    pub client: Client,
    /// A client of each replica's service port.
    pub idle: Vec<Client>,
    standby: Option<(Service, Node)>,
    _limits: Vec<MemoryLimit>,
    kind: &'static str,
    size: Size,
    margin: u64,
    /// Number of elements, and what [`Self::state`] gives when they are all there.
    count: u64,
    filled: Option<(u64, String)>,
    pub faults: Vec<String>,
}

impl Bench {
    pub fn new(name: &str, kind: &'static str, mut size: Size) -> Self {
        size.value_mib = size.value_mib.min(match kind {
            "string" => 500,
            "json" => 62,
            _ => u64::MAX,
        });
        // Commands and checkpoints copy an element as a whole, and a document counts as one.
        let quarters = if kind.ends_with("-element") || kind == "json" { 7 } else { 5 };
        let (suite, maxmemory) =
            (crate::suite("large-keys").with_medium_timers(), size.value_mib * MIB * quarters / 4 + 4 * MIB);
        let (maxmemory, maxdata) =
            size.cold_above_mib.map_or((maxmemory, 0), |mib| (mib * MIB, 2 * maxmemory));
        let ([limit, maxdata], margin) =
            ([maxmemory, maxdata].map(|it| it.to_string()), 2 * maxmemory + 128 * MIB);
        let limits_of_data = ["--maxmemory", &limit, "--maxdata", &maxdata];
        let mut set = ReplicaSet::stopped(
            suite,
            name,
            3,
            &[&limits_of_data[..], &["--cluster-auto-join", "yes"]].concat(),
        );
        let (archive, seeds, mut limits) =
            (format!("file://{}/archive", set.directory().display()), set.addresses().join(" "), Vec::new());
        for node in &mut set.nodes {
            node.add_options(&["--archive", &archive, "--archive-delay", "1", "--cluster-seeds", &seeds]);
            node.add_options(&[
                "--cluster-secret",
                "0123456789abcdef0123456789abcdef",
                "--wal-retain-size",
                "0",
            ]);
            if size.is_real {
                node.add_options(&["--cluster-node-timeout", "4000", "--cluster-lease-time", "900"]);
                // The members share one disk and its pauses, so that 50 ms would be too short.
                node.add_options(&["--replica-lag-max", "2000", "--slow-replica-wait", "1000"]);
                limits.push(MemoryLimit::put_on(node, margin));
            }
        }
        set.restart_all();
        crate::tool::tool(&format!("cluster create {seeds}")).unwrap();
        assert_eq!(set.wait_until_settled(), 0);
        let standby = size.is_real.then(|| {
            let node = Node::started(crate::BINARY, &set.directory().join("standby"), &limits_of_data);
            (Service::follow(&set.addresses()[0], &node.address().to_string(), &[]), node)
        });
        let (mut client, idle) = (set.client(0), vec![set.service_client(1), set.service_client(2)]);
        client.set_timeout(Duration::from_secs(600));
        Self {
            set,
            client,
            idle,
            standby,
            _limits: limits,
            kind,
            size,
            margin,
            count: 0,
            filled: None,
            faults: Vec::new(),
        }
    }

    fn script(&self, body: &str) -> String {
        let (pad, most) = (self.size.element_bytes - 9, self.count / 25 * 20);
        format!(
            "local pad, n, at = string.rep('x', {pad}), {most}, 'big' local function element(i) return string.format('%09d', i) .. pad end {body}"
        )
    }

    /// The memory of the data, and what else a call may have changed too much.
    fn state(&mut self) -> (u64, String) {
        let pending = |client: &mut Client, group| match client.call(&["XPENDING", "big", group]) {
            Reply::Array(summary) => Some(summary[0].integer() > 100),
            _ => None,
        };
        let groups = ["group", "unread"].map(|group| pending(&mut self.client, group));
        let rest = format!("{groups:?} {}", self.client.say("EXISTS big {big}1"));
        (data_bytes(&mut self.client), rest)
    }

    /// Makes the value, unless it is still nearly whole.
    pub fn fill(&mut self) {
        if self.client.say("EXISTS big") == "0" {
            ["RENAME b big", "RENAME new big", "RENAME {big}new big"]
                .iter()
                .for_each(|line| drop(self.client.say(line)));
        }
        self.client.say("DEL new {big}new");
        if self.is_filled() {
            return;
        }
        self.client.run_all(&["FLUSHALL"]);
        let bytes = self.size.value_mib * MIB;
        if let Some(command) = self.element_command() {
            // Random bytes, because slot snapshots and the archive are compressed.
            let block = Vec::from_iter((0..MIB).map(|_| fastrand::u8(..)));
            let element = block.repeat(self.size.value_mib as usize);
            let reply = self
                .client
                .call(&Vec::from_iter(command.split(' ').map(str::as_bytes).chain([&element[..]])));
            assert!(self.state().0 > bytes, "{reply:?}");
            self.filled = Some(self.state());
            return;
        }
        match self.kind {
            "stream" => drop(
                self.client.run_all(&["XGROUP CREATE big group 0 MKSTREAM", "XGROUP CREATE big unread 0"]),
            ),
            "string" => drop(self.client.run_all(&[&format!("SETRANGE big {bytes} x")])),
            "json" | "search" => {
                crate::operations::remedies::answers(
                    &self.set.nodes[0],
                    "JSON.SET big $ {\"a\":[],\"n\":1}",
                    "OK",
                );
                self.client.run_all(&["FT.CREATE all ON JSON SCHEMA $.n NUMERIC"]);
            }
            _ => {}
        }
        let add = KINDS.iter().find(|(kind, _)| *kind == self.kind).unwrap().1;
        let script =
            self.script(&format!("for i = ARGV[1] + 1, ARGV[1] + 1000 do local e = element(i) {add} end"));
        self.count = 0;
        while self.count == 0 || data_bytes(&mut self.client) < bytes {
            assert_eq!(self.client.call(&["EVAL", &script, "0", &self.count.to_string()]), Reply::Null);
            self.count += 1000;
        }
        self.filled = Some(self.state());
    }

    fn element_command(&self) -> Option<&'static str> {
        ELEMENTS.iter().find(|(kind, _)| *kind == self.kind).map(|(_, command)| *command)
    }

    /// What a command, a checkpoint or a start may each need for a copy of a huge element.
    pub fn element_mib(&self) -> u64 {
        if self.element_command().is_some() || self.kind == "json" { self.size.value_mib } else { 0 }
    }

    fn is_filled(&mut self) -> bool {
        let (bytes, rest) = self.state();
        self.filled.as_ref().is_some_and(|filled| filled.0.abs_diff(bytes) < bytes / 50 && filled.1 == rest)
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.set.nodes.iter().chain(self.standby.iter().map(|(_, node)| node))
    }

    fn wait_for_copies(&self) {
        (1..3).for_each(|replica| self.set.wait_caught_up(0, replica));
        self.set.wait_until("the archive to take long records", Duration::from_secs(600), || {
            let backlog = self.set.client(0).info::<u64>("archive_backlog_bytes");
            (backlog > BUFFER_BYTES).then(|| format!("{backlog} bytes are left"))
        });
        let (Some((service, node)), now_ms) = (&self.standby, now_ms()) else { return };
        // Not until it is well: it rightly warns when a stored result has taken the data above `maxmemory`.
        self.set.wait_until("the standby to catch up", Duration::from_secs(600), || {
            let status = status(&node.address().to_string());
            (status["moment_ms"].as_u64() <= Some(now_ms)).then(|| format!("{status}\n{}", service.screen()))
        });
    }

    /// Four nodes that delete gigabytes can stall their common disk for seconds, and the master then hands
    /// over as it should.
    pub fn become_master_again_after_disk_stall(&mut self) {
        if self.size.is_real
            && self.set.nodes[0].log().contains("cannot write its log")
            && self.set.wait_until_settled() != 0
        {
            println!("the disk has stalled, and the master has handed over");
            self.set.hand_over_to(0);
        }
    }

    pub fn demand(&mut self, holds: bool, fault: String) {
        self.faults.extend((!holds).then(|| format!("{}: {fault}", self.kind)));
    }

    /// Checks each node's peak memory since the last call, and returns it. The master has sent `reply_bytes`.
    pub fn check_peaks(&mut self, what: &str, reply_bytes: u64) -> Vec<u64> {
        self.wait_for_copies();
        let mut peaks = Vec::from_iter(self.nodes().map(|node| node.take_peak_kib() << 10));
        // A reply counts against its client's limit. Its buffer grows by doubling.
        peaks[0] = peaks[0].saturating_sub(2 * reply_bytes);
        self.demand_margin(what, &peaks);
        peaks
    }

    /// Demands that these peaks are within the margin, and returns them in MiB.
    pub fn demand_margin(&mut self, what: &str, peaks: &[u64]) -> Vec<u64> {
        let (shown, margin) = (Vec::from_iter(peaks.iter().map(|peak| peak / MIB)), self.margin / MIB);
        self.demand(
            shown.iter().all(|peak| *peak <= margin),
            format!("{what}: peaks of {shown:?} MiB, above {margin}"),
        );
        shown
    }

    /// The digest that all nodes have.
    pub fn digest(&mut self, what: &str) -> String {
        self.wait_for_copies();
        let mut digests = Vec::from_iter(self.nodes().map(|node| node.say(DIGEST)));
        let members =
            (0..3).filter(|_| ["tag", "search"].contains(&self.kind)).map(|member| self.set.digest(member));
        let are_same = |all: &[String]| all.iter().all(|one| *one == all[0] && !one.contains("ERR"));
        self.demand(
            are_same(&digests) && are_same(&Vec::from_iter(members)),
            format!("{what}: the copies differ: {digests:?}"),
        );
        digests.swap_remove(0)
    }

    fn request(&self, call: &Call, in_script: bool) -> Vec<String> {
        let eval = |body: &str| vec!["EVAL".to_owned(), self.script(body), "0".to_owned()];
        if call.is_script {
            return eval(&call.text);
        }
        let (most, pad) = (self.count / 25 * 20, "x".repeat(self.size.element_bytes as usize - 9));
        let text = call.text.replace("MOST", &most.to_string()).replace("FEW", &(self.count / 5).to_string());
        let text = text.replace("MEMBER", &format!("{most:09}{pad}")).replace("SAME", &format!("same{pad}"));
        let text = text.replace("UNIQUE", &fastrand::u64(..).to_string());
        let head = if in_script { eval("redis.call(unpack(ARGV))") } else { Vec::new() };
        head.into_iter().chain(text.split(' ').map(str::to_owned)).collect()
    }

    /// Makes the call during a checkpoint, and notes each demand that is not met.
    pub fn check(&mut self, call: &Call, in_script: bool) {
        let what = format!("{}{}", call.text, if in_script { " (in a script)" } else { "" });
        self.fill();
        // A checkpoint copies only slots that have changed.
        self.client.run_all(&["SET {big}changed 1"]);
        self.check_peaks(&format!("before {what}"), 0);
        let number = |client: &mut Client| {
            ["used_memory_dataset", "master_repl_offset", "total_net_output_bytes"]
                .map(|name| client.info::<u64>(name))
        };
        let drops = |set: &ReplicaSet| set.nodes[0].log().matches(DROPPED).count();
        let (before, dropped, request) =
            (number(&mut self.client), drops(&self.set), self.request(call, in_script));
        let resident = Vec::from_iter(self.set.nodes.iter().map(|node| {
            node.say("MEMORY PURGE");
            node.take_peak_kib();
            node.resident_kib() << 10
        }));
        self.nodes().for_each(|node| drop(node.say("BGSAVE")));
        let began = Instant::now();
        if let Reply::Error(error) = self.client.call(&request) {
            // A checkpoint keeps the names of new members, so a slow one leaves the filled node fragmented.
            let is_full = resident[0] + self.size.value_mib * MIB > self.margin / 10 * 9;
            let fault = format!("{what}: {error} (the master had {} MiB)", resident[0] / MIB);
            println!("{fault}");
            let reads_all =
                self.size.cold_above_mib.is_some() && error.contains("read the value in smaller parts");
            self.demand(reads_all || self.size.is_real && is_full && error.starts_with("OOM"), fault);
        }
        let (took, after) = (began.elapsed(), number(&mut self.client));
        let [grown, logged, replied] = [0, 1, 2].map(|at| after[at].saturating_sub(before[at]));
        let peaks = self.check_peaks(&what, replied);
        let extra = Vec::from_iter(
            peaks.iter().zip(resident).map(|(peak, before)| peak.saturating_sub(before + grown) / MIB),
        );
        println!("{}: {what}: {took:.1?}, {logged} bytes of log, {extra:?} MiB extra", self.kind);
        // A script holds its replies, and a checkpoint the old values of what a script has replaced.
        let allowed = (BUFFER_BYTES / MIB).max(self.size.value_mib / 4)
            + if in_script || call.is_script { 2 * self.size.value_mib } else { 2 * self.element_mib() };
        self.demand(
            extra.iter().all(|mib| *mib <= allowed),
            format!("{what}: {extra:?} MiB beside the data"),
        );
        self.demand(
            !call.has_short_log() || logged < 1000 + self.size.element_bytes,
            format!("{what}: {logged} bytes of log"),
        );
        self.demand(drops(&self.set) == dropped, format!("{what}: a replica was dropped"));
        let are_open =
            self.idle.iter_mut().all(|client| client.try_call(&["PING"]).is_ok_and(|reply| reply.is_pong()));
        assert!(are_open, "{what}: a connection was closed\n{}", self.set.logs());
        if call.is_script || !self.is_filled() {
            self.digest(&what);
        }
    }

    /// Stops the nodes, removes their gigabytes if all was well, and returns the faults.
    pub fn finish(mut self) -> Vec<String> {
        self.digest("at the end");
        self.check_peaks("at the end", 0);
        self.set.kill9_all();
        self.standby = None;
        if self.faults.is_empty() {
            std::fs::remove_dir_all(self.set.directory()).unwrap();
        }
        self.faults
    }
}
