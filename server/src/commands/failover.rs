//! FAILOVER: without a cluster, a master and one of its replicas change places.
//!
//! 1. Writes are held, as by CLIENT PAUSE.
//! 2. When a replica has the whole log, the slots are closed. That ends the writes that began before step 1.
//!    If one of them has made the log longer, the slots are opened, and this step begins again.
//! 3. The replica is asked to lead. If it may have got the question, this node takes no write any more,
//!    unless the replica refuses or the operator says FAILOVER ABORT.
//! 4. This node and its other replicas follow the new master. The held writes get READONLY or REDIRECT.
//!
//! So the new master has every acknowledged write. FORCE skips the wait of step 2 after the timeout.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use holdfast_ids::{Lsn, NodeId};
use holdfast_replication::{HandOverError, ReplicaInfo, Standalone};
use holdfast_storage::log::FsyncPolicy;

use crate::command_table::arguments::{integer, is};
use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, Next, NodeContext, encoded};
use crate::failover_state::Stage;
use crate::node::Node;
use crate::platform;
use crate::resp::Arguments;

/// Time between two checks of the replicas' positions.
const CHECK_PERIOD_MS: u64 = 5;
/// Time between two attempts to ask the replica.
const ASK_AGAIN_MS: u64 = 200;
/// The failover is given up if no connection to the replica is made within this time.
const UNREACHABLE_MS_MAX: u64 = 10_000;

/// What the operator has asked for.
#[derive(Default)]
struct Options {
    /// `None`: the first replica that has the whole log.
    target: Option<SocketAddr>,
    timeout_ms: Option<u64>,
    force: bool,
}

fn refused(why: &str) -> CommandError {
    CommandError::Text(format!("ERR {why}").into())
}

/// `FAILOVER [TO host port [FORCE]] [TIMEOUT ms]`, `FAILOVER ABORT`
pub fn failover(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node;
    let Some(standalone) = &node.standalone else {
        return Err(refused("FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."));
    };
    if matches!(context.call.arguments, [_, word] if is(word, "ABORT")) {
        return abort(context);
    }
    let options = parse(context.call.arguments)?;
    let mut stage = node.failover.stage.lock();
    if *stage != Stage::None {
        return Err(refused("FAILOVER already in progress."));
    }
    if node.is_replica() || !node.store.slots().are_open_to_commands() {
        return Err(refused("FAILOVER is not valid when server is a replica."));
    }
    let replicas = standalone.handle.replicas();
    if replicas.is_empty() {
        return Err(refused("FAILOVER requires connected replicas."));
    }
    if options.force && (options.timeout_ms.is_none() || options.target.is_none()) {
        return Err(refused("FAILOVER with force option requires both a timeout and target HOST and IP."));
    }
    if options.target.is_some() {
        let target = replicas.iter().find(|replica| options.allows(replica));
        if !target.ok_or_else(|| refused("FAILOVER target HOST and PORT is not a replica."))?.online {
            return Err(refused("FAILOVER target replica is not online."));
        }
    }
    *stage = Stage::WaitingForSync;
    node.failover.set_aborted(false);
    node.pause.hold_writes(Some(i64::MAX as u64));
    let began_ms = platform::monotonic_ms();
    tokio::task::spawn_local(
        Failover { node: node.clone(), standalone: standalone.clone(), options, began_ms }.run(),
    );
    context.call.reply.ok();
    Ok(Next::Reply)
}

fn parse(arguments: Arguments<'_>) -> CommandResult<Options> {
    let (mut options, mut words) = (Options::default(), &arguments[1..]);
    loop {
        words = match words {
            [] => return Ok(options),
            [word, ms, rest @ ..] if is(word, "TIMEOUT") && options.timeout_ms.is_none() => {
                let ms = u64::try_from(integer(ms)?).ok().filter(|ms| *ms > 0);
                options.timeout_ms =
                    Some(ms.ok_or_else(|| refused("FAILOVER timeout must be greater than 0"))?);
                rest
            }
            [word, host, port, rest @ ..] if is(word, "TO") && options.target.is_none() => {
                // The replica is named as INFO shows it. No replica has address or port 0.
                let ip = String::from_utf8_lossy(host).parse().unwrap_or(IpAddr::from([0; 4]));
                options.target = Some(SocketAddr::new(ip, u16::try_from(integer(port)?).unwrap_or(0)));
                rest
            }
            [word, rest @ ..] if is(word, "FORCE") && !options.force => {
                options.force = true;
                rest
            }
            _ => return Err(CommandError::Syntax),
        };
    }
}

