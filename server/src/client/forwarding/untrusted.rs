//! FORMAT: what a master gives to a proxy in place of a value that the proxy must not change (decision 0036).
//! The substitutes have the types of the originals, so a proxy forwards with the same code as a member.
//!
//! | original | substitute |
//! |---|---|
//! | `Start::Moved` | `Start::Sealed`, which also contains the client's id |
//! | `Ticket` | a ticket whose key is the sealed original |
//! | `MovedWait` | a wait whose only argument is the sealed original. The proxy may shorten the remaining time |
//! | `Position` | a position whose epoch is replaced by the tag of the LSN and the epoch, both little-endian |
//!
//! In the other direction, a session's id is replaced by the first 8 bytes of SHA-256(proxy's id | session's
//! id). So a proxy cannot name a session of another forwarder, even if it has learned the id in the notes.

use std::sync::Arc;

use holdfast_ids::{Lsn, NodeId};
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::SessionId;
use holdfast_storage::standby::format::Position;
use ring::digest;

use super::resumption::{MarkDetails, Resumable, Resumption};
use super::seal::{Purpose, Seal};
use super::session_state::{MovedSession, MovedWait, Start};

/// A master accepts frames of at most this many bytes from a proxy.
pub const PROXY_FRAME_BYTES_MAX: usize = 4 << 20;
/// No session reaches this offset, and additions to it cannot overflow.
const OFFSET_MAX: u64 = 1 << 62;

/// Translates between a master's values and those of one proxy.
pub struct Untrusted {
    /// The member's keys.
    pub seal: Arc<Seal>,
    /// The proxy's id.
    pub proxy: NodeId,
}

impl Untrusted {
    /// Seals the state of the client with the id `client`.
    pub fn seal_start(&self, client: u64, start: &mut Start) {
        if let Start::Moved(session) = start {
            let state = self.seal.close(Purpose::Session, self.proxy, &(client, &session)).into();
            *start = Start::Sealed { state, is_blocked: session.blocked.is_some() };
        }
    }

    /// Returns how a proxy's session begins, and the client's id if it has one already. Returns `None` if the
    /// proxy claims a certificate, or a state that no master has given it.
    pub fn open_start(&self, start: Start) -> Option<(Start, Option<u64>)> {
        match start {
            Start::New(None) => Some((start, None)),
            Start::New(Some(_)) | Start::Moved(_) => None,
            Start::Sealed { state, .. } => {
                let (client, session): (u64, Box<MovedSession>) =
                    self.seal.open(Purpose::Session, self.proxy, &state)?;
                Some((Start::Moved(session), Some(client)))
            }
        }
    }

    /// Seals the state and the wait in a mark.
    pub fn seal_mark(&self, client: u64, details: &mut MarkDetails) {
        if let Some(start) = details.state.as_mut().and_then(|state| state.start.as_mut()) {
            self.seal_start(client, start);
        }
        if let Some(wait) = &mut details.blocked {
            let sealed = self.seal.close(Purpose::Wait, self.proxy, wait);
            *wait = MovedWait { left_ms: wait.left_ms, arguments: Some(vec![sealed.into()]), number: 0 };
        }
    }

    /// The substitute for `ticket`.
    pub fn seal_ticket(&self, ticket: &Ticket) -> Ticket {
        let key = self.seal.close(Purpose::Ticket, self.proxy, ticket).into();
        Ticket { key, database: 0, is_from_right: false, holder: 0, issuer: 0, number: 0, count: 0 }
    }

    /// The original of a ticket, if a master has given the ticket to this proxy.
    pub fn open_ticket(&self, ticket: &Ticket) -> Option<Ticket> {
        self.seal.open(Purpose::Ticket, self.proxy, &ticket.key)
    }

    /// The substitute for `position`. A proxy must not choose where a master begins to read its log, because
    /// the bytes of a stored value could then pass for session notes.
    pub fn tag_position(&self, position: Position) -> Position {
        Position { lsn: position.lsn, epoch: self.seal.tags(&bytes_of(position)).next().unwrap_or_default() }
    }

