//! Writes the results as Markdown tables.

use std::fmt::Write as _;

use holdfast_cluster::registry::voters::GROUP_MEMBERS_MAX;

use crate::changes::{self, Cost};
use crate::group::Sent;
use crate::measure::Stats;
use crate::world::Traffic;

/// The two parts of a page that was written before: gossip, and changes of the registry.
pub fn parts(page: &str) -> (&str, &str) {
    page.split_at(page.find(CHANGES_TITLE).unwrap_or(page.len()))
}

/// The part about gossip: one table per node timeout.
pub fn gossip(nodes: &[usize], seed: u64, tables: &[(u64, Vec<Stats>)]) -> String {
    let list = |numbers: Vec<String>| numbers.join(",");
    let sizes = list(nodes.iter().map(ToString::to_string).collect());
    let timeouts = list(tables.iter().map(|(timeout_ms, _)| timeout_ms.to_string()).collect());
    let mut text = String::from(HEAD);
    let _ = writeln!(
        text,
        "```\n{COMMAND} -- --nodes {sizes} --timeout {timeouts} --seed {seed} --out docs/internals/gossip-scale.md\n```"
    );
    for (timeout_ms, stats) in tables {
        let _ = writeln!(text, "\n## `cluster-node-timeout {timeout_ms}`\n");
        table(&mut text, stats);
    }
    text.push_str(FOOT);
    text
}

fn table(text: &mut String, stats: &[Stats]) {
    let mut row = |name: &str, cell: &dyn Fn(&Stats) -> String| {
        let cells: Vec<String> = stats.iter().map(cell).collect();
        let _ = writeln!(text, "| {name} | {} |", cells.join(" | "));
    };
    row("nodes", &|f| f.nodes.to_string());
    row("---", &|_| "---:".into());
    row("voters", &|f| f.voters.to_string());
    row("FAIL known by a majority, ms after the kill (median, worst)", &|f| spread(&f.majority_ms));
    row("FAIL known by all, ms after the kill (median, worst)", &|f| spread(&f.all_ms));
    row("calm: messages sent per node and second", &|f| rate(&f.calm, f.nodes));
    row("calm: kB sent per node and second (mean, busiest node)", &|f| {
        format!("{}, {}", kilobytes(f.calm.bytes, &f.calm, f.nodes), kilobytes(busiest(&f.calm), &f.calm, 1))
    });
    row("calm: bytes per message (mean, largest)", &|f| {
        format!("{}, {}", f.calm.bytes / f.calm.total().max(1), f.calm.largest)
    });
    row("calm: CPU of the core, ms per node and second", &|f| cpu(&f.calm, f.nodes));
    row("while nodes die: messages sent per node and second", &|f| rate(&f.dying, f.nodes));
    row("while nodes die: kB sent per node and second", &|f| kilobytes(f.dying.bytes, &f.dying, f.nodes));
    row("nodes behind the cut", &|f| f.cut.to_string());
    row("FAIL of all of them known by all others, ms after the cut", &|f| f.cut_known_ms.to_string());
    row("until then: messages sent per node and second", &|f| rate(&f.cut_detection, f.nodes));
    row("until then: kB sent per node and second", &|f| {
        kilobytes(f.cut_detection.bytes, &f.cut_detection, f.nodes)
    });
    row("cut in two: messages sent per node and second", &|f| rate(&f.lasting_cut, f.nodes));
    row("cut in two: kB sent per node and second", &|f| {
        kilobytes(f.lasting_cut.bytes, &f.lasting_cut, f.nodes)
    });
    row("cut in two: CPU of the core, ms per node and second", &|f| cpu(&f.lasting_cut, f.nodes));
    row("cut repaired: every node sees every other node alive after ms", &|f| f.healed_ms.to_string());
}

