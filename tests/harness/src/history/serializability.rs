//! Checks that transactions over several lists are strictly serializable. Each transaction appends unique
//! values to lists, or reads their last values. The lists at the end then show the order of all writes, and
//! which write each read has seen. So no search is needed: the history is strictly serializable exactly if
//! these orders and the order in real time have no cycle.

use std::collections::BTreeMap;
use std::fmt;

/// What a transaction does with one list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Appends a value that no other step has.
    Append {
        /// The list.
        list: String,
        /// The value.
        value: String,
        /// The length of the list afterwards, if the client was told.
        length: Option<usize>,
    },
    /// Has read the last value.
    Read {
        /// The list.
        list: String,
        /// `None` if the list was empty.
        last: Option<String>,
    },
}

/// What the client of a transaction was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// It has run. The answer came at this time.
    Committed(u64),
    /// It has not run.
    Refused,
    /// There was no answer. The transaction may have run, or may run at any later time, but only as a whole.
    Unknown,
}

/// A command, a transaction or a script.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// When it was sent.
    pub invoked: u64,
    /// The index of the transaction that was sent before it on its connection, and not answered by then.
    pub follows: Option<usize>,
    /// Its steps in their order. Reads are listed only if they were answered.
    pub steps: Vec<Step>,
    /// What its client was told.
    pub ending: Ending,
}

/// Why a history is not strictly serializable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Anomaly {
    /// This value was appended twice.
    Twice(String),
    /// This value was acknowledged or read, and is not in its place at the end.
    Lost(String),
    /// This value is in a list to which no transaction that may have run appends it.
    Stray(String),
    /// This value is missing, although other values of its transaction are there.
    Partial(String),
    /// Each of these transactions must come before the next one, and the last one before the first.
    Cycle(Vec<usize>),
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Twice(value) => write!(f, "{value} was appended twice"),
            Self::Lost(value) => write!(f, "{value} was acknowledged or read, and is not in its place"),
            Self::Stray(value) => write!(f, "{value} was refused, or sent to another list"),
            Self::Partial(value) => write!(f, "{value} is missing, but a part of its transaction is there"),
            Self::Cycle(cycle) => write!(f, "the transactions {cycle:?} must each come before the next"),
        }
    }
}

/// The list of each value, and the list's length when the value had been appended.
type Places<'a> = BTreeMap<&'a str, (&'a str, usize)>;
/// For each node of a graph, the nodes that must come after it.
type Graph = Vec<Vec<usize>>;

/// Judges transactions, given the lists as they are at the end.
///
/// # Errors
/// The first anomaly that is found.
pub fn check_transactions(
    transactions: &[Transaction],
    lists: &BTreeMap<String, Vec<String>>,
) -> Result<(), Anomaly> {
    let mut places = Places::new();
    for (list, values) in lists {
        for (index, value) in values.iter().enumerate() {
            if places.insert(value, (list, index + 1)).is_some() {
                return Err(Anomaly::Twice(value.clone()));
            }
        }
    }
    let writers = writers(transactions, &places)?;
    let mut graph = order_of_clients(transactions);
    for (index, transaction) in transactions.iter().enumerate() {
        // The length of each list when this transaction used it last.
        let mut own: BTreeMap<&str, usize> = BTreeMap::new();
        for step in &transaction.steps {
            let (list, before, after) = match step {
                Step::Append { list, value, .. } => match places.get(value.as_str()) {
                    Some((_, length)) => (list, length - 1, *length),
                    None => continue,
                },
                Step::Read { list, last: None } => (list, 0, 0),
                Step::Read { list, last: Some(value) } => match places.get(value.as_str()) {
                    Some((is_in, length)) if is_in == list => (list, *length, *length),
                    _ => return Err(Anomaly::Lost(value.clone())),
                },
            };
            let writer = |length: usize| writers.get(&(list.as_str(), length)).copied();
            let is_in_order = match own.insert(list, after) {
                Some(known) => known == before,
                None => writer(before) != Some(index),
            };
            if !is_in_order {
                return Err(Anomaly::Cycle(vec![index]));
            }
            if let Some(earlier) = writer(before).filter(|other| *other != index) {
                graph[earlier].push(index);
            }
            graph[index].extend(writer(after + 1).filter(|other| *other != index));
        }
    }
    match find_cycle(&graph) {
        Some(cycle) => {
            Err(Anomaly::Cycle(cycle.into_iter().filter(|node| *node < transactions.len()).collect()))
        }
        None => Ok(()),
    }
}

/// The transaction that has brought each list to each length.
fn writers<'a>(
    transactions: &[Transaction],
    places: &Places<'a>,
) -> Result<BTreeMap<(&'a str, usize), usize>, Anomaly> {
    let mut writers = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        let (mut has_run, mut missing) = (false, None);
        for step in &transaction.steps {
            let Step::Append { list, value, length } = step else { continue };
            match places.get(value.as_str()) {
                Some((is_in, _)) if is_in != list || transaction.ending == Ending::Refused => {}
                Some(place) if length.is_none_or(|length| length == place.1) => {
                    writers.insert(*place, index);
                    has_run = true;
                }
                _ if matches!(transaction.ending, Ending::Committed(_)) => {
                    return Err(Anomaly::Lost(value.clone()));
                }
                _ => missing = Some(value),
            }
        }
        if let Some(value) = missing.filter(|_| has_run) {
            return Err(Anomaly::Partial(value.clone()));
        }
    }
    match places.iter().find(|(_, place)| !writers.contains_key(place)) {
        Some((value, _)) => Err(Anomaly::Stray((*value).to_owned())),
        None => Ok(writers),
    }
}

