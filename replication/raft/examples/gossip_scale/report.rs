//! Writes the results as Markdown tables.

use std::fmt::Write as _;

use holdfast_cluster::registry::voters::GROUP_MEMBERS_MAX;

use crate::changes::{self, Cost};
use crate::group::Sent;
use crate::links::Handshakes;
use crate::measure::Stats;
use crate::world::Traffic;
use crate::zones;

/// The three parts of a page that was written before: gossip, changes of the registry, and zones.
pub fn parts(page: &str) -> [&str; 3] {
    let (rest, zones) = page.split_at(page.find(ZONES_TITLE).unwrap_or(page.len()));
    let (gossip, changes) = rest.split_at(rest.find(CHANGES_TITLE).unwrap_or(rest.len()));
    [gossip, changes, zones]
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

/// The part about the loss and the return of a zone. Each column names the lost zone and the handshakes.
pub fn zones(nodes: usize, seed: u64, columns: &[(usize, Handshakes, zones::Stats)]) -> String {
    let mut text = format!(
        "{ZONES_TITLE}{ZONES_HEAD}```\n{COMMAND} -- --only zones --nodes-in-zones {nodes} --seed {seed} --out docs/internals/gossip-scale.md\n```\n\n"
    );
    let mut row = |name: &str, cell: &dyn Fn(usize, Handshakes, zones::Stats) -> String| {
        let cells =
            Vec::from_iter(columns.iter().map(|(zone, handshakes, stats)| cell(*zone, *handshakes, *stats)));
        let _ = writeln!(text, "| {name} | {} |", cells.join(" | "));
    };
    let or_never = |ms: Option<u64>| ms.map_or("not in time".to_owned(), |ms| ms.to_string());
    row(&format!("{nodes} nodes; the lost zone"), &|zone, _, _| (zone + 1).to_string());
    row("---", &|_, _, _| "---:".into());
    row("processor time of a handshake at each end, ms", &|_, it, _| (it.cost_us / 1000).to_string());
    row("with pacing", &|_, it, _| if it.are_paced { "yes" } else { "no" }.into());
    row("loss: all nodes know all new masters after ms", &|_, _, f| or_never(f.failover_ms));
    row("loss: longest stop of a master in another zone, ms", &|_, _, f| f.stop_at_loss_ms.to_string());
    row("zone down: refused connections per node and second", &|_, _, f| f.refusals_per_second.to_string());
    row("return: longest stop of a master in another zone, ms", &|_, _, f| f.stop_at_return_ms.to_string());
    row("return: all connections up and no node suspected after ms", &|_, _, f| or_never(f.whole_ms));
    row("return: handshakes begun", &|_, _, f| f.handshakes.to_string());
    text + ZONES_FOOT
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

A program writes this page. The program runs the real cluster logic of every node (`replication/cluster`), in virtual time and from one seed. It encodes the real
bytes of every message (`replication/net/src/wire/gossip.rs` and the frame around it), without TCP/IP's headers. Messages take 1 to 4 ms, and each node's timer ticks
every 100 ms. Half of the nodes are replicas of the others, and no replica is on its master's machine. There are three machines, or one machine for every ten nodes
in clusters of 40 nodes or more. In this part the nodes' Raft group decides nothing and no node owns a slot. So no replica is promoted, and a node that comes back
counts as alive at once.

Each run starts a cluster, and watches it without failures for half a node timeout. Then up to five nodes (at most a sixth of all) are killed within a few seconds,
and are started again. The detection of each killed node is timed separately. Then a third of the machines, with a minority of the voters, are cut off from the rest.
The network is repaired half a node timeout after all nodes have noticed the cut. CPU is the time spent in `Cluster::step` on the machine that ran the program,
including the cache misses of a thousand nodes in one process. All other values do not depend on the machine.
";

const FOOT: &str = "
## How it grows

* **The time to detect a failure** is the node timeout plus the time to the next ping by the voters. Each voter pings every node at an interval of 4 ms times the
  number of nodes, but not less than 250 ms and not more than half the timeout. So a voter sends at most about 250 pings a second. The majority agrees within a round
  trip, and the voters tell all nodes at once.
* **The number of messages** without failures depends on the pings. A node that is not a voter pings only those nodes of which it has heard nothing for half the
  timeout, neither directly nor from other nodes. Up to a few hundred nodes, reports from other nodes save most of these pings, so their number grows more slowly
  than the cluster. At a thousand nodes the reports still save more than half. Without them, a node would send two pings and two pongs to each other node in each
  timeout, which is 800 messages a second. A longer node timeout reduces that number. The voters (at most seven) send and receive the most messages.
* **The size of a message** grows until the message carries reports on 30 nodes, and then stays constant. Redis puts a tenth of the node table into each ping, at 104
  bytes an entry and with a header of 2 kB. That is 12 kB a message at 1,000 nodes, because Redis spreads failure reports and membership in its pings. In holdfast,
  Raft spreads the membership, and only the voters' suspicions count. Voters add their suspicions to their messages, at most 100 in each message.
* **Leases** (the voters' permission for a master to answer reads) are missing from the table above, because no node owns a slot in those runs. The next table
  includes them. Each master with slots asks each voter four times during one lease (`cluster-lease-time`, 0.9 s), or twice in clusters of 200 nodes or more. The
  request and its answer report only on suspected nodes, and take about 190 bytes each. With 500 masters a voter answers 1,100 requests a second, which is 0.2 MB in
  each direction. A master sends two requests a second to each of seven voters.
* **While many nodes are silent**, each of them is pinged again every second, up to a total of a hundred pings a second. These pings carry reports on only three
  nodes. Only the voters broadcast FAIL.
* **CPU** grows linearly for each node, because every node keeps a table of all nodes. Over the whole cluster it grows with the square of
  the number of nodes.
";

const CHANGES_TITLE: &str = "\n## Changes of the registry\n";

const CHANGES_HEAD: &str = "
The *registry* is the state that all nodes agree on, and the *metadata group* is the Raft group that changes it. In a cluster of up to MEMBERS nodes, all nodes are
members of that group. In a larger cluster the group has MEMBERS members (voters and non-voting learners), which send the registry to all other nodes. Each of the other
nodes keeps a request open at one member, and gets each change as soon as it is made (`replication/raft/src/registry_sync/schedule.rs` and
`registry_sync/source.rs`).

For these measurements, the program runs the whole metadata group of every node (`replication/raft`): Raft, its log, registry sync, and the bus's encrypted
connections. Network, disks and clocks are simulated. The nodes begin with what a stopped cluster has on its disks, and elect a leader. In these clusters the masters
own all slots. The program counts all bytes that the nodes send over these connections, including the handshakes of new connections, but not TCP/IP's headers. The
simulated disks take no time. On a real machine, each change also waits until the leader and a majority of the voters have synced it. Times and counts differ a
little from run to run.

In the table below, the two rows that begin with *nothing changes* show the number of messages and their bytes. Each cell in the later rows shows four values: the
time until every node has the result, the number of messages, their bytes, and the bytes that the Raft leader sends. These rows do not include gossip. For
comparison, the last two rows show the cost if all nodes were members of the Raft group.
";

/// Placeholder text for a table that has not been measured.
pub const NOT_MEASURED: &str = "Not measured yet: run the command above.\n";

const CHANGES_FOOT: &str = "
* **A change of the registry** costs each node outside the Raft group two messages: the answer to its open request, and its next request. The leader sends the change
  to the other members of the group. It also sends the change to the outside nodes that were already fetching the registry from it when it was elected. A node that
  is not the leader opens a connection to the leader for each change that it proposes, and the handshake takes two round trips.
* **A failover** takes at least two changes: one begins an election, and the other promotes a replica. Before the second one, the old master's lease must have run
  out (`cluster-lease-time`).
* **A new node** gets the whole registry from one member. If all nodes were in the group, each of them would also get an entry of Raft's log that names
  all nodes.
* **While nothing changes**, a node outside the group repeats its request after each fifth of the node timeout (0.2 to 2.5 s).
";

const ZONES_TITLE: &str = "\n## The loss and return of a zone\n";

const ZONES_HEAD: &str = "
Each node has a gossip connection to every other node, and each connection begins with a TLS handshake. When one of three zones of a cluster of 300 nodes returns,
that makes 49,900 handshakes. This part shows whether they disturb the masters in the other two zones.

The cluster core and the metadata group are the real ones, as in the previous part, with the default node timeout of 4 s. The gossip connections are a model
(`links.rs` of the program), which takes its limits and pauses from the real code. Ten nodes share a machine with two processors. A message costs 0.03 ms of processor
time. A handshake costs 1 ms at each end, or 5 ms on a machine that is busy with other work. These costs are assumptions. The model does not charge for the
connections of the metadata group, for clients, or for the log that returning replicas fetch.

All processes of one zone are killed, and are started again 6 s later. The measurement ends 40 s after that at the latest. A master counts as stopped while it has
no lease or reports that the cluster is down. With the default `cluster-require-full-coverage yes`, that includes the time until the lost masters are replaced.
";

const ZONES_FOOT: &str = "
*Pacing* (`replication/net/src/links/pacing.rs`) consists of the first three of these rules. The columns without pacing show their effect. The *essential*
connections are those to the voters, those to the members of the node's own shard, and those from a voter to the masters.

* **Established connections come first.** A node takes one step of one handshake at a time, and then processes the messages that have arrived.
* **A node dials with at most 32 handshakes in progress**, besides the essential ones. A handshake that takes longer than 2 s no longer counts.
* **The pause after a failed attempt grows** with the number of failing connections, from 0.2 s up to 2 s, plus a random part of up to the same length. For essential
  connections it stays at 0.2 s. The pause ends as soon as the other node connects, so a node that restarts does not wait for it.
* **A slow connection is not replaced early.** A new connection gets half a node timeout for its first answer. If many answers are overdue at once, a node that is
  not a voter waits for up to two node timeouts before it replaces a connection that is not essential.
";
