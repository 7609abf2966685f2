//! What the checkers can find.

use std::fmt;

/// A violation that a checker can find. Its text is in the report of a run that fails because of it, and in
/// no other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// A set lacks elements whose addition was acknowledged, or has elements that were never added.
    Acknowledged,
    /// A register's history has no order that explains it.
    History,
    /// Two masters of a shard served at the same time.
    TwoMasters,
    /// Two members whose logs end at the same point hold different data.
    EqualPositions,
    /// A master does not answer writes, although no fault is left that would excuse it.
    WritesHang,
    /// A node does not start, because its disk does not hold what it should.
    DoesNotStart,
    /// The cluster does not become whole again, though all nodes run.
    NotWhole,
    /// A job went to two workers, was lost, or came back.
    Jobs,
    /// Only a part of a script's changes is there, or the changes were lost.
    Scripts,
    /// An event went to two consumers of a group, was lost, or came back.
    Events,
    /// Two holders of a lock have the same token, or a later one has a lower token.
    Tokens,
    /// A message tells of a write that was taken back.
    Messages,
    /// Members of a partitioned sorted set were lost, changed twice, or left out of a reply.
    PartitionedSet,
    /// A client waited for longer than allowed while slots were handed over.
    LongWait,
    /// A node panics because an invariant is violated, for example when Raft notices that committed entries
    /// are gone.
    Panic,
    /// A process that runs on a copy of a node's directory was accepted as that node, although the original
    /// is alive.
    CopyTakesPart,
    /// A node accepted an old password and served data, after the change of the password was acknowledged.
    OldPassword,
    /// One wrong clock has made a key expire early, or has changed its time to live.
    WrongTtl,
    /// A restore from the archive gives wrong data for a moment, or a moment that must be restorable is not.
    Archive,
    /// Transactions are not strictly serializable.
    Transactions,
    /// A request that was sent once has run twice.
    RanTwice,
    /// A read shows a write that its client has sent after it, as if the read had run a second time.
    ReadRanAgain,
    /// A client got another reply than a request has when it runs once, in its place.
    WrongReply,
    /// A request has run and got no answer, although no member has crashed.
    Unanswered,
    /// A client of a replica set got an error that a lone Redis would not give.
    ErrorReply,
    /// A connection was closed or fell silent, although its session should have survived.
    Closed,
    /// A connection has lost its database, name, open transaction or blocked command.
    Session,
    /// A subscriber got a message twice, or missed one although its connection stayed open.
    Subscriber,
    /// A witness has keys.
    WitnessHasData,
    /// A byte of a reply has left a node before the LSN that it depends on was committed.
    EarlyByte,
    /// A replica set has answered otherwise than a lone node, or has other data after the same requests.
    UnlikeLoneNode,
    /// What a client can read has changed in a restart, a failover or a rollback.
    Forgotten,
    /// A request without declared keys has shown older data than were acknowledged before it was sent.
    StaleRead,
    /// A search has shown no moment between its request and its reply, or one that a failover took back.
    Search,
    /// A fork of the cluster's history went unnoticed, or the cluster has not recovered from it.
    Fork,
    /// Writes that one of two regions has not lost itself are in neither cluster, and in no quarantine.
    LastCopy,
    /// A standby's status was OK, but its data were not its source's as of the moment named.
    FalseOk,
    /// Both regions took writes, and neither said so.
    NoAlarm,
    /// A master has acknowledged a write that no other member had, although it must not go on alone.
    OneCopy,
    /// A master has taken writes much faster than its replicas could, so its uncommitted log kept growing.
    Backlog,
}

impl Finding {
    /// Its text in a report.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged additions",
            Self::History => "history",
            Self::TwoMasters => "two masters at a time",
            Self::EqualPositions => "members at the same point differ",
            Self::WritesHang => "writes hang",
            Self::DoesNotStart => "a node does not start",
            Self::NotWhole => "not available again",
            Self::Jobs => "jobs of a queue",
            Self::Scripts => "entries of scripts",
            Self::Events => "events of a group",
            Self::Tokens => "tokens of a lock",
            Self::Messages => "messages heard",
            Self::PartitionedSet => "members of a partitioned set",
            Self::LongWait => "a client waited for slots that move",
            Self::Panic => "something panicked in the simulation",
            Self::CopyTakesPart => "a copy takes part beside its node",
            Self::OldPassword => "an old password opens a node",
            Self::WrongTtl => "a wrong clock has changed a time to live",
            Self::Archive => "the archive",
            Self::Transactions => "transactions over several lists",
            Self::RanTwice => "a request ran twice",
            Self::ReadRanAgain => "a read shows a later write",
            Self::WrongReply => "a reply is wrong",
            Self::Unanswered => "a request ran without an answer",
            Self::ErrorReply => "a plain client got an error",
            Self::Closed => "a connection has ended",
            Self::Session => "a session has changed",
            Self::Subscriber => "messages of a subscriber",
            Self::WitnessHasData => "a witness has data",
            Self::EarlyByte => "a byte has left before its LSN was committed",
            Self::UnlikeLoneNode => "unlike a lone node",
            Self::Forgotten => "what a client reads has changed",
            Self::StaleRead => "a read without keys is stale",
            Self::Search => "a search shows no lasting moment",
            Self::Fork => "a fork of the history",
            Self::LastCopy => "the last copy of writes is gone",
            Self::FalseOk => "a standby's OK is false",
            Self::NoAlarm => "two regions take writes without an alarm",
            Self::OneCopy => "a write was acknowledged on one copy",
            Self::Backlog => "writers are not slowed down",
        }
    }

    /// Whether the text `failure` of a failed run reports this finding.
    pub fn is_in(self, failure: &str) -> bool {
        let begins = |line: &str| line.starts_with(self.text());
        failure.lines().any(begins) || failure.strip_prefix("a panic: ").is_some_and(begins)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}