/// The graph of the order in real time and on each connection. Its first nodes are the transactions. The
/// others are the times of the answers, linked in a chain, so that no edge is needed for each pair of
/// transactions.
fn order_of_clients(transactions: &[Transaction]) -> Graph {
    let answer = |(index, transaction): (usize, &Transaction)| match transaction.ending {
        Ending::Committed(at) => Some((at, index)),
        Ending::Refused | Ending::Unknown => None,
    };
    let mut answers: Vec<(u64, usize)> = transactions.iter().enumerate().filter_map(answer).collect();
    answers.sort_unstable();
    let first = transactions.len();
    let mut graph = vec![Vec::new(); first + answers.len() + 1];
    for (number, (_, index)) in answers.iter().enumerate() {
        graph[*index].push(first + number + 1);
        graph[first + number].push(first + number + 1);
    }
    for (index, transaction) in transactions.iter().enumerate() {
        graph[first + answers.partition_point(|(at, _)| *at < transaction.invoked)].push(index);
        if let Some(earlier) = transaction.follows {
            graph[earlier].push(index);
        }
    }
    graph
}

/// The nodes of a cycle, in their order.
fn find_cycle(graph: &Graph) -> Option<Vec<usize>> {
    // The number of each node's edges that were followed.
    let mut followed = vec![0; graph.len()];
    let mut is_on_path = vec![false; graph.len()];
    for start in 0..graph.len() {
        let mut path = vec![start];
        while let Some(&node) = path.last() {
            is_on_path[node] = true;
            let Some(&next) = graph[node].get(followed[node]) else {
                is_on_path[node] = false;
                path.pop();
                continue;
            };
            followed[node] += 1;
            if is_on_path[next] {
                return Some(path.into_iter().skip_while(|node| *node != next).collect());
            }
            path.push(next);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::Ending::{Committed, Refused, Unknown};
    use super::*;

    /// `a+1` appends 1 to the list a, `a=1` reads that, and `a=` finds the list empty.
    fn sent(invoked: u64, steps: &str, ending: Ending) -> Transaction {
        let step = |text: &str| {
            let (list, value) = (text[..1].to_owned(), text[2..].to_owned());
            match &text[1..2] {
                "+" => Step::Append { list, value, length: None },
                _ => Step::Read { list, last: Some(value).filter(|value| !value.is_empty()) },
            }
        };
        Transaction { invoked, follows: None, steps: steps.split(' ').map(step).collect(), ending }
    }

    /// Transactions that overlap in time.
    fn at_once(all: &[&str]) -> Vec<Transaction> {
        all.iter().map(|steps| sent(0, steps, Committed(9))).collect()
    }

    /// Judges with the lists a and b, in which each character is a value.
    fn judge(transactions: &[Transaction], a: &str, b: &str) -> Result<(), Anomaly> {
        let list = |name: &str, values: &str| (name.to_owned(), values.chars().map(String::from).collect());
        check_transactions(transactions, &BTreeMap::from([list("a", a), list("b", b)]))
    }

    fn is_cycle(verdict: Result<(), Anomaly>) -> bool {
        matches!(verdict, Err(Anomaly::Cycle(_)))
    }

    #[test]
    fn transactions_that_overlap_may_run_in_any_one_order() {
        let history = at_once(&["a+1 b+2 a=1", "a= a+3 b+4 a+5", "a=5 b=4"]);
        assert_eq!(judge(&history, "351", "42"), Ok(()));
        assert_eq!(judge(&at_once(&["a+1 b+2", "a+3 b+4"]), "13", "42"), Err(Anomaly::Cycle(vec![0, 1])));
    }

    #[test]
    fn write_skew_and_reads_of_half_a_transaction_are_cycles() {
        assert!(is_cycle(judge(&at_once(&["a= b+1", "b= a+2"]), "2", "1")));
        assert!(is_cycle(judge(&at_once(&["a+1 b+2", "a=1 b="]), "1", "2")));
        assert!(is_cycle(judge(&at_once(&["a+1 a+2", "a=1"]), "12", "")));
    }

    #[test]
    fn a_transaction_sees_its_own_writes_in_their_order() {
        for (steps, a) in [("a+1 a=", "1"), ("a=1 a+1", "1"), ("a+1 a+2", "21")] {
            assert!(is_cycle(judge(&at_once(&[steps]), a, "")), "{steps}");
        }
    }

    #[test]
    fn what_was_answered_comes_before_what_was_sent_later() {
        let stale_read =
            |at| [sent(0, "a+1", Committed(2)), sent(0, "b=", Committed(3)), sent(at, "a=", Committed(9))];
        assert_eq!(judge(&stale_read(2), "1", ""), Ok(()));
        assert_eq!(judge(&stale_read(4), "1", ""), Err(Anomaly::Cycle(vec![0, 2])));
    }

    #[test]
    fn a_pipeline_runs_in_its_order() {
        let mut history = at_once(&["a+1", "a+2"]);
        history[1].follows = Some(0);
        assert_eq!(judge(&history, "12", ""), Ok(()));
        assert!(is_cycle(judge(&history, "21", "")));
    }

    #[test]
    fn a_transaction_without_an_answer_runs_at_any_later_time_as_a_whole_or_never() {
        let history = [sent(0, "a+1 b+2", Unknown), sent(5, "a=", Committed(6))];
        assert_eq!(judge(&history, "", ""), Ok(()));
        assert_eq!(judge(&history, "1", "2"), Ok(()));
        assert_eq!(judge(&history, "1", ""), Err(Anomaly::Partial("2".into())));
        assert!(is_cycle(judge(&[sent(0, "a=1", Committed(1)), sent(2, "a+1", Unknown)], "1", "")));
    }

    #[test]
    fn every_value_is_once_in_the_place_that_its_client_was_told() {
        let mut history = at_once(&["a+1"]);
        assert_eq!(judge(&history, "11", ""), Err(Anomaly::Twice("1".into())));
        assert_eq!(judge(&history, "", ""), Err(Anomaly::Lost("1".into())));
        assert_eq!(judge(&history, "", "1"), Err(Anomaly::Stray("1".into())));
        assert_eq!(judge(&[sent(0, "a+1", Refused)], "1", ""), Err(Anomaly::Stray("1".into())));
        assert_eq!(judge(&at_once(&["a=1"]), "", ""), Err(Anomaly::Lost("1".into())));
        history[0].steps = vec![Step::Append { list: "a".into(), value: "1".into(), length: Some(2) }];
        assert_eq!(judge(&history, "1", ""), Err(Anomaly::Lost("1".into())));
    }
}
