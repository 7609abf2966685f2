//! Checks locks with fencing tokens. Two owners never have the same token, and each new token is higher than
//! all that were granted before. Writes that were made under tokens are stored in the order of the tokens.

use std::collections::BTreeMap;

use super::operation::Tick;

/// A lock that was granted.
#[derive(Clone, Debug)]
struct Held {
    owner: String,
    token: i64,
    asked: Tick,
    answered: Tick,
}

/// How a write under a token ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FencedWrite {
    /// It was acknowledged.
    Written,
    /// It was refused.
    Refused,
    /// There was no answer.
    Unknown,
}

/// What the holders of one lock saw.
#[derive(Clone, Default, Debug)]
pub struct FencingTokens {
    held: Vec<Held>,
    writes: BTreeMap<(i64, u64), FencedWrite>,
}

impl FencingTokens {
    /// An owner got the lock, for the first time or again. It sent the request at `asked` and had the answer
    /// at `answered`.
    pub fn granted(&mut self, owner: &str, token: i64, asked: Tick, answered: Tick) {
        self.held.push(Held { owner: owner.to_owned(), token, asked, answered });
    }

    /// Records the outcome of write `number`, which was made under `token`.
    pub fn ended_write(&mut self, token: i64, number: u64, how: FencedWrite) {
        self.writes.insert((token, number), how);
    }

    /// Number of grants.
    pub fn count(&self) -> usize {
        self.held.len()
    }

    /// Returns all violations. `written` are the writes that are stored at the end, in their order.
    pub fn judge(&self, written: &[(i64, u64)]) -> Vec<String> {
        let mut complaints = Vec::new();
        let mut owners: BTreeMap<i64, &str> = BTreeMap::new();
        for held in &self.held {
            let owner = owners.entry(held.token).or_insert(&held.owner);
            if *owner != held.owner {
                complaints.push(format!("{owner} and {} have the token {}", held.owner, held.token));
            }
        }
        let mut by_answer: Vec<&Held> = self.held.iter().collect();
        by_answer.sort_by_key(|held| held.answered);
        let mut by_question = by_answer.clone();
        by_question.sort_by_key(|held| held.asked);
        let (mut earlier, mut highest) = (by_answer.into_iter().peekable(), None::<&Held>);
        for held in by_question {
            while let Some(before) = earlier.next_if(|before| before.answered < held.asked) {
                highest = highest.filter(|highest| highest.token >= before.token).or(Some(before));
            }
            if let Some(highest) = highest.filter(|highest| highest.token > held.token) {
                let (before, after) = (highest.token, held.token);
                complaints.push(format!("{} got {after} after {} had {before}", held.owner, highest.owner));
            }
        }
        for pair in written.windows(2).filter(|pair| pair[0].0 > pair[1].0) {
            complaints.push(format!("{:?} was written after {:?}", pair[1], pair[0]));
        }
        for (write, how) in &self.writes {
            let times = written.iter().filter(|there| *there == write).count();
            if times > 1
                || times == 0 && *how == FencedWrite::Written
                || times > 0 && *how == FencedWrite::Refused
            {
                complaints.push(format!("the write {write:?} ({how:?}) is there {times} times"));
            }
        }
        complaints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rising_tokens_and_ordered_writes_are_accepted() {
        let mut tokens = FencingTokens::default();
        tokens.granted("a", 5, 0, 2);
        tokens.granted("a", 5, 3, 4);
        tokens.granted("b", 9, 5, 8);
        // c sent its request before b had its answer, so c may have the lower token.
        tokens.granted("c", 7, 6, 9);
        tokens.ended_write(5, 1, FencedWrite::Written);
        tokens.ended_write(5, 2, FencedWrite::Refused);
        tokens.ended_write(9, 1, FencedWrite::Unknown);
        assert!(tokens.judge(&[(5, 1), (9, 1)]).is_empty());
        assert!(tokens.judge(&[(5, 1)]).is_empty());
        for written in [&[][..], &[(5, 1), (5, 1)], &[(5, 1), (5, 2)], &[(9, 1), (5, 1)]] {
            assert_eq!(tokens.judge(written).len(), 1, "{written:?}");
        }
    }

    #[test]
    fn shared_and_falling_tokens_are_reported() {
        let mut tokens = FencingTokens::default();
        tokens.granted("a", 5, 0, 2);
        tokens.granted("b", 5, 1, 3);
        assert_eq!(tokens.judge(&[]).len(), 1);
        let mut tokens = FencingTokens::default();
        tokens.granted("a", 5, 0, 2);
        tokens.granted("b", 9, 3, 4);
        tokens.granted("c", 7, 5, 6);
        assert_eq!(tokens.judge(&[]).len(), 1);
    }
}
