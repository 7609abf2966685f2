//! FORMAT: the messages on a link that forwards clients. A frame of kind Clients has one message or more.
//! Numbers are little-endian.
//!
//! ```text
//! 0      1         9        13
//! | kind | channel | length | body … |
//! ```
//!
//! [`Kind`] says what each body is. Structs are MessagePack arrays of their fields. A new field goes to the
//! end and has a default. A member that cannot read a message closes the link, and its clients connect again.
//!
//! [`Kind`]: crate::client::forwarding::messages::Kind

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::resumption::Resumable;
pub use super::session_state::{
    Carried, MovedLogin, MovedObservations, MovedSession, MovedTracking, MovedTransaction, MovedWait, Start,
};

/// Bytes before the body of a message.
pub const HEADER_BYTES: usize = 13;
/// The flow-control window after login: bytes that one side of a channel may send ahead of what the other has
/// consumed.
pub const WINDOW_BYTES: usize = 256 << 10;
/// The number of bytes that one [`Kind::Credit`] allows the other side to send. Each side of a new channel
/// starts with one credit.
pub const CREDIT_BYTES: usize = WINDOW_BYTES / 8;

/// The type of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// To the master: a channel begins. The body is an [`Opening`].
    Open = 1,
    /// Bytes from the client, or for the client.
    Data = 2,
    /// Flow control: the sender of this message has room for [`CREDIT_BYTES`] more bytes.
    Credit = 3,
    /// To the master: the client has closed its side.
    End = 4,
    /// To the master: no more data follow, and the forwarding member asks for the session back.
    Recall = 5,
    /// The answer to `Recall`, sent after the last reply. The body is a [`Carried`]. The channel has ended.
    Return = 6,
    /// The connection has ended. The body is not empty if the client has been sent all its replies.
    Close = 7,
    /// To the successor in a handover: the text of a script from SCRIPT LOAD.
    LoadedScript = 8,
    /// To the successor in a handover: the text of a script from EVAL.
    EvaluatedScript = 9,
    /// To the successor, after the scripts. The body is a [`Handover`].
    Handover = 10,
    /// The link still works. Both sides send it from time to time while the link has channels.
    Alive = 11,
    /// The first answer to [`Kind::Recall`] if the client has logged in. It allows the forwarding member to
    /// read the client's further input, and to keep that input for the next master. An unauthenticated client
    /// gets no memory for this purpose.
    ReadAhead = 12,
    /// To the master: the forwarding member is stopping, so the client's blocking commands must take no more
    /// elements. The master echoes this message once it is running commands and the last popped element is on
    /// its way to the client.
    Stopping = 13,
    /// To the master: the forwarding member wants to close the connection. The master echoes this message
    /// when the client has no open transaction, and runs no request of the client after that.
    Closing = 14,
    /// From the master: the data sent so far complete a reply that contains elements in flight. The body is
    /// the `Ticket` of these elements.
    Ticket = 15,
    /// To a master, from any node: reports whether a client has received the popped elements of a ticket. The
    /// body is a `Fate` and a `Ticket`.
    Fate = 16,
    /// From the master: a check that the member is alive. The master holds popped elements back until the
    /// member has echoed this message.
    Probe = 17,
    /// From a master, repeatedly while a long script runs: the master may not be reading its existing links.
    /// The body is a number that is different for each such script.
    Busy = 18,
    /// To a busy master, on a new link: a client has sent SCRIPT KILL or FUNCTION KILL on an older link. The
    /// body is the client's id, and `true` for FUNCTION KILL.
    Kill = 19,
    /// From the master: the session can be resumed from this point. The body is a `Mark`. This kind and the
    /// following ones are used only after an [`Opening`] with [`Opening::resumable`].
    Mark = 20,
    /// To the master: what the forwarder has received. The body is a `Confirmation`.
    Confirm = 21,
    /// From the master: where a search for session notes may begin. The body is a `Positions`.
    Positions = 22,
    /// From the master: the session is resumed, and continues with the input at this offset (u64).
    Resumed = 23,
    /// The channel has ended, but the session may be resumed on the next master.
    Interrupt = 24,
    /// From the master: as `Interrupt`, but this master can also resume the session itself, if it begins to
    /// serve again in the same epoch.
    Suspend = 25,
}

/// One message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// Its type.
    pub kind: Kind,
    /// The number that the forwarding member has given the channel. It is 0 for messages that do not concern
    /// a particular client.
    pub channel: u64,
    /// The message's body, which is shorter than 4 GiB.
    pub body: &'a [u8],
}

impl<'a> Message<'a> {
    /// Appends the message to a frame's body.
    pub fn write(self, frame: &mut Vec<u8>) {
        let length = u32::try_from(self.body.len()).expect("no frame is that long");
        frame.push(self.kind as u8);
        frame.extend_from_slice(&self.channel.to_le_bytes());
        frame.extend_from_slice(&length.to_le_bytes());
        frame.extend_from_slice(self.body);
    }

