//! `holdfast status`: tells the operator whether the data is safe now, and how close the cluster is to its
//! limits, such as memory and disk space. All nodes are asked at once, so that a node that hangs delays the
//! result by at most a second.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_ids::Cause;
use holdfast_protocol::node_line::Fields;
use holdfast_server::health::node_state::{NodeState, Takeover};
use holdfast_server::health::report::{Node, NodeStats, POWER_CUT_PRICE, Safety};
use holdfast_server::health::state::{Answer, ClusterState, NoAnswer};
use holdfast_server::health::{memory_limit, safety, standby, summary};

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::client::probe::is_stopped;
use crate::print::{Colour, Painter, human_bytes, print_line, table};
use crate::wait::wait_until;

/// At most this many problems are shown; `--json` has all.
const PROBLEMS_SHOWN: usize = 10;
/// The index of the table's column `slots`.
const SLOTS_COLUMN: usize = 2;
/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to answer at the second attempt. A node gets a second attempt unless the other
/// nodes suspect that it has failed, because its link may merely be congested.
const SECOND_ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// For how long replicas that are reconnecting are asked again, before they count as a problem.
const SETTLING_MAX: Duration = Duration::from_millis(1500);

/// Arguments of `holdfast status`.
#[derive(Args)]
pub struct StatusArguments {
    /// Show also IDs, epochs, log positions, voters, and what writes wait for
    #[arg(long, short)]
    wide: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Show the state again every SECONDS (2 by default), until Ctrl-C
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2")]
    watch: Option<u64>,
    #[command(flatten)]
    node: NamedNode,
}

/// Prints whether anything needs attention, how close the cluster is to its limits, and a row for each node.
/// The exit code is 1 when something needs attention.
///
/// # Errors
/// When no node answers at the address.
pub fn status(arguments: &StatusArguments) -> Result<ExitCode> {
    let Some(seconds) = arguments.watch else { return show(arguments) };
    loop {
        if std::io::stdout().is_terminal() && !arguments.json {
            // Moves the cursor to the top left corner and clears the screen.
            print!("\x1b[H\x1b[2J");
        }
        // An error does not end the watch: the node that is asked may be restarting.
        if let Err(error) = show(arguments) {
            print_line(format!("{error:#}"));
        }
        std::thread::sleep(Duration::from_secs(seconds.max(1)));
    }
}

/// Asks the node at this address for the cluster's nodes, then asks all of them at once.
///
/// # Errors
/// When that node does not answer.
pub(crate) fn ask(host: &str, port: u16, login: &Login) -> Result<ClusterState> {
    let entry = NodeClient::connect_within(ANSWER_TIMEOUT, host, port, login).map_err(|error| {
        if matches!(Failure::of(&error), Failure::NotListening | Failure::ConnectionLost) {
            Failure::of(&error).clone().saying(format!(
                "{error}.\nYou can also ask another node, with --node HOST:PORT. Without a master, only the \
                 members' own ports answer"
            ))
        } else {
            error
        }
    });
    let mut entry = entry?.at_own_port(login)?;
    // This request also makes the command fail early for a user without permissions. Otherwise all nodes
    // would appear dead to that user.
    if !entry.is_in_cluster_mode()? {
        return Ok(ClusterState::for_lone_node(host, port, entry.fields(&["INFO", "everything"])?));
    }
    let info = entry.fields(&["CLUSTER", "INFO"])?;
    let is_copy = info.get("cluster_down_reason").is_some_and(|reason| reason == Cause::CopyOfNode.name());
    ensure!(
        !is_copy,
        "{host}:{port} runs on a copy of a node's directory, and serves nothing: ask another node"
    );
    let lines = entry.cluster_nodes()?;
    let distance = entry.distance_to_tls(&lines)?;
    let ask = |line: &NodeLine| {
        ask_node(&NodeLine { port: line.port.wrapping_add(distance), ..line.clone() }, login)
    };
    let answers: Vec<Answer> = std::thread::scope(|scope| {
        let asked: Vec<_> = lines.iter().map(|line| scope.spawn(|| ask(line))).collect();
        let answers = asked.into_iter().map(|asked| asked.join());
        answers.map(|answer| answer.unwrap_or(Err(NoAnswer::Silent))).collect()
    });
    for (NodeLine { host, port, .. }, answer) in lines.iter().zip(&answers) {
        let is_silent = distance != 0 && matches!(answer, Err(NoAnswer::Silent | NoAnswer::NotListening));
        ensure!(
            !is_silent || !is_stopped(host, port.wrapping_add(distance)) || is_stopped(host, *port),
            "{host}:{port} is running, but does not listen on the expected tls-port yet: connect without TLS until all members have a tls-port"
        );
    }
    Ok(ClusterState::of(&info, lines, answers))
}

