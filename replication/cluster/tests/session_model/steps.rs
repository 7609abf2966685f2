//! Everything that can happen next. A step fails with a description if it breaks the promise.

use crate::state::{
    Attempts, Closure, Frame, HeldReply, Mark, Note, Record, Reply, Request, Rule, Session, World, in_effect,
    value_after,
};

/// How the promise was broken.
pub type Violation = &'static str;

/// What is explored.
#[derive(Clone, Copy)]
pub struct Model {
    /// The requests that the client sends without waiting for replies.
    pub pipeline: &'static [Request],
    /// The most crashes that happen by chance. A fatal request causes further ones.
    pub crashes_max: u8,
    /// How often a master may lose its majority and then continue in its epoch.
    pub suspensions_max: u8,
    pub left_out: Option<Rule>,
}

impl Model {
    fn follows(self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    /// The worlds after each possible step, except for a crash by chance.
    pub fn progress(self, world: &World) -> Result<Vec<World>, Violation> {
        let mut next = Vec::new();
        if world.committed < world.log.len() {
            next.push(World { committed: world.committed + 1, ..world.clone() });
        }
        if !world.has_other_written {
            let log = [&world.log[..], &[Record::Other]].concat();
            next.push(World { log, has_other_written: true, ..world.clone() });
        }
        next.extend(self.send_position(world));
        next.extend(receive_frame(world)?);
        match &world.session {
            None => match world.indexed {
                None => next.push(World { indexed: Some(world.log.len()), ..world.clone() }),
                Some(end) if end > world.committed && self.follows(Rule::RecoveredRepliesWait) => {}
                Some(end) => next.push(self.resume(world, end)),
            },
            Some(session) => {
                next.extend(self.forward_request(world, session));
                next.extend(self.send_reply(world, session));
                next.extend(self.run_request(world, session)?);
            }
        }
        Ok(next)
    }

    /// The worlds after a crash by chance.
    pub fn crashes(self, world: &World) -> Vec<World> {
        if world.elections - world.fatal_runs < self.crashes_max { elections(world) } else { Vec::new() }
    }

    /// The worlds after the master has suspended the session. The forwarder is told so after all earlier
    /// frames. A pop whose reply was not sent may be undone, unless another write has followed it.
    pub fn suspensions(self, world: &World) -> Vec<World> {
        let is_possible = world.suspensions < self.suspensions_max && world.link.is_empty();
        let Some(session) = world.session.as_ref().filter(|_| is_possible) else { return Vec::new() };
        let mut suspended = World { session: None, suspensions: world.suspensions + 1, ..world.clone() };
        let attempts = &mut suspended.forwarder.attempts;
        attempts.may_have_run = attempts.may_have_run.max(session.received);
        suspended.indexed.take_if(|_| self.follows(Rule::SuspensionsRenewIndex));
        let last_write =
            session.held.iter().rfind(|held| held.record.is_some()).map(|held| held.reply.request);
        let undone =
            last_write.filter(|request| self.pipeline[*request] == Request::BlockingPop).map(|request| {
                World { log: [&world.log[..], &[Record::Undone { request }]].concat(), ..suspended.clone() }
            });
        undone.into_iter().chain([suspended]).collect()
    }

    /// The forwarder sends the next request, and with it confirms its mark.
    fn forward_request(self, world: &World, session: &Session) -> Option<World> {
        let session =
            Session { received: session.received + 1, confirmed: world.forwarder.mark, ..session.clone() };
        (session.received <= self.pipeline.len()).then(|| World { session: Some(session), ..world.clone() })
    }

    fn run_request(self, world: &World, session: &Session) -> Result<Vec<World>, Violation> {
        let number = session.now.next_request;
        if number == session.received {
            return Ok(Vec::new());
        }
        if let Some(closure) = self.refusal(number, session.attempts) {
            if closure == Closure::TriedTwice && session.attempts.blocked == Some(number) {
                return Err("a blocked client is closed");
            }
            return Ok(vec![World { closure: Some(closure), ..world.clone() }]);
        }
        if session.now.state != self.state_before(number) {
            return Err("a request runs in the wrong state");
        }
        let (mut world, mut session) = (world.clone(), session.clone());
        match self.pipeline[number] {
            Request::Fatal => {
                world.fatal_runs += 1;
                return if world.fatal_runs > 2 {
                    Err("a request ends three masters")
                } else {
                    Ok(elections(&world))
                };
            }
            Request::BlockingPop if !world.log.contains(&Record::Other) => {
                if std::mem::replace(&mut session.has_reported_block, true) {
                    return Ok(Vec::new());
                }
                world.link.push(Frame::Blocked(number));
            }
            Request::Write | Request::BlockingPop => self.write(&mut world, &mut session)?,
            Request::Publish if world.publications > 0 => return Err("a message is published twice"),
            request => {
                world.publications += u8::from(request == Request::Publish);
                if let Request::Select(state) = request {
                    session.now.state = state;
                    session.state_changed_at = number + 1;
                }
                answer(&mut session, value_after(&world.log), world.log.len(), None);
            }
        }
        Ok(vec![World { session: Some(session), ..world }])
    }

    /// Why a request without a note must not be run by this master.
    fn refusal(self, number: usize, attempts: Attempts) -> Option<Closure> {
        let is_unlogged = self.pipeline[number] == Request::Publish;
        let is_harmless = attempts.blocked == Some(number) && self.follows(Rule::BlockedRequestsAreHarmless);
        if is_unlogged && number < attempts.may_have_run && self.follows(Rule::UnloggedRequestsClose) {
            Some(Closure::UnloggedRequest)
        } else if number < attempts.twice && !is_harmless && self.follows(Rule::OneReplay) {
            Some(Closure::TriedTwice)
        } else {
            None
        }
    }

    /// The state that the client expects when the request with this number runs.
    fn state_before(self, number: usize) -> u8 {
        let selected =
            |request: &Request| if let Request::Select(state) = request { Some(*state) } else { None };
        self.pipeline[..number].iter().rev().find_map(selected).unwrap_or(0)
    }

    fn write(self, world: &mut World, session: &mut Session) -> Result<(), Violation> {
        let request = session.now.next_request;
        if in_effect(&world.log).iter().any(|record| record.is_write_of(request)) {
            return Err("a write runs twice");
        }
        let index = world.log.len();
        answer(session, value_after(&world.log) + 1, index + 1, Some(index));
        let mut replies = std::mem::take(&mut session.unnoted);
        replies.retain(|reply| reply.request >= session.confirmed.next_request);
        replies.retain(|reply| reply.request == request || self.follows(Rule::NotesHaveReads));
        let has_state = if self.follows(Rule::NotesHaveTouchedState) {
            session.state_changed_at > session.confirmed.next_request
        } else {
            session.now.state != session.confirmed.state
        };
        let note = if replies.iter().any(|reply| self.pipeline[reply.request] == Request::HugeRead) {
            self.follows(Rule::ShortNotes).then_some(Note::Short)
        } else {
            let state = has_state.then_some(session.now.state);
            self.follows(Rule::WritesHaveNotes).then_some(Note::Full { replies, state })
        };
        world.log.push(Record::Own { request, note });
        Ok(())
    }

    fn send_reply(self, world: &World, session: &Session) -> Option<World> {
        let HeldReply { reply, mark, .. } =
            *session.held.first().filter(|held| held.gate <= world.committed)?;
        let (mut world, mut session) = (world.clone(), session.clone());
        let is_long = matches!(self.pipeline[reply.request], Request::LongRead | Request::HugeRead);
        session.is_part_sent = is_long && !session.is_part_sent;
        if session.is_part_sent {
            world.link.push(Frame::Part(reply));
        } else {
            world.link.push(Frame::Reply(reply, mark));
            session.held.remove(0);
        }
        Some(World { session: Some(session), ..world })
    }

    /// The master tells the forwarder how much of the log a later recovery need not read.
    fn send_position(self, world: &World) -> Option<World> {
        if world.session.is_none() && self.follows(Rule::PositionsFollowResumption) {
            return None;
        }
        let held = world.session.iter().flat_map(|session| &session.held);
        let unsent =
            held.filter_map(|held| held.record).filter(|_| self.follows(Rule::PositionsWaitForReplies));
        let position = unsent.fold(world.committed, usize::min);
        let link = [&world.link[..], &[Frame::Position(position)]].concat();
        // One position at a time is on its way, which keeps the number of worlds small.
        let is_new = position > world.sent_position
            && !world.link.iter().any(|frame| matches!(frame, Frame::Position(_)));
        is_new.then(|| World { link, sent_position: position, ..world.clone() })
    }

    /// The forwarder opens the session on the master, which reads the session's notes from the first `end`
    /// records of its log.
    fn resume(self, world: &World, end: usize) -> World {
        let forwarder = &world.forwarder;
        let closed = |closure| World { closure: Some(closure), ..world.clone() };
        let mut session = Session {
            now: forwarder.mark,
            confirmed: forwarder.mark,
            attempts: forwarder.attempts,
            ..Session::default()
        };
        for (index, record) in world.log[..end].iter().enumerate().skip(forwarder.position) {
            let Record::Own { request, note: Some(note) } = record else { continue };
            let is_undone = world.log[index..end].contains(&Record::Undone { request: *request });
            if *request < forwarder.mark.next_request
                || is_undone && self.follows(Rule::UndonePopsCancelNotes)
            {
                continue;
            }
            let Note::Full { replies, state } = note else { return closed(Closure::ShortNote) };
            session.now = Mark { next_request: request + 1, state: state.unwrap_or(session.now.state) };
            if state.is_some() {
                session.state_changed_at = request + 1;
            }
            for &reply in replies.iter().filter(|reply| reply.request >= forwarder.delivered.len()) {
                let mark = (reply.request == *request).then_some(session.now);
                session.held.push(HeldReply { reply, mark, gate: 0, record: Some(index) });
            }
        }
        let begun_replies = forwarder.delivered.len() + usize::from(forwarder.part.is_some());
        if begun_replies > session.now.next_request && self.follows(Rule::PartialRepliesClose) {
            return closed(Closure::PartialReply);
        }
        session.is_part_sent = forwarder.part.is_some();
        session.received = session.now.next_request;
        World { session: Some(session), ..world.clone() }
    }
}

/// Completes the session's next request. Its reply waits until `gate` records are committed.
fn answer(session: &mut Session, value: usize, gate: usize, record: Option<usize>) {
    let reply = Reply { request: session.now.next_request, value };
    session.now.next_request += 1;
    session.has_reported_block = false;
    session.unnoted.push(reply);
    session.held.push(HeldReply { reply, mark: Some(session.now), gate, record });
}

/// The master fails. Its successor has all committed records, and any number of the later ones.
fn elections(world: &World) -> Vec<World> {
    let mut forwarder = world.forwarder.clone();
    if let Some(Session { received, .. }) = world.session {
        let attempts = &mut forwarder.attempts;
        attempts.may_have_run = attempts.may_have_run.max(received);
        attempts.twice = attempts.twice.max(attempts.once.min(received));
        attempts.once = attempts.once.max(received);
    }
    let after = |kept| World {
        log: [&world.log[..kept], &[Record::EpochStart]].concat(),
        indexed: None,
        session: None,
        link: Vec::new(),
        sent_position: forwarder.position,
        forwarder: forwarder.clone(),
        elections: world.elections + 1,
        ..world.clone()
    };
    (world.committed..=world.log.len()).map(after).collect()
}

/// The forwarder takes the oldest frame, and passes its reply on to the client.
fn receive_frame(world: &World) -> Result<Option<World>, Violation> {
    if world.link.is_empty() {
        return Ok(None);
    }
    let mut world = world.clone();
    let forwarder = &mut world.forwarder;
    match world.link.remove(0) {
        Frame::Part(reply) | Frame::Reply(reply, _) if reply.request != forwarder.delivered.len() => {
            return Err("a reply is missing or repeated");
        }
        Frame::Part(reply) => forwarder.part = Some(reply.value),
        Frame::Reply(reply, mark) => {
            if forwarder.part.take().is_some_and(|value| value != reply.value) {
                return Err("the halves of a reply differ");
            }
            forwarder.delivered.push(reply.value);
            forwarder.mark = mark.unwrap_or(forwarder.mark);
        }
        // This master has not run the requests behind the blocked one, so they have not harmed it.
        Frame::Blocked(request) => {
            forwarder.attempts = Attempts { once: 0, twice: 0, blocked: Some(request), ..forwarder.attempts };
        }
        Frame::Position(position) => forwarder.position = position,
    }
    Ok(Some(world))
}
