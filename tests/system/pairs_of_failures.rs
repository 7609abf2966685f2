//! Every pair of parts of the three-machine layout fails at once: processes, machines, and paths between
//! machines. docs/reference/guarantees.md says what happens; this walks its table on three network namespaces
//! (root only), and prints how long writes were unavailable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_harness::client::Client;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view::cluster_info;
use holdfast_harness::network::{MACHINES, Network};
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("pairs_of_failures").with_short_timers();
const NODES: usize = 6;
/// The default, so that the times are those that users see.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// A write that has no answer by then is sent again.
const ANSWER: Duration = Duration::from_secs(1);

/// A thing that fails. Node `n` runs on machine `n % MACHINES`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Failure {
    /// kill -9 of a node.
    Killed(usize),
    /// SIGSTOP of a node: connections stay open, and no answer comes.
    Silent(usize),
    /// SIGTERM to a node.
    Stopped(usize),
    /// A machine loses its power.
    Machine(usize),
    /// The path between the two machines other than this one is cut.
    PathBeside(usize),
}

use Failure::{Killed, Machine, PathBeside, Silent, Stopped};

impl Failure {
    fn takes(self, node: usize) -> bool {
        match self {
            Killed(taken) | Silent(taken) | Stopped(taken) => taken == node,
            Machine(machine) => node % MACHINES == machine,
            PathBeside(_) => false,
        }
    }

    fn separates(self, one: usize, other: usize) -> bool {
        let (one, other) = (one % MACHINES, other % MACHINES);
        matches!(self, PathBeside(third) if one != other && one != third && other != third)
    }

    fn kind(self) -> &'static str {
        match self {
            Killed(_) => "killed",
            Silent(_) => "silent",
            Stopped(_) => "stopped",
            Machine(_) => "machine",
            PathBeside(_) => "path",
        }
    }

    fn begin(self, cluster: &ClusterUnderTest, network: &Network) -> anyhow::Result<()> {
        match self {
            Killed(node) => cluster.nodes[node].signal(libc::SIGKILL),
            Silent(node) => cluster.pause(node),
            Stopped(node) => cluster.nodes[node].signal(libc::SIGTERM),
            Machine(machine) => {
                network.unplug(machine)?;
                let nodes = (0..NODES).filter(|node| self.takes(*node));
                nodes.for_each(|node| cluster.nodes[node].signal(libc::SIGKILL));
            }
            PathBeside(third) => {
                let (one, other) = ((third + 1) % MACHINES, (third + 2) % MACHINES);
                network.cut(one, other)?;
                network.cut(other, one)?;
            }
        }
        Ok(())
    }
}

fn all_pairs() -> Vec<[Failure; 2]> {
    let two_of = |count: usize, fail: fn(usize) -> Failure| {
        (0..count).flat_map(move |one| (one + 1..count).map(move |other| [fail(one), fail(other)]))
    };
    let mut pairs: Vec<_> =
        [Killed, Silent, Stopped].into_iter().flat_map(|way| two_of(NODES, way)).collect();
    for machine in 0..MACHINES {
        pairs.extend((0..NODES).map(|node| [Killed(node), PathBeside(machine)]));
        let elsewhere = (0..NODES).filter(|node| node % MACHINES != machine);
        pairs.extend(elsewhere.map(|node| [Killed(node), Machine(machine)]));
        pairs.push([Machine(machine), PathBeside(machine)]);
    }
    pairs.extend(two_of(MACHINES, Machine).chain(two_of(MACHINES, PathBeside)));
    pairs
}

/// The rule of the table: a shard goes on if one of its members and at least one voter each reach a majority
/// of the voters.
fn goes_on(pair: [Failure; 2], voters: &[usize], members: [usize; 2]) -> bool {
    let reaches = |one: usize, other: usize| {
        pair.iter()
            .all(|failure| !failure.takes(one) && !failure.takes(other) && !failure.separates(one, other))
    };
    let has_majority =
        |node: &usize| voters.iter().filter(|voter| reaches(*node, **voter)).count() * 2 > voters.len();
    voters.iter().any(has_majority) && members.iter().any(has_majority)
}

/// What a shard has lost, in the words of the table.
fn lost(pair: [Failure; 2], [master, replica]: [usize; 2]) -> &'static str {
    let is_taken = |node| pair.iter().any(|failure| failure.takes(node));
    match (is_taken(master), is_taken(replica)) {
        (true, true) => "both",
        (true, false) => "master",
        (false, true) => "replica",
        (false, false) if pair.iter().any(|failure| failure.separates(master, replica)) => "path",
        (false, false) => "nothing",
    }
}