fn ask_node(line: &NodeLine, login: &Login) -> Answer {
    match ask_node_within(ANSWER_TIMEOUT, line, login) {
        Err(NoAnswer::Silent) if !line.has("fail") && !line.has("fail?") => {
            ask_node_within(SECOND_ANSWER_TIMEOUT, line, login)
        }
        answer => answer,
    }
}

fn ask_node_within(timeout: Duration, line: &NodeLine, login: &Login) -> Answer {
    fields_of(timeout, line, login).unwrap_or_else(|error| {
        Err(match Failure::of(&error) {
            Failure::NotListening => NoAnswer::NotListening,
            failure if failure.is_refused_login() => NoAnswer::OtherPassword,
            _ => NoAnswer::Silent,
        })
    })
}

fn fields_of(timeout: Duration, line: &NodeLine, login: &Login) -> Result<Answer> {
    let deadline = Instant::now() + timeout;
    let mut client = NodeClient::connect_within(timeout, &line.host, line.port, login)?;
    // Check the id: a node that has lost its disk starts as a new node at its old address.
    if client.call::<String>(&["CLUSTER", "MYID"])? != line.id {
        return Ok(Err(NoAnswer::AnotherNode));
    }
    let mut all = Fields::new();
    for args in [["INFO", "everything"], ["CLUSTER", "INFO"]] {
        let left = deadline.saturating_duration_since(Instant::now());
        client.set_answer_timeout(left.max(Duration::from_millis(1)))?;
        all.extend(client.fields(&args)?);
    }
    Ok(Ok(all))
}

/// Whether all problems of the nodes may be caused by the reconnecting that follows a planned failover, or by
/// the build of small indexes that follows a start.
fn is_settling(cluster: &ClusterState) -> bool {
    let is_building = stats(&cluster.nodes).any(|(_, stats)| stats.safety.is_restoring_indexes);
    (is_building || cluster.nodes.iter().any(|node| node.state.may_be_reconnecting()))
        && cluster.nodes.iter().all(|node| node.stats.is_some())
}