/// FAILOVER ABORT. It is answered when the failover has ended, so that the client's next command finds that.
fn abort(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let (node, protocol) = (context.node.clone(), context.session.protocol);
    {
        let stage = node.failover.stage.lock();
        if *stage == Stage::None {
            return Err(refused("No failover in progress."));
        }
        node.failover.set_aborted(true);
    }
    if context.in_transaction {
        context.call.reply.ok();
        return Ok(Next::Reply);
    }
    Ok(Next::ReplyAfterWait(Box::pin(async move {
        while *node.failover.stage.lock() != Stage::None && node.failover.is_aborted() {
            platform::sleep_ms(CHECK_PERIOD_MS).await;
        }
        encoded(protocol, |reply| match node.is_replica() {
            true => reply.error(&refused("The failover was complete before it could be aborted.")),
            false => reply.ok(),
        })
    })))
}

impl Options {
    fn allows(&self, replica: &ReplicaInfo) -> bool {
        self.target.is_none_or(|target| target == replica.address)
    }
}

/// A failover that is under way.
struct Failover {
    node: Arc<Node>,
    standalone: Standalone,
    options: Options,
    /// By the monotonic clock.
    began_ms: u64,
}

/// The replica that is to lead, and how much of the log it must have.
struct Successor {
    replica: ReplicaInfo,
    needed_lsn: Lsn,
}

const ABORTED: &str = "FAILOVER ABORT";

impl Failover {
    async fn run(self) {
        let others = self.standalone.handle.replicas();
        let result = match self.wait_for_successor().await {
            Ok(successor) => self.promote(successor).await,
            Err(why) => Err(why),
        };
        self.end(&result);
        let Ok(master) = result else { return };
        // A replica passes no log on, so the other replicas would get nothing from this node any more.
        for other in others.iter().filter(|other| other.node != master.node) {
            if let Err(error) = self.standalone.ask_to_follow(other, master.address).await {
                let (replica, master) = (other.address, master.address);
                tracing::warn!(%replica, %master, %error, "a replica does not follow the new master: send it REPLICAOF");
            }
        }
    }

    /// Follows the new master, or stays master, and releases the held writes.
    fn end(&self, result: &Result<ReplicaInfo, String>) {
        let node = &self.node;
        let mut stage = node.failover.stage.lock();
        match result {
            Ok(master) => {
                tracing::info!(master = %master.address, "FAILOVER is complete: this node follows its former replica");
                self.standalone.follow(master.address);
            }
            Err(why) => {
                tracing::warn!(why, "FAILOVER was given up: this node stays master");
                node.store.slots().open_to_commands();
            }
        }
        node.pause.hold_writes(None);
        *stage = Stage::None;
    }

    /// Steps 1 and 2. If there is a successor, the slots are closed.
    async fn wait_for_successor(&self) -> Result<Successor, String> {
        loop {
            if self.node.failover.is_aborted() {
                return Err(ABORTED.into());
            }
            if self.caught_up(&[])?.is_some() {
                self.close_slots().await?;
                match self.caught_up(&[])? {
                    Some(successor) => return Ok(successor),
                    None => self.node.store.slots().open_to_commands(),
                }
            }
            if self.has_timed_out() {
                if !self.options.force {
                    return Err("no replica had the whole log before the timeout".into());
                }
                self.close_slots().await?;
                let replica = self.candidates().next().ok_or("the replica is not connected")?;
                return Ok(Successor { replica, needed_lsn: Lsn::ZERO });
            }
            platform::sleep_ms(CHECK_PERIOD_MS).await;
        }
    }

