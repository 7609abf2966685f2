//! Shortens a sequence that shows a difference.

use std::time::{Duration, Instant};

use super::generator::Sequence;
use super::pair::{Difference, Pair};
use super::step::Step;

/// Returns the shortest sequence that was found, and the difference that it shows. Steps are left out as long
/// as the answers to the same command still differ, for at most `timeout`.
pub fn shrink(
    pair: &mut Pair,
    sequence: &Sequence,
    first: Difference,
    timeout: Duration,
) -> (Vec<Step>, Difference) {
    let (protocol, deadline) = (sequence.protocol, Instant::now() + timeout);
    let mut best = (sequence.steps[..first.after.min(sequence.steps.len())].to_vec(), first);
    let mut shows = |steps: &[Step], name: &str| {
        let found = if Instant::now() < deadline { pair.play(protocol, steps) } else { None };
        found.filter(|difference| difference.name == name)
    };
    let mut length = best.0.len().div_ceil(2);
    while length > 0 {
        let mut at = 0;
        let before = best.0.len();
        while at < best.0.len() {
            let end = (at + length).min(best.0.len());
            let shorter = [&best.0[..at], &best.0[end..]].concat();
            match shows(&shorter, &best.1.name) {
                Some(difference) => best = (shorter, difference),
                None => at = end,
            }
        }
        // Try single steps until none can be left out: without the steps removed just now, others may have
        // become unnecessary.
        if length > 1 || best.0.len() == before {
            length /= 2;
        }
    }
    let mut at = 0;
    while at < best.0.len() {
        let smaller = best.0[at].smaller().into_iter().find_map(|step| {
            let mut steps = best.0.clone();
            steps[at] = step;
            let difference = shows(&steps, &best.1.name)?;
            Some((steps, difference))
        });
        match smaller {
            Some(smaller) => best = smaller,
            None => at += 1,
        }
    }
    best
}