    /// Removes the first message from a frame's body and returns it. Returns `None` if the message is
    /// truncated or of an unknown kind.
    pub fn read(frame: &mut &'a [u8]) -> Option<Self> {
        use Kind::*;
        const KINDS: [Kind; 25] = [
            Open,
            Data,
            Credit,
            End,
            Recall,
            Return,
            Close,
            LoadedScript,
            EvaluatedScript,
            Handover,
            Alive,
            ReadAhead,
            Stopping,
            Closing,
            Ticket,
            Fate,
            Probe,
            Busy,
            Kill,
            Mark,
            Confirm,
            Positions,
            Resumed,
            Interrupt,
            Suspend,
        ];
        let (number, rest) = frame.split_first()?;
        let kind = *KINDS.get(usize::from(*number).checked_sub(1)?)?;
        let (channel, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        *frame = rest;
        Some(Self { kind, channel: u64::from_le_bytes(*channel), body })
    }
}

/// The body of [`Kind::Open`], which describes a forwarded client whose session the master is asked to host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opening {
    /// Its CLIENT ID.
    pub id: u64,
    /// The address that the client has connected from.
    pub address: SocketAddr,
    /// The address that the client has connected to.
    pub local_address: SocketAddr,
    /// When the client connected (wall clock, ms).
    pub connected_at_ms: u64,
    /// The epoch in which the forwarding member believes the receiver to be master.
    pub epoch: u64,
    /// How its session begins.
    pub start: Start,
    /// The number by which the tickets for popped elements identify the process of the forwarding member.
    #[serde(default)]
    pub holder: u32,
    /// Set if the session is to survive an election. This needs format level 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumable: Option<Resumable>,
}

/// The last message of a master during a handover. The master runs no command after sending it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Handover {
    /// The epoch of the master that is handing over.
    pub epoch: u64,
    /// The number of moving sessions that the successor has to wait for. The message is sent again when one
    /// of these clients disconnects.
    pub subscribers: u64,
}

#[cfg(test)]
mod tests {
    use holdfast_net::wire::body;
    use holdfast_storage::slots::in_flight::Ticket;
    use holdfast_test_support::samples;
    use serde_bytes::ByteBuf;

    use super::*;
    use crate::client::delivery::Fate;

    #[test]
    fn bodies_have_the_bytes_of_the_samples_and_can_grow() {
        let text = |text: &str| ByteBuf::from(text);
        let tracking = MovedTracking {
            mode: 3,
            no_loop: true,
            redirect: Some(9),
            prefixes: vec![text("p")],
            is_caching_set: false,
        };
        let session = MovedSession {
            epoch: 7,
            login: Some(MovedLogin { user: "app".into(), passwords: Some(vec!["5e".into()]) }),
            is_resp3: true,
            database: 3,
            name: text("name"),
            library: (text("lib"), text("1")),
            reply_mode: 2,
            no_touch: true,
            no_evict: false,
            transaction: Some(MovedTransaction {
                queue: vec![vec![text("PING")]],
                failed: true,
                selected: Some(4),
            }),
            has_watched_key_changed: true,
            subscriptions: ["a", "b*", "c"].map(|name| vec![text(name)]),
            blocked: Some(MovedWait { left_ms: Some(5), arguments: Some(vec![text("XREAD")]), number: 6 }),
            observed: Some(MovedObservations {
                watched: vec![(3, text("key"), 8)],
                tracking: Some(tracking),
                is_redirect_target: true,
                is_monitor: false,
            }),
        };
        let carried = Carried { start: Start::Moved(Box::new(session)), unread: b"PING".to_vec() };
        let opening = Opening {
            id: 1,
            address: "10.0.0.9:40000".parse().unwrap(),
            local_address: "[::1]:6379".parse().unwrap(),
            connected_at_ms: 2,
            epoch: 7,
            start: Start::New(Some(vec!["app".into()])),
            holder: 3,
            resumable: None,
        };
        let key = b"queue".as_slice().into();
        let ticket =
            Ticket { key, database: 1, is_from_right: true, holder: 2, issuer: 3, number: 4, count: 5 };
        let fates = [Fate::Received, Fate::Closed, Fate::NotReceived, Fate::Held, Fate::Reset];
        let written = [
            ("Open".to_owned(), body::encode(&opening).unwrap()),
            samples::of_growing("Return", &carried, body::decode),
            samples::of_growing("Handover", &Handover { epoch: 7, subscribers: 2 }, body::decode),
            samples::of_growing("Ticket", &ticket, body::decode),
            samples::of_growing("Fate", &fates, body::decode),
        ];
        samples::check("forwarding", &written);
        assert_eq!(body::decode::<Opening>(&written[0].1).unwrap(), opening);
        // The field after those of version 1.0 is taken, so only a message with that field can grow.
        let resumable =
            Resumable { id: holdfast_storage::slots::session_notes::SessionId(8), resumption: None };
        samples::check_growth(&Opening { resumable: Some(resumable), ..opening }, body::decode);
    }

    #[test]
    fn known_messages_have_the_bytes_that_they_had_in_version_1() {
        let handover = body::encode(&Handover { epoch: 7, subscribers: 2 }).unwrap();
        let session =
            MovedSession { epoch: 7, database: 3, has_watched_key_changed: true, ..MovedSession::default() };
        let carried = Carried { start: Start::Moved(Box::new(session)), unread: b"PING".to_vec() };
        let carried = body::encode(&carried).unwrap();
        let messages = [
            Message { kind: Kind::Handover, channel: 0, body: &handover },
            Message { kind: Kind::Return, channel: 258, body: &carried },
        ];
        let mut frame = Vec::new();
        messages.iter().for_each(|message| message.write(&mut frame));
        let known = b"\x0a\0\0\0\0\0\0\0\0\x03\0\0\0\x92\x07\x02\x06\x02\x01\0\0\0\0\0\0\x25\0\0\0\
            \x92\x81\xa5Moved\x9e\x07\xc0\xc2\x03\xc4\0\x92\xc4\0\xc4\0\0\xc2\xc2\xc0\xc3\x93\x90\x90\x90\xc0\xc0\
            \xc4\x04PING";
        assert_eq!(frame, known);
        let mut rest = &frame[..];
        assert_eq!(messages.map(|_| Message::read(&mut rest)), messages.map(Some));
        for length in 0..HEADER_BYTES + handover.len() {
            assert_eq!(Message::read(&mut &frame[..length]), None, "cut after {length} bytes");
        }
    }
}