    /// Checks and translates what a proxy says about a session. `position_at` looks up a position in this
    /// master's log. Returns `None` if the proxy has made something up, or if its position is not in that
    /// log.
    pub fn open_resumable(
        &self,
        mut resumable: Resumable,
        position_at: impl FnOnce(Lsn) -> Position,
    ) -> Option<Resumable> {
        let hash =
            digest::digest(&digest::SHA256, &[&self.proxy.0[..], &resumable.id.0.to_le_bytes()].concat());
        resumable.id = SessionId(u64::from_le_bytes(*hash.as_ref().first_chunk()?));
        let Some(resumption) = resumable.resumption.as_deref_mut() else { return Some(resumable) };
        let first_input = resumption.first_input();
        let Resumption { input, output, received, position, blocked, .. } = resumption;
        if first_input > *input || *input > OFFSET_MAX || output > received || *received > OFFSET_MAX {
            return None;
        }
        if let Some(position) = position {
            let original = position_at(Lsn(position.lsn));
            self.seal.tags(&bytes_of(original)).find(|tag| *tag == position.epoch)?;
            *position = original;
        }
        if let Some(wait) = blocked {
            let original: MovedWait =
                self.seal.open(Purpose::Wait, self.proxy, wait.arguments.as_ref()?.first()?)?;
            let left_ms = original.left_ms.map(|ms| ms.min(wait.left_ms.unwrap_or(ms)));
            *wait = MovedWait { left_ms, ..original };
        }
        Some(resumable)
    }
}

fn bytes_of(Position { lsn, epoch }: Position) -> [u8; 16] {
    (u128::from(epoch) << 64 | u128::from(lsn)).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies() -> [Untrusted; 2] {
        let seal = Arc::new(Seal::new([&b"secret"[..]]).unwrap());
        [1, 2].map(|byte| Untrusted { seal: seal.clone(), proxy: NodeId([byte; 20]) })
    }

    #[test]
    fn equal_session_ids_of_two_proxies_name_different_sessions() {
        let claimed = Resumable { id: SessionId(7), resumption: None };
        let [one, other] =
            proxies().map(|it| it.open_resumable(claimed.clone(), |_| Position::default()).unwrap().id);
        assert!(one != other && one != claimed.id);
        assert_eq!(
            one,
            SessionId(7_576_930_476_378_457_547),
            "another version would not find the session's notes"
        );
    }

    #[test]
    fn a_proxy_cannot_make_up_a_position_a_wait_or_impossible_offsets() {
        let [proxy, _] = proxies();
        let position_at = |lsn: Lsn| Position { lsn: lsn.0, epoch: 3 };
        let wait = MovedWait { left_ms: Some(900), arguments: None, number: 5 };
        let mut details = MarkDetails { blocked: Some(wait.clone()), ..MarkDetails::default() };
        proxy.seal_mark(1, &mut details);
        let position = Some(proxy.tag_position(position_at(Lsn(100))));
        let open = |change: fn(&mut Resumption)| {
            let mut resumption =
                Resumption { position, blocked: details.blocked.clone(), ..Resumption::default() };
            change(&mut resumption);
            let resumable = Resumable { id: SessionId(1), resumption: Some(Box::new(resumption)) };
            proxy.open_resumable(resumable, position_at)?.resumption
        };
        let honest =
            open(|it| it.blocked.iter_mut().for_each(|wait| (wait.left_ms, wait.number) = (Some(7), 1)))
                .unwrap();
        assert_eq!(honest.position, Some(position_at(Lsn(100))));
        assert_eq!(honest.blocked, Some(MovedWait { left_ms: Some(7), ..wait }));
        let lies: [fn(&mut Resumption); 7] = [
            |it| it.position.as_mut().unwrap().lsn += 1,
            |it| it.position.as_mut().unwrap().epoch = 3,
            |it| it.blocked = Some(MovedWait { left_ms: None, arguments: None, number: 1 }),
            |it| it.input = u64::MAX,
            |it| it.received = u64::MAX,
            |it| it.output = 1,
            |it| it.transaction_start = Some(1),
        ];
        for (number, lie) in lies.into_iter().enumerate() {
            assert_eq!(open(lie), None, "lie {number}");
        }
    }
}
