//! Messages for a client that are not replies to its requests: published messages, notifications and MONITOR
//! lines. They wait here until the client's own task writes them between two replies.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_ids::Lsn;
use holdfast_protocol::resp::Protocol;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::platform::locks::Mutex;
use smallvec::SmallVec;

/// A run of consecutive messages for the same clients, encoded in RESP3.
#[derive(Default, Debug)]
pub struct Messages {
    /// All messages.
    pub bytes: Vec<u8>,
    /// Where each message begins. The RESP2 encoding differs only in that first byte.
    pub starts: SmallVec<usize, 1>,
    /// The log position that must be committed before these messages are sent.
    pub point: Option<ReplyPoint>,
}

/// Returns the log position that must be committed before a batch of messages is sent, which is the highest
/// of their LSNs. If any of the messages may refer to a write that was discarded since (its reply period has
/// ended), no message of the batch is sent.
pub fn common_point(points: impl IntoIterator<Item = ReplyPoint>) -> Option<ReplyPoint> {
    let points = points.into_iter().filter(|point| point.lsn > Lsn::ZERO);
    points.reduce(|one, other| ReplyPoint {
        lsn: one.lsn.max(other.lsn),
        reply_period: one.reply_period.min(other.reply_period),
    })
}

impl Messages {
    /// Whether this is a CLIENT TRACKING invalidation in the push format that exists only in RESP3.
    pub fn is_of_tracking(&self) -> bool {
        self.bytes.starts_with(b">2\r\n")
    }
}

impl From<Vec<u8>> for Messages {
    /// A single message.
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, starts: SmallVec::from([0]), point: None }
    }
}

/// Messages that wait for a client's own task.
#[derive(Default, Debug)]
pub struct Mailbox {
    messages: Mutex<VecDeque<Arc<Messages>>>,
    bytes: AtomicUsize,
}

impl Mailbox {
    /// Bytes of the waiting messages.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// Moves messages to `out` until about `bytes_max` bytes have been moved. Returns the log position that
    /// must be committed before they are sent ([`common_point`]).
    pub fn take(&self, bytes_max: usize, protocol: Protocol, out: &mut Vec<u8>) -> Option<ReplyPoint> {
        self.take_except(|_, _| false, bytes_max, protocol, out)
    }

    /// Like [`Self::take`], but leaves the messages for which `stays` returns true. `stays` is given the
    /// number of bytes that precede the messages. Messages that are left still count towards `bytes_max`.
    pub fn take_except(
        &self,
        stays: impl Fn(usize, &Messages) -> bool,
        bytes_max: usize,
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Option<ReplyPoint> {
        let mut waiting = self.messages.lock();
        let mut taken = 0;
        let mut left = Vec::new();
        let mut common = None;
        while taken < bytes_max
            && let Some(messages) = waiting.pop_front()
        {
            let Messages { bytes, starts, point } = &*messages;
            taken += bytes.len();
            if stays(taken - bytes.len(), &messages) {
                left.push(messages);
                continue;
            }
            // A notification of a changed key (CLIENT TRACKING) cannot be sent in RESP2, where it would be
            // taken for a reply. This one was queued before the client switched to RESP2, so drop it.
            if protocol == Protocol::Resp2 && messages.is_of_tracking() {
                continue;
            }
            common = common_point(common.into_iter().chain(*point));
            let before = out.len();
            out.extend_from_slice(bytes);
            // MONITOR's lines are the same in both protocols.
            if protocol == Protocol::Resp2 && bytes.first() == Some(&b'>') {
                starts.iter().for_each(|start| out[before + start] = b'*');
            }
        }
        for messages in left.into_iter().rev() {
            taken -= messages.bytes.len();
            waiting.push_front(messages);
        }
        self.bytes.fetch_sub(taken, Ordering::AcqRel);
        common
    }

    /// Adds messages. Returns the total size of the waiting messages, in bytes.
    pub fn put(&self, messages: Arc<Messages>) -> usize {
        let mut waiting = self.messages.lock();
        let length = messages.bytes.len();
        waiting.push_back(messages);
        self.bytes.fetch_add(length, Ordering::AcqRel) + length
    }
}