    fn has_timed_out(&self) -> bool {
        self.options.timeout_ms.is_some_and(|ms| platform::monotonic_ms() - self.began_ms >= ms)
    }

    fn candidates(&self) -> impl Iterator<Item = ReplicaInfo> {
        self.standalone
            .handle
            .replicas()
            .into_iter()
            .filter(|replica| replica.online && self.options.allows(replica))
    }

    /// A replica that has the whole log. Under `appendfsync always` it must have it on its disk, as this node
    /// has promised to its clients.
    fn caught_up(&self, except: &[NodeId]) -> Result<Option<Successor>, String> {
        let log = self.node.store.log();
        let (end, needs_disk) = (log.end().lsn, log.fsync_policy() == FsyncPolicy::Always);
        log.submit(end).map_err(|error| error.to_string())?;
        let has_all =
            |replica: &ReplicaInfo| end <= if needs_disk { replica.durable_lsn } else { replica.written_lsn };
        let found = self.candidates().filter(|replica| !except.contains(&replica.node)).find(has_all);
        Ok(found.map(|replica| Successor { replica, needed_lsn: end }))
    }

    /// On another thread, because it waits for running scripts.
    async fn close_slots(&self) -> Result<(), String> {
        let store = self.node.store.clone();
        let closed = platform::spawn_blocking(move || store.slots().close_to_commands()).await;
        closed.map_err(|error| error.to_string())
    }

    /// Step 3. Returns the new master. A replica that has the whole log may hang all the same. Until one has
    /// got the question, the timeout holds, and another one may take its place.
    async fn promote(&self, mut successor: Successor) -> Result<ReplicaInfo, String> {
        *self.node.failover.stage.lock() = Stage::InProgress;
        let (began_ms, mut may_lead) = (platform::monotonic_ms(), false);
        let mut unreachable = Vec::new();
        // An attempt is never cut short: its answer says whether this node may take writes again.
        while !self.node.failover.is_aborted() {
            let answer = self.standalone.ask_to_lead(&successor.replica, successor.needed_lsn).await;
            match answer {
                Ok(()) => return Ok(successor.replica),
                Err(HandOverError::Refused(why)) => return Err(why),
                Err(HandOverError::NotAsked(_)) if may_lead => {}
                Err(HandOverError::NotAsked(why)) => {
                    let is_late = self.has_timed_out() && !self.options.force;
                    if is_late || platform::monotonic_ms() - began_ms > UNREACHABLE_MS_MAX {
                        return Err(why);
                    }
                    unreachable.push(successor.replica.node);
                    if let Some(other) = self.caught_up(&unreachable)? {
                        successor = other;
                    }
                }
                Err(HandOverError::NoAnswer(why)) => {
                    if !std::mem::replace(&mut may_lead, true) {
                        tracing::warn!(replica = %successor.replica.address, why, "the replica may be master now: writes wait for its answer, or for FAILOVER ABORT");
                    }
                }
            }
            platform::sleep_ms(ASK_AGAIN_MS).await;
        }
        Err(if may_lead { format!("{ABORTED}; the replica may be a master, too") } else { ABORTED.into() })
    }
}

#[cfg(test)]
mod tests {
    use crate::test_node::TestNode;

    #[test]
    fn a_failover_needs_a_master_with_a_replica_and_no_cluster() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for (command, expected) in [
            ("FAILOVER", "ERR FAILOVER requires connected replicas."),
            ("FAILOVER ABORT", "ERR No failover in progress."),
            ("FAILOVER ABORT FORCE", "ERR syntax error"),
            ("FAILOVER TIMEOUT 1 TIMEOUT 2", "ERR syntax error"),
            ("FAILOVER TIMEOUT 0", "ERR FAILOVER timeout must be greater than 0"),
            ("REPLICAOF 127.0.0.1 1", "OK"),
            ("FAILOVER", "ERR FAILOVER is not valid when server is a replica."),
        ] {
            assert_eq!(client.call(command), expected, "{command}");
        }
        let refusal = TestNode::cluster().client().call("FAILOVER ABORT");
        assert_eq!(
            refusal,
            "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
        );
    }
}
