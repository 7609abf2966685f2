//! Carries a command with several steps through failovers. Such a command keeps no state of its own: each
//! attempt reads the cluster's state, and takes the steps that are still missing. So an attempt that follows
//! a failover does the same as an operator who runs the command again.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_ids::{Cause, frozen_texts};

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::client::retry::passes;

/// How long a command retries without making progress.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before the next attempt. It also gives the news of a failover time to reach the node that is asked.
const PAUSE: Duration = Duration::from_millis(500);
/// How many migrations may fail in a row. The limit is low because each attempt may copy many keys, and the
/// cause may be permanent, such as a target without enough memory.
const FAILED_MIGRATIONS_MAX: u32 = 3;

/// A reason why an attempt has failed although the next attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Setback {
    /// The cluster has changed since the attempt began, or is about to.
    #[error("{0}")]
    Changing(String),
    /// A migration has failed, and has left its slots at the source.
    #[error("{0}")]
    FailedMigration(String),
}

/// Somebody has cancelled a migration, so the command must not begin it again.
#[derive(Debug, thiserror::Error)]
#[error("the migration was cancelled")]
pub(super) struct Cancelled;

/// Whether an error is of the kind that a failover causes.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    let failure = Failure::of(error);
    passes(failure)
        || failure.is_err_with(frozen_texts::ELECTION_UNDER_WAY)
        || matches!(error.downcast_ref(), Some(Setback::Changing(_)))
}

/// One run of a command.
pub(super) struct Task<'o> {
    /// The node to ask. It is the node that the operator has named, until that node fails or leaves.
    pub cluster: NamedNode,
    pub out: &'o mut dyn Write,
    /// The ids of the members that the command drains or removes.
    pub leaving: BTreeSet<String>,
    /// The members, as they were before the present attempt.
    members: Vec<NodeLine>,
    failing_since: Option<Instant>,
    failed_migrations: u32,
}

impl<'o> Task<'o> {
    /// Fails at once if the named node does not answer, because its address may simply be wrong.
    pub fn begin(cluster: &NamedNode, out: &'o mut dyn Write) -> Result<Self> {
        let members = cluster.connect()?.cluster_nodes()?;
        let leaving = BTreeSet::new();
        Ok(Self {
            cluster: cluster.clone(),
            out,
            leaving,
            members,
            failing_since: None,
            failed_migrations: 0,
        })
    }

    /// The members, as the node that is asked knows them now.
    pub fn lines(&self) -> Result<Vec<NodeLine>> {
        self.cluster.connect()?.cluster_nodes()
    }

    /// Restarts the limits on retries. A command that moves slots for hours may meet many failovers.
    pub fn note_progress(&mut self) {
        self.failing_since = None;
        self.failed_migrations = 0;
    }

    /// Repeats `attempt` until it succeeds, or fails for a reason that is not a failover. Each call has its
    /// own limits on retries.
    pub fn run<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        self.note_progress();
        let mut shown = String::new();
        loop {
            let error = match attempt(self) {
                Err(error) => error,
                done => return done,
            };
            if !self.may_retry(&error) {
                return Err(error);
            }
            if self.failing_since.get_or_insert_with(Instant::now).elapsed() > FAILOVER_TIMEOUT {
                return Err(error.context(format!(
                    "stopping after {} s without progress. When holdfast status says OK, run this command \
                     again, and it continues. The last error was",
                    FAILOVER_TIMEOUT.as_secs()
                )));
            }
            let text = format!("{error:#}");
            if text != shown {
                writeln!(self.out, "retrying: {text}")?;
                shown = text;
            }
        }
    }

    fn may_retry(&mut self, error: &anyhow::Error) -> bool {
        let is_failed_migration = matches!(error.downcast_ref(), Some(Setback::FailedMigration(_)));
        if is_transient(error) || is_failed_migration || Failure::of(error).has_code(&["ERR"]) {
            std::thread::sleep(PAUSE);
        }
        let was_replica = |line: &NodeLine, before: &[NodeLine]| {
            before.iter().any(|old| old.id == line.id && old.master.is_some())
        };
        let before = self.members.clone();
        self.choose_node();
        // A node that has just lost or won the role of master rejects commands with many different errors.
        if self.members.iter().any(|line| line.master.is_none() && was_replica(line, &before)) {
            return !error.is::<Cancelled>();
        }
        self.failed_migrations += u32::from(is_failed_migration);
        is_transient(error) || is_failed_migration && self.failed_migrations < FAILED_MIGRATIONS_MAX
    }

    /// Chooses a member that stays and is in touch with the voters, preferably the one that was asked before.
    /// Returns whether there is such a member.
    pub fn choose_node(&mut self) -> bool {
        let mut staying = Vec::from_iter(self.members.iter().filter(|line| !self.leaving.contains(&line.id)));
        staying.sort_by_key(|line| (!line.has("myself"), line.has("fail") || line.has("fail?")));
        let ask = |line: &&NodeLine| -> Result<(NamedNode, Vec<NodeLine>)> {
            let mut node = self.cluster.clone();
            if !line.has("myself") {
                (node.host, node.port) = (line.host.clone(), line.port);
            }
            let mut client = node.connect()?;
            let reason = client.fields(&["CLUSTER", "INFO"])?.remove("cluster_down_reason");
            ensure!(reason.is_none_or(|reason| reason != Cause::Minority.name()));
            // An empty node may have taken the member's address, or the member may have been removed.
            let lines = client.cluster_nodes()?;
            ensure!(lines.iter().any(|own| own.has("myself") && own.id == line.id));
            ensure!(lines.len() > 1 || staying.len() == 1);
            Ok((node, lines))
        };
        let Some(chosen) = staying.iter().find_map(|line| ask(line).ok()) else { return false };
        (self.cluster, self.members) = chosen;
        true
    }

    /// The present master of the shard that the command drains or removes, and that the operator has named by
    /// one of its members.
    pub fn leaving_master<'l>(&mut self, lines: &'l [NodeLine], member: &str) -> Result<&'l NodeLine> {
        let master = master_of(lines, member)?;
        // The address of a lost member of a drained shard may now belong to a member of a shard that stays.
        let is_elsewhere = |line: &NodeLine| members_of(lines, master).all(|own| own.id != line.id);
        if let Some(other) = lines.iter().find(|line| is_named(line, member) && is_elsewhere(line)) {
            ensure!(
                !self.leaving.is_empty() || master.slots.is_empty() || master.has("drained"),
                "members of two shards have the address {member}, and one of them is {}. Nothing was changed. \
                 Name the member by its ID, which `holdfast status --wide` shows",
                other.id
            );
        }
        ensure!(
            self.leaving.is_empty() || self.leaving.contains(&master.id) || master.has("drained"),
            "{member} has moved to another shard while this command was running. Run the command again, and \
             name a member of the shard that is to leave"
        );
        self.leaving = members_of(lines, master).map(|line| line.id.clone()).collect();
        Ok(master)
    }
}

