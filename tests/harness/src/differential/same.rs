//! Decides whether replies are equivalent. They may differ in values that depend on the time, in the order of
//! unordered collections, and in the few ways that `may_differ` lists with their reasons.

use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_test_support::normalize::{normalized, unit_of_time_ms, without_advice};
use holdfast_test_support::reply::Reply;

use super::step::Args;

/// Largest difference of a time to live between two servers, in ms. One may be much later than the other.
const APART_MS: i64 = 30_000;

/// The request that a reply answers.
#[derive(Clone, Debug)]
pub enum Question {
    /// A command.
    Call(Args),
    /// Several commands whose replies come in one array: a transaction or a script.
    Several(Vec<Question>),
}

/// Compares the node's replies with those of its peers.
#[derive(Clone, Copy)]
pub struct Judge {
    /// Whether the peers are the versions that holdfast follows. With older peers the comparison is less
    /// strict.
    pub has_recent_peers: bool,
}

impl Judge {
    /// Whether the node's reply says the same as one of the peers' replies. In a transaction or a script,
    /// each command's reply may match a different peer.
    pub fn same_as_one(self, question: &Question, ours: &Reply, theirs: &[&Reply]) -> bool {
        match (question, ours) {
            (Question::Several(questions), Reply::Array(ours)) => {
                let arrays = theirs.iter().filter_map(|reply| match reply {
                    Reply::Array(replies) if replies.len() == ours.len() => Some(replies),
                    _ => None,
                });
                let arrays: Vec<&Vec<Reply>> = arrays.collect();
                let is_same = |(index, ours): (usize, &Reply)| {
                    let theirs: Vec<&Reply> = arrays.iter().map(|replies| &replies[index]).collect();
                    match questions.get(index) {
                        Some(question) => self.same_as_one(question, ours, &theirs),
                        None => theirs.contains(&ours),
                    }
                };
                !arrays.is_empty() && ours.iter().enumerate().all(is_same)
            }
            (Question::Several(_), Reply::Error(ours)) => theirs
                .iter()
                .any(|theirs| matches!(theirs, Reply::Error(theirs) if same_script_error(ours, theirs))),
            (Question::Several(_), ours) => theirs.contains(&ours),
            (Question::Call(args), ours) => theirs.iter().any(|theirs| self.same(args, ours, theirs)),
        }
    }

    /// Whether a peer that replied `theirs` still has the same data as the node: both made the same change,
    /// or neither changed anything.
    pub fn keeps_step(self, question: &Question, ours: &Reply, theirs: &Reply) -> bool {
        match (question, ours, theirs) {
            // A peer that refuses to queue a command will refuse the whole transaction.
            (_, Reply::Simple(ours), Reply::Error(_)) if ours == "QUEUED" => false,
            (Question::Call(_), Reply::Error(_), Reply::Error(_)) => true,
            // If the errors differ, the script may have stopped at different commands.
            (Question::Several(_), Reply::Error(ours), Reply::Error(theirs)) => {
                same_script_error(ours, theirs)
            }
            (Question::Several(questions), Reply::Array(ours), Reply::Array(theirs)) => {
                let mut replies = questions.iter().zip(ours.iter().zip(theirs));
                replies.all(|(question, (ours, theirs))| self.keeps_step(question, ours, theirs))
            }
            (Question::Several(_), ours, theirs) => ours == theirs,
            (Question::Call(args), ours, theirs) => {
                let only_reads = |id: CommandId| id.spec().has(Flag::Readonly);
                self.same(args, ours, theirs) || CommandId::lookup(&args[0]).is_some_and(only_reads)
            }
        }
    }

    /// Whether both replies to this command say the same.
    fn same(self, args: &Args, ours: &Reply, theirs: &Reply) -> bool {
        let normal = |reply: &Reply| normalized(args, reply.clone());
        let is_xinfo = args[0].eq_ignore_ascii_case(b"xinfo");
        match (unit_of_time_ms(args), ours, theirs) {
            _ if ours == theirs => true,
            (Some(unit_ms), Reply::Integer(ours @ 0..), Reply::Integer(theirs @ 0..)) => {
                (ours - theirs).abs().saturating_mul(unit_ms) <= APART_MS
            }
            _ if may_differ(args, ours, theirs) => true,
            _ if is_xinfo && self.has_recent_peers => has_fields_of(ours, theirs),
            _ if is_xinfo => has_fields_of(&normal(ours), &normal(theirs)),
            _ => normal(ours) == normal(theirs),
        }
    }
}

