//! Decides whether two replies say the same. They may differ where time has passed between them, and in the
//! order of what Redis keeps without order.

use holdfast_server::command_table::{CommandId, Flag};

use super::normalize::{normalized, unit_of_time_ms};
use super::reply::Reply;
use super::step::Words;

/// Largest difference of a time to live between the two servers, in ms. They are asked one after the other.
const APART_MS: i64 = 30_000;

/// The request that a reply answers.
#[derive(Clone, Debug)]
pub enum Question {
    /// A command.
    Call(Words),
    /// Several commands whose replies come in one array: a transaction or a script.
    Several(Vec<Question>),
}

/// Whether the node's reply says the same as one of the peers' replies. In a transaction or a script, each
/// command may be answered like another peer.
pub fn same_as_one(question: &Question, ours: &Reply, theirs: &[&Reply]) -> bool {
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
                    Some(question) => same_as_one(question, ours, &theirs),
                    None => theirs.contains(&ours),
                }
            };
            !arrays.is_empty() && ours.iter().enumerate().all(is_same)
        }
        (Question::Several(_), ours) => theirs.contains(&ours),
        (Question::Call(words), ours) => theirs.iter().any(|theirs| same(words, ours, theirs)),
    }
}

/// Whether a peer that has answered so still has the node's data: it has done the same, or both have changed
/// nothing.
pub fn keeps_step(question: &Question, ours: &Reply, theirs: &Reply) -> bool {
    match (question, ours, theirs) {
        (_, Reply::Error(_), Reply::Error(_)) => true,
        (Question::Several(questions), Reply::Array(ours), Reply::Array(theirs)) => {
            let mut replies = questions.iter().zip(ours.iter().zip(theirs));
            replies.all(|(question, (ours, theirs))| keeps_step(question, ours, theirs))
        }
        (Question::Several(_), ours, theirs) => ours == theirs,
        (Question::Call(words), ours, theirs) => {
            let only_reads = |id: CommandId| id.spec().has(Flag::Readonly);
            same(words, ours, theirs) || CommandId::lookup(&words[0]).is_some_and(only_reads)
        }
    }
}

/// Whether both replies to this command say the same.
fn same(words: &Words, ours: &Reply, theirs: &Reply) -> bool {
    match (unit_of_time_ms(words), ours, theirs) {
        _ if ours == theirs => true,
        (Some(unit_ms), Reply::Integer(ours @ 0..), Reply::Integer(theirs @ 0..)) => {
            (ours - theirs).abs().saturating_mul(unit_ms) <= APART_MS
        }
        _ if may_differ(words, ours, theirs) => true,
        _ => normalized(words, ours.clone()) == normalized(words, theirs.clone()),
    }
}

/// Whether both replies are right although they differ.
fn may_differ(words: &Words, ours: &Reply, theirs: &Reply) -> bool {
    match (words[0].to_ascii_lowercase().as_slice(), ours, theirs) {
        // DBSIZE counts expired keys until something has accessed them.
        (b"dbsize", Reply::Integer(_), Reply::Integer(_)) => true,
        // Small sets and lists are encoded as a listpack since Redis 7.2; older versions use a hashtable and
        // a quicklist.
        (b"object", Reply::Bulk(ours), Reply::Bulk(theirs)) => {
            ours == "listpack" && (theirs == "hashtable" || theirs == "quicklist")
        }
        _ => false,
    }
}
