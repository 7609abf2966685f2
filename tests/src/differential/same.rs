//! Decides whether two replies say the same. They may differ where time has passed between them, and in the
//! order of what Redis keeps without order.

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

/// Whether both replies say the same.
pub fn same(question: &Question, ours: &Reply, theirs: &Reply) -> bool {
    match (question, ours, theirs) {
        (Question::Several(questions), Reply::Array(ours), Reply::Array(theirs)) => {
            let is_same = |(index, (ours, theirs)): (usize, (&Reply, &Reply))| match questions.get(index) {
                Some(question) => same(question, ours, theirs),
                None => ours == theirs,
            };
            ours.len() == theirs.len() && ours.iter().zip(theirs).enumerate().all(is_same)
        }
        (Question::Several(_), ours, theirs) => ours == theirs,
        (Question::Call(words), ours, theirs) => match (unit_of_time_ms(words), ours, theirs) {
            (Some(unit_ms), Reply::Integer(ours @ 0..), Reply::Integer(theirs @ 0..)) => {
                (ours - theirs).abs().saturating_mul(unit_ms) <= APART_MS
            }
            _ if may_differ(words, ours, theirs) => true,
            _ => normalized(words, ours.clone()) == normalized(words, theirs.clone()),
        },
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