/// Sends the write to each of these nodes in turn until one acknowledges it, and returns when that was.
fn write(nodes: &[SocketAddr], key: &str, deadline: Instant) -> Option<Instant> {
    let is_acknowledged = |address: &SocketAddr| {
        let Ok(mut client) = Client::connect_to(*address, ANSWER) else { return false };
        client.set_timeout(ANSWER);
        client.try_call(&["SET", key, "1"]).is_ok_and(|reply| reply.is_ok())
    };
    while Instant::now() < deadline {
        if nodes.iter().any(is_acknowledged) {
            return Some(Instant::now());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    None
}

/// Ends the failures, and gives each shard its first master back.
fn repair(cluster: &mut ClusterUnderTest, network: &Network, pair: [Failure; 2], shards: &[[usize; 2]]) {
    for node in (0..NODES).filter(|node| pair.iter().any(|failure| failure.takes(*node))) {
        if pair.contains(&Silent(node)) {
            cluster.resume(node);
        } else {
            cluster.nodes[node].wait();
        }
    }
    network.end_all_faults().expect("the network can be repaired");
    cluster.restart_all();
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
    for &[master, _] in shards {
        cluster.wait_until("a shard's first master to lead again", TIMEOUT, || {
            (!cluster.is_master(master)).then(|| cluster.ask(master, &["CLUSTER", "FAILOVER"]).to_string())
        });
        cluster.wait_until_promoted(master);
    }
    cluster.wait_until_whole();
    cluster.wait_replicas_caught_up();
}

/// The voters, once they are spread over the machines and have not changed for a while.
fn settled_voters(cluster: &ClusterUnderTest) -> Vec<usize> {
    let (mut voters, mut since) = (Vec::new(), Instant::now());
    cluster.wait_until("the voters to settle", TIMEOUT, || {
        let ids = cluster_info(cluster.nodes[0].address(), "cluster_metadata_voters").ok().flatten();
        let votes = |node: &usize| ids.as_ref().is_some_and(|ids| ids.contains(&cluster.id(*node)));
        let now: Vec<usize> = (0..NODES).filter(votes).collect();
        if now != voters {
            (voters, since) = (now, Instant::now());
        }
        (voters.len() < 5 || since.elapsed() < Duration::from_millis(1500)).then(|| format!("{voters:?}"))
    });
    voters
}

#[test]
#[ignore = "takes ten minutes: .ci/stress runs it"]
fn timed_whichever_two_things_fail_at_once_shards_go_on_as_the_table_says_and_no_write_is_lost() {
    let network = Network::create().unwrap_or_else(cannot_run);
    let timeout = NODE_TIMEOUT.as_millis().to_string();
    let options = [
        ["--cluster-node-timeout", &timeout],
        ["--cluster-require-full-coverage", "no"],
        ["--cluster-rebalance-masters", "no"],
        ["--enable-debug-command", "yes"],
    ];
    let mut cluster = ClusterUnderTest::formed_on(SUITE, "pairs", options.as_flattened(), &network);
    cluster.wait_replicas_caught_up();
    let shards: Vec<[usize; 2]> = cluster.shards(0).into_iter().map(Into::into).collect();
    assert!(shards.iter().all(|[master, replica]| master % MACHINES != replica % MACHINES), "{shards:?}");
    let tags: Vec<String> = shards.iter().map(|[master, _]| cluster.key_served_by(*master, "pair")).collect();
    let mut acknowledged: Vec<(usize, String)> = Vec::new();
    let mut times: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    for pair in all_pairs() {
        let voters = settled_voters(&cluster);
        for (&[master, _], tag) in shards.iter().zip(&tags) {
            let key = format!("{tag} before {pair:?}");
            write(&[cluster.nodes[master].address()], &key, Instant::now() + TIMEOUT).expect("it serves");
            acknowledged.push((master, key));
        }
        let began = Instant::now();
        pair.iter().try_for_each(|failure| failure.begin(&cluster, &network)).expect("they fail");
        let written: Vec<(String, Option<Instant>)> = std::thread::scope(|scope| {
            let try_shard = |(members, tag): (&[usize; 2], &String)| {
                let left = members.iter().filter(|node| pair.iter().all(|failure| !failure.takes(**node)));
                let left: Vec<SocketAddr> = left.map(|node| cluster.nodes[*node].address()).collect();
                let timeout = if goes_on(pair, &voters, *members) { TIMEOUT / 4 } else { NODE_TIMEOUT };
                let key = format!("{tag} after {pair:?}");
                scope.spawn(move || (key.clone(), write(&left, &key, began + timeout)))
            };
            let threads: Vec<_> = shards.iter().zip(&tags).map(try_shard).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        print!("{pair:?}, voters {voters:?}:");
        for (&members, (key, at)) in shards.iter().zip(written) {
            let (away, is_promised) = (at.map(|at| at - began), goes_on(pair, &voters, members));
            print!(" {members:?} lost {}: {away:.1?};", lost(pair, members));
            assert!(at.is_some() || !is_promised, "{members:?} takes no write\n{}", cluster.logs());
            acknowledged.extend(at.map(|_| (members[0], key)));
            let row = format!("{} and {}, lost {}", pair[0].kind(), pair[1].kind(), lost(pair, members));
            times.entry(row).or_default().extend(away.filter(|_| is_promised));
        }
        println!();
        repair(&mut cluster, &network, pair, &shards);
        for (master, key) in &acknowledged {
            assert_eq!(cluster.ask(*master, &["EXISTS", key]).integer(), 1, "{key} is lost after {pair:?}");
        }
    }
    cluster.assert_equal_digests();
    for (row, times) in times.iter_mut().filter(|(_, times)| !times.is_empty()) {
        times.sort_unstable();
        let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
        println!("{row}: {} times, median {median:.1?}, longest {longest:.1?}", times.len());
    }
}