/// Whether both replies are right although they differ: the deliberate differences.
fn may_differ(args: &Args, ours: &Reply, theirs: &Reply) -> bool {
    match (args[0].to_ascii_lowercase().as_slice(), ours, theirs) {
        // DBSIZE counts expired keys until something has accessed them.
        (b"dbsize", Reply::Integer(_), Reply::Integer(_)) => true,
        (b"object", Reply::Bulk(ours), Reply::Bulk(theirs)) => matches!(
            (ours.as_str(), theirs.as_str()),
            // Small sets and lists are encoded as a listpack since Redis 7.2; older versions use a hashtable
            // and a quicklist.
            ("listpack", "hashtable" | "quicklist")
            // In a peer, a string's encoding depends on the command that made it. holdfast derives it from
            // the content.
            | ("embstr" | "int", "raw")
            | ("int", "embstr")
        ),
        (_, Reply::Error(ours), Reply::Error(theirs)) => is_about_fields(ours, theirs),
        _ => false,
    }
}

/// Whether both errors refuse the `FIELDS numfields` of a command for hash fields. The peers have other texts
/// for each of these commands, and they differ from each other. holdfast has one parser for all.
fn is_about_fields(ours: &str, theirs: &str) -> bool {
    let errors = [ours, theirs];
    errors.iter().all(|error| error.starts_with("ERR "))
        && errors.iter().any(|error| error.to_lowercase().contains("fields"))
}

/// Whether two errors that end a script say the same. After the message, holdfast names the script as Redis
/// does. Valkey leaves its name out.
fn same_script_error(ours: &str, theirs: &str) -> bool {
    let messages = ours.split_once(" script: ").zip(theirs.split_once(" script: on @"));
    without_advice(ours) == without_advice(theirs)
        || is_about_fields(ours, theirs)
        || messages.is_some_and(|((ours, _), (theirs, _))| ours == theirs)
}

/// Whether our reply to XINFO has all fields of theirs, with the same values. holdfast has the fields of both
/// peers, and a script returns them in any order.
fn has_fields_of(ours: &Reply, theirs: &Reply) -> bool {
    let ((Reply::Array(our), Reply::Array(their)) | (Reply::Map(our), Reply::Map(their))) = (ours, theirs)
    else {
        return ours == theirs;
    };
    match their.first() {
        Some(Reply::Bulk(_)) => their.chunks(2).all(|field| our.chunks(2).any(|own| own == field)),
        _ => {
            our.len() == their.len()
                && our.iter().zip(their).all(|(ours, theirs)| has_fields_of(ours, theirs))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUDGE: Judge = Judge { has_recent_peers: true };

    fn call(name: &str) -> Question {
        Question::Call(vec![name.into(), b"key".to_vec()])
    }

    fn numbers(numbers: [i64; 2]) -> Reply {
        Reply::Array(numbers.map(Reply::Integer).to_vec())
    }

    #[test]
    fn each_command_of_a_transaction_must_be_answered_like_some_peer() {
        let question = Question::Several(vec![call("strlen"), call("incr")]);
        let peers = [&numbers([1, 2]), &numbers([3, 4])];
        assert!(JUDGE.same_as_one(&question, &numbers([1, 4]), &peers));
        assert!(!JUDGE.same_as_one(&question, &numbers([1, 3]), &peers));
    }

    #[test]
    fn a_peer_is_out_of_step_after_another_write_but_not_after_another_read() {
        let question = Question::Several(vec![call("strlen"), call("incr")]);
        assert!(JUDGE.keeps_step(&question, &numbers([1, 4]), &numbers([3, 4])));
        assert!(!JUDGE.keeps_step(&question, &numbers([1, 4]), &numbers([1, 2])));
    }
}
