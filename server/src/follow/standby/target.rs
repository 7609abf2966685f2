//! The subcommands of HF.STANDBY that change a master: its role, and the data of a standby.

use std::sync::Arc;

use holdfast_cluster::Change;
use holdfast_cluster::registry::relatives::PairRole;
use holdfast_commands::context::DataContext;
use holdfast_commands::locks;
use holdfast_ids::{ClusterId, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::log::{LogHealth, ReplyPoint};
use holdfast_storage::migration::MigrationError;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::standby::format::{Id, Needs, Opened, Phase, Role, SlotList, Standing, State, Step};
use holdfast_storage::standby::source::position_at;
use holdfast_storage::standby::steps::{self, Comparisons, Notes, StepError};

use super::state::{is_attached, reply_with, slots_as_master, state, survey};
use crate::admin::context::{Next, encoded};
use crate::admin::wait::when_durable;
use crate::blocking::Answer;
use crate::client::session::Session;
use crate::follow::target::{check_may_begin, check_not_moving, check_space, under_locks};
use crate::node::Node;
use crate::node::standby_state::Attached;
use crate::{platform, scripting};

/// Upper bound for the fencing tokens of a role, which leaves them room to grow without overflow.
const TOKENS_MAX: i64 = 1 << 62;
/// Every fencing token is above this number, because a token includes the time. A lower number was chosen by
/// a client itself.
const TOKENS_MIN: i64 = 1 << 44;

/// Runs `work` with the slots locked, as [`under_locks`] does, but applies either all of its changes or none.
/// Fails while writes are paused, because the log must not grow during a handover.
fn atomically<T>(
    node: &Node,
    request: &LockedSlots<'_>,
    slots: &[SlotId],
    work: impl FnOnce(&mut LockedSlots<'_>, Notes) -> CommandResult<T>,
) -> CommandResult<T> {
    if node.pause.wait_if_held(true, platform::wall_clock_ms()).is_some() {
        return Err(CommandError::text("TRYAGAIN Writes are paused on this node"));
    }
    under_locks(node, request, slots, |data| {
        let done = work(data, Notes::of(data).map_err(CommandError::err)?);
        if done.is_err() && data.has_changes() {
            let _long = node.lua.scripts.begin_long_work();
            if let Err(error) = node.store.roll_back(data) {
                tracing::error!(%error, "a batch of the standby cannot be rolled back: the changes that the batch has already made remain");
                // The rollback has failed, so delete the stored copy progress. The standby then copies every
                // slot again.
                let mut reset = Vec::new();
                Step::Reset.push(&mut reset, 0, &[]);
                steps::apply(data, &reset, None).map_err(CommandError::err)?;
            }
        }
        *node.standby.notes.lock() = Notes::of(data).map_err(CommandError::err)?;
        done
    })
}

/// Checks that this master's own data allow its role to change from `from` to `to`.
fn check_change(node: &Node, data: &mut LockedSlots<'_>, from: &Role, to: &Role) -> CommandResult {
    let was = from.standing;
    let is = to.standing;
    let begins_to_follow = is.phase == Phase::Following && was.phase != Phase::Following;
    let begins_to_switch = is.phase == Phase::Open && is.is_switching;
    if !(0..=TOKENS_MAX).contains(&to.tokens) {
        Err(CommandError::text("ERR the fencing token is out of range"))
    } else if was.takes_writes() && data.is_import_target() {
        Err(CommandError::text(
            "ERR This node is the target of holdfast import: switch or cancel the import first",
        ))
    } else if begins_to_follow && was.takes_writes() {
        check_may_begin(node, data)
    } else if begins_to_follow || begins_to_switch {
        check_not_moving(data)
    } else {
        Ok(())
    }
}

/// What a change of the role means for a master's data and clients.
#[derive(PartialEq, Eq)]
enum Transition {
    /// The master begins to accept writes, and has all data of its source.
    Switch,
    /// The master begins to accept writes, and may lack the newest writes of its source.
    Promotion,
    /// The master already accepts writes, and continues to do so. Only the term, which numbers the role
    /// changes between the two clusters, increases.
    NextTerm,
    /// The master stops accepting writes, because its cluster is superseded or becomes a standby.
    Closing,
    /// Any other change, for example the start of a switch. Only the stored role needs to be updated.
    Other,
}

impl Transition {
    fn between(was: Standing, is: Standing) -> Self {
        match is.phase {
            Phase::Open if is.term <= was.term => Self::Other,
            Phase::Open if was.takes_writes() => Self::NextTerm,
            Phase::Open if is.switch == is.term => Self::Switch,
            Phase::Open => Self::Promotion,
            Phase::Following | Phase::Superseded if was.phase == Phase::Open => Self::Closing,
            Phase::Following | Phase::Superseded => Self::Other,
        }
    }
}

/// Records the log position from which this master accepts clients' writes, and returns that LSN.
fn note_opening(
    node: &Node,
    data: &mut LockedSlots<'_>,
    was: Standing,
    slots: &SlotList,
) -> Result<u64, Refusal> {
    let log = node.store.log();
    let position = position_at(&log.epoch_history(), log.end().lsn);
    steps::open(data, &Opened { position, slots: slots.clone() }, was.phase == Phase::Following)?;
    Ok(position.lsn)
}

fn raise_tokens(data: &mut LockedSlots<'_>, slots: &SlotList, to: &Role) -> Result<(), Refusal> {
    slots.slots().try_for_each(|slot| data.raise_tokens(slot, to.tokens))
}

/// HF.STANDBY CHANGE from to steps: if the role is `from`, sets it to `to` and applies the steps. Answers
/// with the state once the change is on this node's disk.
pub fn change(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
    from: &Role,
    to: &Role,
    batch: &[u8],
) -> CommandResult<Next> {
    let log = node.store.log();
    let (was, is) = (from.standing, to.standing);
    let all: Vec<SlotId> = SlotId::all().collect();
    let (reply_period, slots, survey) = atomically(node, context.data, &all, |data, notes| {
        let slots = slots_as_master(node)?;
        if notes.role != *from {
            return Err(CommandError::text("STALE This node has changed its role"));
        }
        check_change(node, data, from, to)?;
        match Transition::between(was, is) {
            Transition::Switch => {
                // The old source, as the new standby, continues from this position of the log.
                let needs = Needs {
                    lsn: note_opening(node, data, was, &slots)?,
                    heard_ms: data.now_ms(),
                    format_level: 0,
                };
                steps::set_needs(data, to.peer, Some(needs))?;
                raise_tokens(data, &slots, to)?;
            }
            Transition::Promotion => {
                // The old source will be copied again from scratch. It may have issued fencing tokens that
                // this cluster never received.
                note_opening(node, data, was, &slots)?;
                steps::set_needs(data, to.peer, None)?;
                raise_tokens(data, &slots, to)?;
                for slot in slots.slots() {
                    locks::renew_tokens(data, slot, TOKENS_MIN..=to.tokens)?;
                }
            }
            Transition::NextTerm => raise_tokens(data, &slots, to)?,
            Transition::Closing | Transition::Other => {}
        }
        steps::apply(data, batch, None).map_err(CommandError::err)?;
        steps::set_role(data, to)?;
        // Detach the standby service, because its copy of this master's stored state is now out of date.
        node.standby.attached.lock().take_if(|_| is.phase != was.phase || !batch.is_empty());
        let survey = survey(node, &slots, |id, look| look(data.slot(id)));
        Ok((data.reply_period(), slots, survey))
    })?;
    node.keep_log_for_standbys();
    node.save_standby_role();
    if was != is {
        tracing::warn!(from = ?was, to = ?is, peer = to.peer_name, "this shard's role in its pair of clusters has changed (the pair consists of a source cluster and its standby)");
    }
    if Transition::between(was, is) == Transition::Closing {
        // Disconnect blocked clients and subscribers, which would wait forever because this master accepts no
        // more writes. The other clients get READONLY when they write.
        let mut waiting = node.clients.all();
        waiting.retain(|client| client.is_subscriber() || client.wait.blocked.lock().is_some());
        waiting.iter().for_each(|client| client.kill());
    }
    let notes = node.standby.notes.lock().clone();
    let news = news_for_registry(node, &notes);
    let node_later = node.clone();
    let answer = State { survey: Some(survey), ..state(node, slots, notes) };
    let point = ReplyPoint { lsn: log.end().lsn, reply_period };
    let protocol = session.protocol;
    let durable =
        when_durable(node.clone(), point, protocol, encoded(protocol, |reply| reply_with(reply, &answer)));
    Ok(Next::answer_later(async move {
        let bytes = durable.await;
        match register(node_later, news.filter(|_| !bytes.starts_with(b"-"))).await {
            Ok(()) => Answer { bytes, point },
            Err(why) => {
                Answer { bytes: encoded(protocol, |reply| reply.error(&CommandError::text(why))), point }
            }
        }
    }))
}

/// Returns this master's role in the pair of source and standby, if the master has slots and the cluster's
/// registry still holds an older role.
fn news_for_registry(node: &Node, Notes { role, progress, .. }: &Notes) -> Option<PairRole> {
    let view = node.cluster.as_ref()?.view();
    let Standing { phase, term, .. } = role.standing;
    let peer = ClusterId(role.peer.0);
    let peer_name = role.peer_name.clone();
    let own = PairRole { term, is_closed: phase != Phase::Open, peer, peer_name };
    // Until the first copy begins, the service may find that another master is not empty, and undo the role.
    let is_final = phase != Phase::Following || !progress.shards.is_empty();
    (is_final && own.is_after(&view.registry.pair_role) && slots_as_master(node).ok()?.count() > 0)
        .then_some(own)
}

async fn register(node: Arc<Node>, role: Option<PairRole>) -> Result<(), String> {
    let Some((cluster, role)) = node.cluster.as_ref().zip(role) else { return Ok(()) };
    cluster.propose(Change::SetPairRole { role }).await.map(drop)
}

/// Makes the role that this master has stored agree with the cluster's role in the registry. Clients' writes
/// are blocked by the registry in any case. The stored role tells the standby service that this master has
/// not followed the source, and may have data of its own.
pub fn follow_registry(node: &Arc<Node>) {
    let Some(cluster) = &node.cluster else { return };
    let notes = node.standby_notes();
    let registered = cluster.view().registry.pair_role.clone();
    let is_due = |own: Standing| registered.is_closed && own.takes_writes() && own.term <= registered.term;
    if let Some(role) = news_for_registry(node, &notes) {
        // After a failure the next call tries again.
        platform::spawn(register(node.clone(), Some(role)));
    } else if is_due(notes.role.standing) && slots_as_master(node).is_ok_and(|slots| slots.count() > 0) {
        let all = Vec::from_iter(SlotId::all());
        let mut scratch = Node::scratch();
        let request = node.store.lock(&[], platform::wall_clock_ms(), &mut scratch);
        let noted = atomically(node, &request, &all, |data, Notes { role, .. }| {
            if is_due(role.standing) && !data.is_import_target() {
                let standing = Standing { phase: Phase::Superseded, term: registered.term, ..role.standing };
                let peer = Id(registered.peer.0);
                let peer_name = registered.peer_name.clone();
                steps::set_role(data, &Role { standing, peer, peer_name, kept: None, ..role })?;
            }
            Ok(())
        });
        if let Err(error) = noted {
            tracing::debug!(%error, "this master cannot record its cluster's role yet");
        }
    }
}

/// HF.STANDBY SCRIPTS REPLACE text …
pub fn scripts(node: &Node, context: &mut DataContext<'_, '_>, texts: &[&[u8]]) -> CommandResult {
    check_space(node, texts.iter().map(|text| text.len()).sum())?;
    atomically(node, context.data, &[SlotId::default()], |data, notes| {
        check_following(&notes)?;
        scripting::stored::replace(node, data, texts)
    })?;
    context.reply.ok();
    Ok(())
}

pub fn check_following(notes: &Notes) -> CommandResult {
    match notes.role.standing.phase {
        Phase::Following => Ok(()),
        Phase::Open | Phase::Superseded => Err(CommandError::text("STALE This node is not a standby")),
    }
}

/// HF.STANDBY ATTACH: only this connection may send batches from now on. Answers with the state.
pub fn attach(node: &Node, session: &Session, context: &mut DataContext<'_, '_>) -> CommandResult {
    let answer = atomically(node, context.data, &[SlotId::default()], |data, notes| {
        check_following(&notes)?;
        let slots = slots_as_master(node)?;
        let slot_states = steps::slot_states(data).map_err(CommandError::err)?;
        if is_attached(node) {
            return Err(CommandError::text(
                "BUSY Another holdfast standby follow is attached to this node: only one such \
                 process may run at a time",
            ));
        }
        let client = session.info.id;
        let heard_ms = platform::monotonic_ms();
        *node.standby.attached.lock() =
            Some(Attached { client, reply_period: data.reply_period(), next_batch: 0, heard_ms });
        Ok(State { slot_states, ..state(node, slots, notes) })
    })?;
    reply_with(&mut context.reply, &answer);
    Ok(())
}

/// Runs `work` if the batch with this number is the next one of the attached connection. Batches are
/// pipelined, so no batch may be applied after one that has failed.
fn as_next_batch<T>(
    node: &Node,
    session: &Session,
    request: &LockedSlots<'_>,
    (number, slots): (i64, &[SlotId]),
    work: impl FnOnce(&mut LockedSlots<'_>) -> CommandResult<T>,
) -> CommandResult<T> {
    atomically(node, request, slots, |data, notes| {
        check_following(&notes)?;
        let due = node.standby.attached.lock().filter(|attached| {
            (attached.client, attached.reply_period, attached.next_batch)
                == (session.info.id, data.reply_period(), number)
        });
        let due = due.ok_or(CommandError::text(
            "STALE This connection is not attached, or a batch is missing: attach to this standby again",
        ))?;
        let done = work(data)?;
        *node.standby.attached.lock() =
            Some(Attached { next_batch: number + 1, heard_ms: platform::monotonic_ms(), ..due });
        Ok(done)
    })
}

/// HF.STANDBY APPLY number steps. Answers OK, or with the slots that differ from their digests.
pub fn apply(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
    number: i64,
    batch: &[u8],
) -> CommandResult<Next> {
    let slots = steps::slots_of(batch).map_err(CommandError::err)?;
    let config = node.config.snapshot();
    check_space(node, batch.len())?;
    let refused = |error: StepError| match error {
        StepError::Space => CommandError::misconf(&LogHealth::NoSpace),
        StepError::Refused(why) | StepError::Record(MigrationError::Refused(why)) => why.into(),
        StepError::Memory => CommandError::text(error.to_string()),
        _ if error.is_newer() => CommandError::text(format!("NEWER {error}")),
        StepError::Format(_) | StepError::Record(_) => CommandError::text(format!("DIFFERS {error}")),
    };
    steps::check_memory(batch, node.store.slots().memory_bytes(), config.maxmemory).map_err(refused)?;
    if config.maxdata > 0 {
        steps::check_memory(batch, node.store.slots().data_bytes(), config.maxdata)
            .map_err(|_| CommandError::OverMaxdata)?;
    }
    let mut comparisons = Comparisons::default();
    let applied = as_next_batch(node, session, context.data, (number, &slots), |data| {
        steps::apply(data, batch, Some(&mut comparisons)).map_err(refused)?;
        Ok(data.reply_period())
    });
    let answer = |reply: &mut ReplyWriter<'_>, differing: Vec<u16>| {
        if differing.is_empty() { reply.ok() } else { reply_with(reply, &differing) }
    };
    if comparisons.are_known() {
        applied?;
        answer(&mut context.reply, comparisons.differing(node.store.slots()));
        return Ok(Next::Reply);
    }
    // Finish the digests even after an error, because the slots keep copies of old data until their digests
    // are done.
    let comparing = node.clone();
    let comparing = platform::spawn_blocking(move || comparisons.differing(comparing.store.slots()));
    let point = ReplyPoint { lsn: node.store.log().end().lsn, reply_period: applied? };
    let protocol = session.protocol;
    node.store.log().submit(point.lsn).map_err(|error| CommandError::misconf(&error))?;
    Ok(Next::answer_later(async move {
        let differing = comparing.await;
        let bytes = encoded(protocol, |reply| match differing {
            Ok(differing) => answer(reply, differing),
            Err(error) => reply.error(&CommandError::err(error)),
        });
        Answer { bytes, point }
    }))
}

/// HF.STANDBY FUNCTIONS number dump: replaces all libraries. Even if the libraries are refused, the next
/// batch may follow, because no key depends on them.
pub fn functions(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
    number: i64,
    dump: &[u8],
) -> CommandResult {
    as_next_batch(node, session, context.data, (number, &[SlotId::default()]), |_| Ok(()))?;
    let mut ignored = Vec::new();
    let mut inner = DataContext {
        arguments: &[b"FUNCTION", b"RESTORE", dump, b"FLUSH"],
        data: context.data,
        reply: ReplyWriter::new(&mut ignored, session.protocol),
        rng: context.rng,
        databases: node.databases,
    };
    match scripting::functions::manage_for_source(node, &mut inner) {
        Err(error @ CommandError::Text(_)) => return Err(CommandError::text(format!("LIBRARIES {error}"))),
        done => done?,
    }
    context.reply.ok();
    Ok(())
}