/// The part about changes of the registry.
pub fn changes(nodes: &[usize], timeout_ms: u64, seed: u64, stats: &[changes::Stats]) -> String {
    let sizes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let members = GROUP_MEMBERS_MAX.to_string();
    let mut text = CHANGES_TITLE.to_owned() + &CHANGES_HEAD.replace("MEMBERS", &members);
    let _ = writeln!(
        text,
        "```\n{COMMAND} -- --only changes --nodes {} --timeout {timeout_ms} --seed {seed} --out docs/internals/gossip-scale.md\n```\n",
        sizes.join(",")
    );
    if stats.is_empty() {
        return text + NOT_MEASURED + CHANGES_FOOT;
    }
    let mut row = |name: &str, cell: &dyn Fn(&changes::Stats) -> String| {
        let cells: Vec<String> = stats.iter().map(cell).collect();
        let _ = writeln!(text, "| {name} | {} |", cells.join(" | "));
    };
    let kb = |bytes: u64| format!("{:.1}", bytes as f64 / 1000.0);
    let cost = |cost: Cost| {
        let Cost { sent: Sent { messages, bytes, bytes_of_leader }, ms } = cost;
        format!("{ms} ms, {messages}, {} kB, {} kB", kb(bytes), kb(bytes_of_leader))
    };
    let idle = |f: &changes::Stats, messages: u64, bytes: u64| {
        let seconds_of_nodes = f.idle.ms as f64 / 1000.0 * f.nodes as f64;
        let [messages, bytes] = [messages, bytes].map(|count| count as f64 / seconds_of_nodes);
        format!("{messages:.1}, {:.2} kB", bytes / 1000.0)
    };
    row("nodes", &|f| f.nodes.to_string());
    row("---", &|_| "---:".into());
    row("members of the metadata group", &|f| f.in_group.to_string());
    row("nothing changes: gossip and leases, per node and second", &|f| {
        idle(f, f.idle.gossip_messages, f.idle.gossip_bytes)
    });
    row("nothing changes: the group and registry sync, per node and second", &|f| {
        idle(f, f.idle.group.messages, f.idle.group.bytes)
    });
    row("a change", &|f| cost(f.change));
    row("a failover, from the end of the master's process", &|f| cost(f.failover));
    row("a new node", &|f| cost(f.join));
    row("a change, if all nodes were in the group", &|f| cost(f.change_without_sync));
    row("a new node, if all nodes were in the group", &|f| cost(f.join_without_sync));
    text + CHANGES_FOOT
}

fn spread(times: &[u64]) -> String {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    format!("{median}, {}", sorted.last().copied().unwrap_or_default())
}

fn rate(counted: &Traffic, nodes: usize) -> String {
    format!("{:.1}", counted.total() as f64 * 1000.0 / counted.window_ms.max(1) as f64 / nodes as f64)
}

fn kilobytes(bytes: u64, counted: &Traffic, nodes: usize) -> String {
    format!("{:.1}", bytes as f64 / counted.window_ms.max(1) as f64 / nodes as f64)
}

fn busiest(counted: &Traffic) -> u64 {
    counted.bytes_of.iter().copied().max().unwrap_or_default()
}

fn cpu(counted: &Traffic, nodes: usize) -> String {
    let seconds = counted.window_ms.max(1) as f64 / 1000.0;
    format!("{:.2}", counted.cpu.as_secs_f64() * 1000.0 / seconds / nodes as f64)
}

/// The command line that runs this program.
const COMMAND: &str = "cargo run --release -p holdfast-raft --features simulation --example gossip-scale";

const HEAD: &str = "\
# Gossip and failure detection, from 6 to 1,000 nodes

