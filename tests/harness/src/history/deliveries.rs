//! Checks the delivery of elements that are handed to one of several workers: by a list that workers pop
//! from, or by a stream that a group reads. Each element must go to one worker. No element may be lost once
//! its addition was acknowledged, and none may come back once its completion was acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::operation::Tick;

/// What happened to elements, as producers and workers saw it.
#[derive(Clone, Default, Debug)]
pub struct Deliveries {
    /// The elements that were added, and whether the producer got an acknowledgement.
    added: BTreeMap<u64, bool>,
    handed_out: BTreeMap<u64, u32>,
    /// When a worker got the acknowledgement that it has finished an element.
    finished: BTreeMap<u64, Tick>,
    /// Elements that a worker reported as finished without getting an answer.
    finished_without_answer: BTreeSet<u64>,
    /// Number of requests for an element that got no answer. Each may have removed an element that no worker
    /// has received.
    lost_answers: usize,
    complaints: Vec<String>,
}

impl Deliveries {
    /// Records that a producer sent `element`, and whether that was acknowledged. Each element is added only
    /// once.
    pub fn added(&mut self, element: u64, is_acknowledged: bool) {
        self.added.insert(element, is_acknowledged);
    }

    /// An element was handed to a worker.
    pub fn handed_out(&mut self, element: u64, worker: u32) {
        if let Some(other) = self.handed_out.insert(element, worker) {
            self.complaints.push(format!("{element} went to worker {other} and to worker {worker}"));
        }
    }

    /// A worker got an element that another one had left unfinished. `asked` is when it sent its request.
    pub fn reassigned(&mut self, element: u64, worker: u32, asked: Tick) {
        if let Some(finished) = self.finished.get(&element).filter(|finished| **finished < asked) {
            self.complaints
                .push(format!("{element} was done at {finished}, and went to worker {worker} after {asked}"));
        }
    }

    /// A worker got the acknowledgement that it has finished an element.
    pub fn finished(&mut self, element: u64, at: Tick) {
        if self.finished.insert(element, at).is_some() {
            self.complaints.push(format!("{element} was done twice"));
        }
    }

    /// A worker reported an element as finished, and got no answer.
    pub fn finished_without_answer(&mut self, element: u64) {
        self.finished_without_answer.insert(element);
    }

    /// Whether a worker has reported the element as finished, with or without an answer.
    pub fn may_be_finished(&self, element: u64) -> bool {
        self.finished.contains_key(&element) || self.finished_without_answer.contains(&element)
    }

    /// Adds a contradiction that the caller has found in the node's answers.
    pub fn complain(&mut self, text: String) {
        self.complaints.push(text);
    }

    /// A worker's request for an element got no answer. It may have removed an element that no worker has
    /// received.
    pub fn answer_lost(&mut self) {
        self.lost_answers += 1;
    }

    /// The elements that workers got.
    pub fn handed_out_elements(&self) -> impl Iterator<Item = u64> {
        self.handed_out.keys().copied()
    }

    /// How many elements were handed out.
    pub fn count(&self) -> usize {
        self.handed_out.len()
    }

    /// Returns all violations. `waiting` are the elements that are still queued at the end; `unfinished` are
    /// the elements that a worker has received and not finished.
    pub fn judge(&self, waiting: &[u64], unfinished: &[u64]) -> Vec<String> {
        let mut complaints = self.complaints.clone();
        let mut left = BTreeSet::new();
        for element in waiting.iter().chain(unfinished) {
            if !left.insert(*element) {
                complaints.push(format!("{element} is there twice"));
            }
            if !self.added.contains_key(element) {
                complaints.push(format!("{element} was never added"));
            }
            if let Some(finished) = self.finished.get(element) {
                complaints.push(format!("{element} was done at {finished}, and is there again"));
            }
        }
        for element in waiting.iter().filter(|element| self.handed_out.contains_key(element)) {
            complaints.push(format!("{element} was handed out, and waits again"));
        }
        let is_gone = |element: &u64| !left.contains(element) && !self.may_be_finished(*element);
        let acknowledged = self.added.iter().filter(|(_, is_acknowledged)| **is_acknowledged);
        let lost: Vec<u64> = acknowledged.map(|(element, _)| *element).filter(is_gone).collect();
        if lost.len() > self.lost_answers {
            complaints
                .push(format!("lost: {lost:?}; lost answers may explain {} of them", self.lost_answers));
        }
        complaints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Deliveries {
        let mut deliveries = Deliveries::default();
        (1..=3).for_each(|element| deliveries.added(element, true));
        deliveries.added(4, false);
        deliveries.handed_out(1, 0);
        deliveries.finished(1, 10);
        deliveries.handed_out(2, 1);
        deliveries
    }

    #[test]
    fn waiting_unfinished_and_done_elements_are_not_reported_as_lost() {
        assert!(three().judge(&[3], &[2]).is_empty());
        assert!(three().judge(&[3, 4], &[2]).is_empty(), "4 was never acknowledged");
        let mut deliveries = three();
        deliveries.finished_without_answer(2);
        assert!(deliveries.judge(&[3], &[]).is_empty());
        deliveries.reassigned(1, 1, 9);
        assert!(deliveries.judge(&[3], &[]).is_empty(), "it was asked for before it was done");
    }

    #[test]
    fn lost_repeated_and_doubly_delivered_elements_are_reported() {
        for (waiting, unfinished, what) in [
            (&[][..], &[2][..], "lost: [3]"),
            (&[3], &[], "lost: [2]"),
            (&[1, 3], &[2], "1 was done at 10"),
            (&[2, 3], &[], "2 was handed out, and waits again"),
            (&[3], &[2, 3], "3 is there twice"),
            (&[3, 7], &[2], "7 was never added"),
        ] {
            let complaints = three().judge(waiting, unfinished);
            assert!(complaints.iter().any(|text| text.starts_with(what)), "{what}: {complaints:?}");
        }
        let with = |work: fn(&mut Deliveries)| {
            let mut deliveries = three();
            work(&mut deliveries);
            deliveries.judge(&[3], &[2]).len()
        };
        assert_eq!(with(|deliveries| deliveries.handed_out(2, 0)), 1);
        assert_eq!(with(|deliveries| deliveries.finished(1, 11)), 1);
        assert_eq!(with(|deliveries| deliveries.reassigned(1, 1, 11)), 1);
    }

    #[test]
    fn a_lost_answer_excuses_one_missing_element() {
        let mut deliveries = three();
        deliveries.answer_lost();
        assert!(deliveries.judge(&[], &[2]).is_empty());
        assert_eq!(deliveries.judge(&[], &[]).len(), 1);
    }
}