fn show(arguments: &StatusArguments) -> Result<ExitCode> {
    let NamedNode { host, port, login, .. } = &arguments.node;
    let mut cluster = ClusterState::default();
    wait_until(SETTLING_MAX, SETTLING_MAX / 15, || {
        cluster = ask(host, *port, login)?;
        // In a healthy cluster, the epoch may have risen between the answers of two nodes.
        Ok(!(is_settling(&cluster) || cluster.is_well && cluster.is_view_outdated))
    })?;
    if arguments.json {
        print_line(serde_json::to_string(&cluster)?);
    } else {
        print_line(text(&cluster, Painter::for_stdout(), arguments.wide).trim_end());
    }
    Ok(if cluster.is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn text(cluster: &ClusterState, painter: Painter, wide: bool) -> String {
    let (word, headline) = summary::headline(cluster);
    let colour = if cluster.is_well { Colour::Green } else { Colour::Red };
    let mut text = format!("{} {headline}\n", painter.paint(&format!("{word:8}"), colour));
    for problem in cluster.problems.iter().take(PROBLEMS_SHOWN) {
        let node = problem.node.as_ref().map(|node| format!("{node}: ")).unwrap_or_default();
        text += &format!("\n{node}{}\n", painter.paint(&problem.what, Colour::Red));
        text.extend(problem.remedy.iter().map(|step| format!("    {step}\n")));
    }
    match cluster.problems.len().saturating_sub(PROBLEMS_SHOWN) {
        0 if cluster.problems.is_empty() => {}
        0 => text += "\n",
        more => text += &format!("\n… and {more} more problems; holdfast status --json shows all\n\n"),
    }
    text.extend(summary::addresses(cluster).iter().map(|(kind, all)| format!("{kind:8} {all}\n")));
    text += &format!("copies   {}\n", summary::copies(cluster));
    text.extend(summary::zones(cluster).map(|zones| format!("zones    {zones}\n")));
    for node in &cluster.nodes {
        if let Some(wait) = &node.present_wait {
            text += &format!("{} {}: {wait}\n", painter.paint("warning ", Colour::Yellow), node.address);
        }
        if wide && let Some(waits) = &node.past_waits {
            text += &format!("waited   {}: {waits}\n", node.address);
        }
    }
    text.extend(memory(&cluster.nodes).map(|memory| format!("memory   {memory}\n")));
    text.extend(data(&cluster.nodes).map(|data| format!("data     {data}\n")));
    for check in [memory_limit_warning, fixed_data_warning] {
        text.extend(
            warning(&cluster.nodes, check)
                .map(|it| format!("{} {it}\n", painter.paint("warning ", Colour::Yellow))),
        );
    }
    text.extend(disk(&cluster.nodes).map(|disk| format!("disk     {disk}\n")));
    text.extend(summary::archive(&cluster.nodes).map(|archive| format!("archive  {archive}\n")));
    text.extend(standby::summary(&cluster.nodes).map(|standby| format!("standby  {standby}\n")));
    for (node, stats) in stats(&cluster.nodes).filter(|(_, stats)| !stats.quarantine.is_empty()) {
        text += &format!(
            "kept     {}  quarantined in {}: these files may hold deleted values. holdfast restore \
             --quarantine restores keys from them\n",
            node.address, stats.quarantine
        );
    }
    if let Some((_, stats)) = stats(&cluster.nodes).find(|(_, stats)| !stats.safety.stored.is_empty()) {
        text += &format!(
            "stored   {}: these stored settings override the configuration files; see holdfast config show\n",
            stats.safety.stored.join(" ")
        );
    }
    let with = |has: fn(&Safety) -> bool| {
        let all =
            Vec::from_iter(stats(&cluster.nodes).filter(|it| has(&it.1.safety)).map(|it| &*it.0.address));
        (!all.is_empty()).then(|| all.join(" "))
    };
    if let Some(nodes) = with(|it| it.has_previous_password) {
        text += &format!("password being changed; requirepass-previous is still set at {nodes}\n");
    } else if let Some(nodes) = with(|it| it.has_retired_password) {
        text += &format!(
            "{} a retired password is in the files of {nodes}\n",
            painter.paint("warning ", Colour::Yellow)
        );
    }
    let mut patterns = Vec::new();
    for pattern in stats(&cluster.nodes).flat_map(|(_, stats)| stats.at_least_once_advice.split_whitespace())
    {
        patterns.extend((!patterns.contains(&pattern)).then_some(pattern));
    }
    if !patterns.is_empty() {
        text += "jobs     a crash can lose a job on its way to a worker. If jobs may run twice, configure:\n";
        text += &format!("         at-least-once-keys {}\n", patterns.join(" "));
    }
    for (node, stats) in stats(&cluster.nodes).filter(|(_, stats)| !stats.safety.is_restoring_indexes) {
        if let Some(percent) = stats.safety.index_built_percent {
            text += &format!(
                "search   {} is building an index ({percent} %); searches in that index wait\n",
                node.address
            );
        }
    }
    text += &versions(cluster, wide);
    let certificates = stats(&cluster.nodes).filter_map(|(_, stats)| stats.certificate_ends_at);
    text.extend(
        certificates
            .min()
            .map(|end| format!("tls      certificates are valid until {}\n", safety::date(end))),
    );
    if !cluster.voter_zones.is_empty() {
        text += &format!(
            "voters   {} on {} {}, led by {}{}\n",
            cluster.voters.len(),
            cluster.voter_zones,
            if cluster.voter_zones == "1" { "machine" } else { "machines" },
            cluster.metadata_leader.as_deref().unwrap_or("no node"),
            if wide {
                format!("; epoch {}: {}", cluster.epoch, cluster.voters.join(" "))
            } else {
                String::new()
            },
        );
    }
    let with_old_secret = stats(&cluster.nodes).map(|(_, stats)| stats.nodes_with_old_secret).max();
    if let Some(count) = with_old_secret.filter(|count| *count > 0) {
        text += &format!("secret   being changed; nodes that may have only the old secret: {count}\n");
    }
    text += "\n";
    let mut head = vec!["address", "role", "slots", "keys", "behind", "state"];
    if wide {
        head.extend(["node", "epoch", "written lsn", "durable lsn", "log", "writes"]);
    }
    let mut rows: Vec<_> = cluster.nodes.iter().map(|node| row(node, wide)).collect();
    if cluster.replica_set.is_some() {
        // Hide the slots column, because slots mean nothing to the users of a replica set.
        head.remove(SLOTS_COLUMN);
        rows.iter_mut().for_each(|row| drop(row.remove(SLOTS_COLUMN)));
    }
    text += &table(painter, &head, &rows);
    text + &ways_out(cluster)
}

/// For each shard that waits for a master which may never come back: the command that lets another node
/// become master.
fn ways_out(cluster: &ClusterState) -> String {
    let may_succeed = |node: &Node| {
        node.is_well
            || matches!(node.state, NodeState::MasterGone(Takeover::Expected | Takeover::AwaitsLeader))
    };
    let has_successor =
        |node: &Node| cluster.nodes.iter().any(|other| other.master == node.master && may_succeed(other));
    // Suggest `accept-loss` only for the member with the longest log, because the cluster refuses it for the
    // others.
    let is_behind = |node: &Node| {
        cluster.nodes.iter().any(|other| other.master == node.master && other.written_lsn > node.written_lsn)
    };
    let waits = |node: &&Node| {
        node.state == NodeState::MasterGone(Takeover::OutOfSync) && !has_successor(node) && !is_behind(node)
    };
    let line = |node: &Node| {
        let address = &node.address;
        let was_in_sync = |other: &Node| other.master == node.master && other.after_power_cut.is_some();
        let choice = if cluster.nodes.iter().any(was_in_sync) {
            format!("may lack its shard's newest writes: start its master, or {POWER_CUT_PRICE}")
        } else {
            "lacks its shard's newest writes: start its master. If the master's data are permanently lost, run"
                .to_owned()
        };
        format!("{address} {choice}:\n  holdfast cluster accept-loss {address}\n")
    };
    // The replicas of a shard are adjacent in the list. If several of them have equal logs, name only one.
    let mut waiting: Vec<&Node> = cluster.nodes.iter().filter(waits).collect();
    waiting.dedup_by(|a, b| a.master == b.master);
    waiting.into_iter().map(line).collect()
}

fn stats(nodes: &[Node]) -> impl Iterator<Item = (&Node, &NodeStats)> {
    nodes.iter().filter_map(|node| Some((node, node.stats.as_ref()?)))
}

/// Lists each member's version if the versions differ, if an upgrade is not finished, or if `wide` is set.
fn versions(cluster: &ClusterState, wide: bool) -> String {
    // An empty node keeps the lowest format level until it has joined a cluster.
    let nodes = &cluster.nodes;
    let is_formed = cluster.slots_assigned > 0 || cluster.nodes.len() > 1;
    let (mut programs, mut is_unfinished) = (BTreeMap::<_, Vec<&str>>::new(), false);
    for (node, NodeStats { safety: own, .. }) in stats(nodes) {
        programs.entry((own.newest_format_level, &own.version)).or_default().push(&node.address);
        is_unfinished |= is_formed && own.format_level < own.newest_format_level;
    }
    let mut text = String::new();
    for ((level, version), members) in programs.iter().filter(|_| wide || is_unfinished || programs.len() > 1)
    {
        let members = if members.len() == nodes.len() { "all".to_owned() } else { members.join(" ") };
        text += &format!("version  {version}, up to format level {level}: {members}\n");
    }
    if is_unfinished {
        text += "upgrade  not finished, so each node can still be downgraded. When all nodes run the new version, run holdfast upgrade finish\n";
        for (node, _) in
            stats(nodes).filter(|(_, it)| it.safety.directory_format_level > it.safety.format_level)
        {
            text += &format!(
                "         EXCEPT {}: its directory has already used newer formats, so it would have to start empty\n",
                node.address
            );
        }
    }
    text
}

/// The node whose memory is fullest.
fn memory(nodes: &[Node]) -> Option<String> {
    let (node, stats) = stats(nodes).max_by_key(|(_, stats)| (stats.memory_percent(), stats.used_memory))?;
    Some(match stats.memory_percent() {
        Some(percent) => format!("up to {percent} % of maxmemory used ({})", node.address),
        None => {
            format!("up to {} used ({}); there is no maxmemory", human_bytes(stats.used_memory), node.address)
        }
    })
}

/// The node that is closest to its `maxdata`, if any node has one.
fn data(nodes: &[Node]) -> Option<String> {
    let (node, NodeStats { data, .. }) =
        stats(nodes).max_by_key(|(_, stats)| (stats.data.percent(), stats.data.used_bytes()))?;
    Some(format!(
        "up to {} % of maxdata used ({})\n         {} in memory, {} on disk",
        data.percent()?,
        node.address,
        human_bytes(data.fixed_bytes + data.movable_bytes),
        human_bytes(data.cold_bytes)
    ))
}

fn memory_limit_warning(stats: &NodeStats) -> Option<String> {
    memory_limit::warning(stats.memory_limit, stats.maxmemory)
}

/// An operator who has set `maxdata` may not expect that the node can still run out of memory.
fn fixed_data_warning(stats: &NodeStats) -> Option<String> {
    (stats.data.maxdata > 0 && stats.maxmemory > 0 && stats.data.fixed_bytes > stats.maxmemory / 2).then(|| {
        format!(
            "{} of data that cannot be moved to disk, which is more than half of maxmemory. Keys, indexes, small values, and large hashes, sets and sorted sets stay in memory: if they keep growing, raise maxmemory",
            human_bytes(stats.data.fixed_bytes)
        )
    })
}

/// A warning about the first node for which `check` finds something. This does not count as a problem yet.
fn warning(nodes: &[Node], check: fn(&NodeStats) -> Option<String>) -> Option<String> {
    let mut all = stats(nodes)
        .filter(|(node, _)| !node.is_witness)
        .filter_map(|(node, stats)| Some(format!("{} has {}", node.address, check(stats)?)));
    let first = all.next()?;
    Some(match all.count() {
        0 => first,
        more => format!("{first}. Likewise {more} more"),
    })
}

/// The node whose disk has the least room.
fn disk(nodes: &[Node]) -> Option<String> {
    let room = |(node, stats): (&Node, &NodeStats)| {
        let free = stats.disk_free_bytes?;
        let needed = stats.checkpoint_needs_bytes?;
        Some((i128::from(free) - i128::from(needed), free, needed, node.address.clone()))
    };
    let (_, free, needed, address) = stats(nodes).filter_map(room).min()?;
    Some(format!("{} free ({address}); a checkpoint may need {}", human_bytes(free), human_bytes(needed)))
}

fn row(node: &Node, wide: bool) -> Vec<(String, Colour)> {
    let plain = |text: String| (text, Colour::Plain);
    let number = |value: Option<u64>| plain(value.map_or("-".to_owned(), |value| value.to_string()));
    let mut row = vec![
        plain(node.address.clone()),
        plain(node.role.to_owned()),
        plain(match (node.slots.is_empty(), node.is_drained && node.master.is_none()) {
            (true, false) => "-".to_owned(),
            (true, true) => "drained".to_owned(),
            (false, false) => node.slots.join(" "),
            (false, true) => format!("draining: {}", node.slots.join(" ")),
        }),
        number(node.keys),
        match node.behind_bytes {
            None => plain("-".to_owned()),
            Some(0) => ("0".to_owned(), Colour::Green),
            Some(bytes) => (human_bytes(bytes), Colour::Yellow),
        },
        (node.state.to_string(), if node.is_well { Colour::Green } else { Colour::Red }),
    ];
    if wide {
        let waits_for = node.writes_wait_for.as_deref().map(|waits_for| waits_for.replace(',', " + "));
        row.extend([
            plain(node.id.chars().take(8).collect()),
            plain(node.epoch.clone()),
            number(node.written_lsn),
            number(node.durable_lsn),
            plain(node.log_bytes.map(human_bytes).unwrap_or_default()),
            plain(waits_for.map_or("-".to_owned(), |waits_for| format!("writes wait for {waits_for}"))),
        ]);
    }
    row
}

#[cfg(test)]
mod tests {
    use holdfast_server::health::report::{AfterPowerCut, Problem, Shard};

    use super::*;

    fn node(number: usize) -> Node {
        let is_master = number < 3;
        Node {
            address: format!("192.168.100.{}:7000", 100 + number),
            role: if is_master { "master" } else { "replica" },
            slots: if is_master { vec!["10923-16383".into()] } else { Vec::new() },
            keys: Some(12_345_678),
            behind_bytes: (!is_master).then_some(0),
            state: if is_master { NodeState::Ok } else { NodeState::InSync },
            is_well: true,
            stats: Some(NodeStats {
                used_memory: 3 << 30,
                maxmemory: 8 << 30,
                disk_free_bytes: Some((100 - number as u64) << 30),
                checkpoint_needs_bytes: Some(3 << 30),
                ..NodeStats::default()
            }),
            ..Node::default()
        }
    }

    fn cluster() -> ClusterState {
        let machines = ["a", "b"].map(str::to_owned).into();
        ClusterState {
            is_well: true,
            shards: vec![
                Shard { slots: vec!["0-16383".into()], copies: 2, machines, leading_machines: 2 };
                3
            ],
            machines_that_may_fail: 1,
            masters: 3,
            slots_assigned: 16_384,
            epoch: "12".into(),
            metadata_leader: Some("192.168.100.100:7000".into()),
            voters: vec!["192.168.100.100:7000".into(); 3],
            voter_zones: "3".into(),
            nodes: (0..6).map(node).collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn the_screen_answers_both_questions_in_eighty_columns() {
        let text = text(&cluster(), Painter::plain(), false);
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        let first: Vec<&str> = text.lines().take(6).collect();
        let wanted = [
            "OK       all slots are served, nothing needs attention",
            "copies   2 of each shard, on 2 machines; any 1 machine may fail",
            "memory   up to 37 % of maxmemory used (192.168.100.105:7000)",
            "disk     95.0 GiB free (192.168.100.105:7000); a checkpoint may need 3.0 GiB",
            "voters   3 on 3 machines, led by 192.168.100.100:7000",
            "",
        ];
        assert_eq!(first, wanted);
    }

    #[test]
    fn a_memory_limit_that_is_too_low_is_a_warning_below_ok() {
        let mut cluster = cluster();
        cluster.nodes[4..]
            .iter_mut()
            .flat_map(|node| &mut node.stats)
            .for_each(|it| it.memory_limit = 8 << 30);
        let shown = text(&cluster, Painter::plain(), false);
        let warning = "\nwarning  192.168.100.104:7000 has maxmemory 8.0 GiB and a memory limit of 8.0 GiB";
        assert!(
            shown.starts_with("OK") && shown.contains(warning) && shown.contains("Likewise 1 more"),
            "{shown}"
        );
    }

    #[test]
    fn with_maxdata_memory_and_disk_are_shown_and_much_fixed_data_is_a_warning() {
        let shown = |maxdata: u64, fixed_bytes: u64| {
            let mut cluster = cluster();
            let data = &mut cluster.nodes[1].stats.as_mut().unwrap().data;
            (data.maxdata, data.fixed_bytes, data.cold_bytes) = (maxdata, fixed_bytes, 16 << 30);
            text(&cluster, Painter::plain(), false)
        };
        let lines = "\ndata     up to 50 % of maxdata used (192.168.100.101:7000)\n         \
                     4.0 GiB in memory, 16.0 GiB on disk\ndisk ";
        assert!(shown(40 << 30, 4 << 30).contains(lines));
        let warning = "\nwarning  192.168.100.101:7000 has 5.0 GiB of data that cannot be moved to disk";
        assert!(shown(40 << 30, 5 << 30).contains(warning));
        assert!(!shown(0, 5 << 30).contains("data"));
    }

    #[test]
    fn problems_come_first_each_with_what_to_do() {
        let problem = Problem {
            node: Some("a:1".into()),
            what: "memory is full".into(),
            remedy: vec!["delete keys".into()],
        };
        let troubled = ClusterState { is_well: false, problems: vec![problem; 12], ..cluster() };
        let shown = text(&troubled, Painter::plain(), false);
        let begin = "PROBLEM  12 things need attention; all slots are served\n\na:1: memory is full\n    delete keys\n";
        assert!(shown.starts_with(begin) && shown.contains("… and 2 more"), "{shown}");
        let down = ClusterState { down_reason: Some("no_majority".into()), ..troubled };
        assert!(text(&down, Painter::plain(), false).starts_with("DOWN     no_majority\n"));
    }

    #[test]
    fn a_shard_whose_newest_writes_may_be_lost_is_shown_with_the_way_out() {
        let replica = |takeover| Node {
            address: "10.0.0.1:7000".into(),
            master: Some("aa".into()),
            state: NodeState::MasterGone(takeover),
            ..Node::default()
        };
        let shown = |nodes| text(&ClusterState { nodes, ..ClusterState::default() }, Painter::plain(), false);
        let command = "holdfast cluster accept-loss 10.0.0.1:7000\n";
        assert!(shown(vec![replica(Takeover::OutOfSync)]).ends_with(command));
        let cut = || Node { after_power_cut: Some(AfterPowerCut::Unsynced), ..replica(Takeover::OutOfSync) };
        assert_eq!(shown(vec![cut(), cut()]).matches(POWER_CUT_PRICE).count(), 1);
        let with_successor = vec![replica(Takeover::OutOfSync), replica(Takeover::Expected)];
        assert!(!shown(with_successor).contains(command));
        let fuller = Node { address: "other".into(), written_lsn: Some(1), ..replica(Takeover::OutOfSync) };
        assert!(!shown(vec![replica(Takeover::OutOfSync), fuller]).contains(command));
    }
}