A program writes this page. It runs the real cluster core of every node (`replication/cluster`) and encodes the real bytes of every
message (`replication/net/src/wire/gossip.rs` and the frame around it, without TCP/IP's headers), in virtual time and from one seed. Messages
take 1 to 4 ms, drivers tick every 100 ms. Half of the nodes are replicas of the others, each on another machine than its master. There
are three machines; from 40 nodes on there is one for every ten nodes. The metadata group decides nothing and no node owns a slot, so no
replica is promoted, and a node that comes back counts as alive at once.

A cluster is started and watched without failures for half a node timeout. Then it loses up to five nodes within a few seconds (at most a
sixth of all; each is timed on its own) and gets them back. Then a third of the machines, with a minority of the voters, are cut off from
the rest until all nodes have noticed, and for half a node timeout more. Then the cut is repaired. CPU is the time spent in
`Cluster::step` on the machine that ran the program, including the cache misses of a thousand nodes in one process. All other values are
the same on every machine.
";

const FOOT: &str = "
## How it grows

* **Time to detect** is the node timeout plus the time to the next ping by the voters. Each voter pings every node at an interval of 4 ms
  times the number of nodes, but not less than 250 ms and not more than half the timeout. So a voter sends at most about 250 pings a
  second. The majority agrees within a round trip, and the voters tell all nodes at once.
* **Messages** without failures: a node that is no voter pings only nodes of which it has heard nothing for half the timeout, neither
  directly nor from other nodes. Up to some hundred nodes, news from other nodes saves most of these pings, and their number grows slower
  than the cluster. At a thousand nodes it still saves more than half: the limit is two pings and two pongs per other node and timeout,
  800 a second. A longer node timeout makes it smaller. The voters (at most seven) send and receive most.
* **Bytes per message** grow until a message carries 30 reports, and stay there. Redis puts a tenth of the node table into each ping, at
  104 bytes an entry and with a header of 2 kB. That is 12 kB a message at 1,000 nodes, since its failure reports and membership travel
  that way. Here the registry has the membership, and only the voters' suspicions count. Voters add those to their messages (at most 100
  a message, in turn).
* **Leases** do not show in this table, because no node owns a slot there. In the next one they do. Each master of slots asks each voter
  four times in the time that a lease lasts (`cluster-lease-time`, 0.9 s), with 200 nodes and more twice. Question and answer report only
  on suspected nodes and take about 190 bytes each. With 500 masters a voter answers 1,100 questions a second, 0.2 MB in each direction. A
  master sends two a second to each of seven voters.
* **While many nodes are silent** each of them is pinged again every second; if more than a hundred are silent, a hundred of them a second.
  These pings carry three reports. Only the voters broadcast FAIL.
* **CPU** grows linearly for each node, because every node keeps a table of all nodes. Over the whole cluster it grows with the square of
  the number of nodes.
";

const CHANGES_TITLE: &str = "\n## Changes of the registry\n";

const CHANGES_HEAD: &str = "
Up to MEMBERS nodes are all members of the metadata group (Raft). A larger cluster has MEMBERS members in it, voters and learners, and they send the registry to all other
nodes: each of these asks one member for news, and gets what has changed as soon as it has changed (`replication/raft/src/registry_sync/schedule.rs`
and `registry_sync/source.rs`).

For this part, the program runs the whole metadata group of every node (`replication/raft`): Raft, its log, registry sync, and the bus's
encrypted connections. Network, disks and clocks are simulated. The nodes begin with what a stopped cluster has on its disks, and elect a leader. In
these clusters the masters own all slots. All bytes are counted that the nodes send over these connections, with the hellos of new ones and without
TCP/IP's headers. The simulated disks take no time. On a real machine, each change also waits until the leader and a majority of the voters have synced
it. Times and counts differ a little from run to run.

The two rows about a cluster in which nothing changes have the number of messages and their bytes. Each cell below them has the time until every node
has the result, the number of messages, their bytes, and the bytes that the metadata leader sends. Gossip is not counted there. The last two rows are
for comparison.
";

/// Placeholder text for a table that has not been measured.
pub const NOT_MEASURED: &str = "Not measured yet: run the command above.\n";

const CHANGES_FOOT: &str = "
* **A change** costs each node outside the group an answer and its next question. The leader sends to the other members of the group, and to the
  nodes that it served already when it was elected: they stay with it. A node that does not lead opens a connection to the leader for each change that
  it proposes, and the hello takes two round trips.
* **A failover** takes two changes at least: an election begins, and a replica is promoted. Before the second one, the old master's lease must have
  run out (`cluster-lease-time`).
* **A new node** gets the whole registry from one member. If all nodes were in the group, each of them would also get an entry of Raft's log that names
  all nodes.
* **While nothing changes**, a node outside the group asks once in a fifth of the node timeout (0.2 to 2.5 s).
";