/// Whether an operator means this node by `name`, which is an address or the beginning of an id.
pub(super) fn is_named(line: &NodeLine, name: &str) -> bool {
    line.is_at(name) || name.len() >= 8 && line.id.starts_with(name)
}

/// The master of the shard of this member. Commands accept any member as the name of its shard, so that the
/// same command line still works after a failover.
pub(super) fn master_of<'l>(lines: &'l [NodeLine], member: &str) -> Result<&'l NodeLine> {
    // A member that has lost its disk is listed for a while beside its replacement at the same address.
    let named = lines.iter().filter(|line| is_named(line, member)).min_by_key(|line| line.has("fail"));
    let named = named.with_context(|| {
        format!("{member} is not a member of this cluster. Nothing was changed. `holdfast status` lists the members")
    })?;
    let id = named.master.as_ref().unwrap_or(&named.id);
    lines.iter().find(|line| line.id == *id).with_context(|| format!("the master of {member} is not known"))
}

/// The members of this master's shard, including the master.
pub(super) fn members_of<'l>(
    lines: &'l [NodeLine],
    master: &'l NodeLine,
) -> impl Iterator<Item = &'l NodeLine> {
    lines.iter().filter(|line| *line.master.as_ref().unwrap_or(&line.id) == master.id)
}

/// Fails with a [`Setback`] if this master is suspected or has failed, and a replica can take over.
pub(super) fn check_no_takeover(lines: &[NodeLine], master: &NodeLine) -> Result<()> {
    let can_take_over = |line: &NodeLine| line.has("insync") && !line.has("fail") && !line.has("nofailover");
    if (master.has("fail") || master.has("fail?")) && members_of(lines, master).any(can_take_over) {
        bail!(Setback::Changing(format!(
            "the master {} does not answer, and no replica has taken over yet",
            master.address()
        )));
    }
    Ok(())
}

/// Fails unless the other nodes hear from this master. The failure is a [`Setback`] if the master answers
/// this program, because the other nodes need a moment to notice that a master has restarted.
pub(super) fn check_answers(lines: &[NodeLine], master: &NodeLine, login: &Login) -> Result<()> {
    check_no_takeover(lines, master)?;
    if !master.has("fail") && !master.has("fail?") {
        return Ok(());
    }
    let address = master.address();
    let text = format!("{address} does not answer the other nodes. `holdfast status` says what to do");
    let id = NodeClient::at(&address, login).and_then(|mut node| node.call::<String>(&["CLUSTER", "MYID"]));
    if id.is_ok_and(|id| id == master.id) {
        bail!(Setback::Changing(text));
    }
    bail!(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::nodes::parse_nodes;
    use crate::client::nodes::tests::answering;

    #[test]
    fn a_command_does_not_follow_the_named_replica_into_another_shard() {
        let with_master = |id| {
            parse_nodes(&format!(
                "a h:1@1 master - 0 0 1 connected 0\nb h:2@1 master - 0 0 1 connected 1\n\
                 c h:3@1 slave {id} 0 0 1 connected"
            ))
        };
        let mut task = Task {
            cluster: NamedNode::default(),
            out: &mut Vec::new(),
            leaving: BTreeSet::new(),
            members: Vec::new(),
            failing_since: None,
            failed_migrations: 0,
        };
        assert_eq!(task.leaving_master(&with_master("a"), "h:3").unwrap().id, "a");
        assert!(task.leaving_master(&with_master("b"), "h:3").is_err());

        // A new node at the address of a drained shard's lost member has joined a shard that stays.
        let mut lines = with_master("a");
        lines.extend(parse_nodes("d h:3@1 master,fail,drained - 0 0 1 connected"));
        task.leaving.clear();
        let error = task.leaving_master(&lines, "h:3").unwrap_err();
        assert!(error.to_string().contains("members of two shards"), "{error}");
    }

    #[test]
    fn a_failed_master_is_awaited_only_if_that_same_node_answers_this_program() {
        let check = |flags: &str, id_at_address: &'static str| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            answering(listener, id_at_address);
            let lines = parse_nodes(&format!("a {address}@1 {flags} - 0 0 1 connected 0"));
            check_answers(&lines, &lines[0], &Login::default()).map_err(|error| is_transient(&error))
        };
        assert_eq!(check("master", "a"), Ok(()));
        for flags in ["master,fail", "master,fail?"] {
            assert_eq!(check(flags, "a"), Err(true), "the master has restarted");
            assert_eq!(check(flags, "b"), Err(false), "another node has its address");
        }
    }
}
