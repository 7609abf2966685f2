//! Sends requests to the masters of their slots. A request that a node refuses without running it is retried
//! until the slot's master answers or the timeout expires. So a command waits for the end of a failover or a
//! slot migration. A request whose outcome is unknown is retried only if it is safe to run twice.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_cluster::gossip::view::Owner;
use holdfast_commands::context::CommandResult;
use holdfast_commands::partitioned_set::SetId;
use holdfast_ids::{NodeId, SlotId};
use holdfast_protocol::command_table::CommandError;
use holdfast_protocol::resp::Answer;
use holdfast_protocol::resp::as_client::write_request;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::ask::{Ask, JointAsk, Masters, unexpected};
use super::links::{Answers, Link, Lost, timeout_ms};
use crate::node::Node;
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// Backoff between retries, ms: the first pause and the longest.
const PAUSE_MS: (u64, u64) = (2, 50);

/// The codes of errors with which a node refuses a command without running it: the command belongs to another
/// node, or cannot run now.
const NOT_RUN: [&str; 6] = ["MOVED", "CLUSTERDOWN", "TRYAGAIN", "READONLY", "LOADING", "MASTERDOWN"];

/// Answers requests for this node's own parts.
pub trait OwnParts {
    /// Runs encoded requests in the same way as those of another node.
    fn answer(&self, requests: Vec<u8>) -> Answers;
}

/// A worker's connections to the masters of all parts, and the order in which its clients use them.
#[derive(Default)]
pub struct Coordinator {
    own: OnceCell<Box<dyn OwnParts>>,
    links: RefCell<BTreeMap<NodeId, Link>>,
    /// One lock for each set from which clients are popping.
    turns: RefCell<BTreeMap<SetId, Rc<Mutex<()>>>>,
    /// Held by a command that reads many members.
    long_read: Arc<Mutex<()>>,
}

impl Coordinator {
    /// Sets the handler of requests for this node's own parts. The worker calls this once.
    pub fn set_own_parts(&self, own: impl OwnParts + 'static) {
        assert!(self.own.set(Box::new(own)).is_ok(), "a worker has one server of parts");
    }

    /// The lock that a client holds while it pops from the set. Without it, clients of this worker that pop
    /// at the same time would compete for the same members.
    pub fn turn_to_pop(&self, set: SetId) -> Rc<Mutex<()>> {
        let mut turns = self.turns.borrow_mut();
        turns.retain(|_, turn| Rc::strong_count(turn) > 1);
        turns.entry(set).or_default().clone()
    }

    /// Sends encoded requests to the master `to`, or to this node if `to` is `None`.
    fn send(&self, node: &Arc<Node>, to: Option<NodeId>, requests: Vec<u8>, count: usize) -> Answers {
        match (to, self.own.get()) {
            (Some(to), _) => {
                let mut links = self.links.borrow_mut();
                links.retain(|_, link| !link.is_closed());
                links.entry(to).or_insert_with(|| Link::open(node.clone(), to)).send(requests, count)
            }
            (None, Some(own)) => own.answer(requests),
            (None, None) => Box::pin(std::future::ready(Err(Lost::Unsent))),
        }
    }
}

/// Sends the requests of one client command to the masters, under one deadline.
pub struct Caller {
    node: Arc<Node>,
    coordinator: Rc<Coordinator>,
    timeout_ms: u64,
    until_ms: Cell<u64>,
    /// The lock of [`Coordinator::long_read`], once the command has needed it.
    long_read: OnceCell<OwnedMutexGuard<()>>,
}

impl Caller {
    /// Begins a command. Its deadline is long enough for a failover.
    pub fn new(node: Arc<Node>, coordinator: Rc<Coordinator>) -> Self {
        let timeout_ms = timeout_ms(&node);
        let until_ms = Cell::new(platform::monotonic_ms() + timeout_ms);
        Self { node, coordinator, timeout_ms, until_ms, long_read: OnceCell::new() }
    }

    /// Waits for `work`; `None`: the command's time is up.
    pub async fn in_time<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        platform::within_ms(self.until_ms.get().saturating_sub(platform::monotonic_ms()), work).await
    }

    /// Sends the unanswered questions, given by their numbers, to the current masters of their slots. Returns
    /// the pending answers of each master. Skips questions about slots without a master, and those that the
    /// same master may still receive from an earlier send (`may_come`).
    fn send(&self, questions: &Questions, open: Vec<usize>, may_come: &SentBefore) -> Vec<Sent> {
        // Without a cluster, a partitioned set can only have come from a restored backup, and all of its
        // existing parts are on this node.
        let view = self.node.cluster.as_ref().map(|cluster| cluster.view());
        let mut batches: BTreeMap<Option<NodeId>, Vec<usize>> = BTreeMap::new();
        for number in open {
            let master = match view.as_ref().map(|view| view.owner(questions.slot(number))) {
                None | Some(Owner::Me(_)) => None,
                Some(Owner::MyMaster(route) | Owner::Other(route)) => Some(route.master),
                Some(Owner::Unassigned) => continue,
            };
            if may_come.get(&number) != Some(&master) {
                batches.entry(master).or_default().push(number);
            }
        }
        let send = |(master, numbers): (_, Vec<usize>)| {
            let requests = questions.write(&numbers);
            let count = numbers.chunks(questions.in_one_request(&numbers)).len();
            let answers = self.coordinator.send(&self.node, master, requests, count);
            Sent { master, numbers, answers }
        };
        batches.into_iter().map(send).collect()
    }

    /// Asks until all questions are answered, or the time is up. An answer to several questions is returned
    /// once.
    async fn ask_until_answered(&self, questions: Questions) -> Vec<CommandResult<Answer>> {
        let mut answers: Vec<Option<CommandResult<Answer>>> = vec![None; questions.count()];
        let mut is_open = vec![true; answers.len()];
        let mut may_come = SentBefore::new();
        let mut pause_ms = PAUSE_MS.0;
        // A write that cannot be repeated gets the full timeout, even if it is sent close to the deadline.
        // Otherwise its outcome would stay unknown.
        let until_ms = if (0..answers.len()).all(|number| questions.may_repeat(number)) {
            self.until_ms.get()
        } else {
            self.until_ms.get().max(platform::monotonic_ms() + self.timeout_ms)
        };
        loop {
            let open = (0..answers.len()).filter(|number| is_open[*number]).collect();
            for Sent { master, numbers, answers: answered } in self.send(&questions, open, &may_come) {
                let left_ms = until_ms.saturating_sub(platform::monotonic_ms());
                let found = platform::within_ms(left_ms, answered).await.unwrap_or(Err(Lost::MayRunLate));
                if found == Err(Lost::MayRunLate) {
                    let harmful = numbers.iter().filter(|number| !questions.may_run_late(**number));
                    may_come.extend(harmful.map(|number| (*number, master)));
                }
                let requests = numbers.chunks(questions.in_one_request(&numbers));
                let found: Vec<Option<CommandResult<Answer>>> = match found {
                    Ok(found) if found.len() == requests.len() => found.into_iter().map(judge).collect(),
                    Ok(_) => vec![Some(Err(unexpected())); requests.len()],
                    Err(Lost::Unknown | Lost::MayRunLate) => {
                        let lost = |numbers: &[usize]| {
                            let may_repeat = questions.may_repeat(numbers[0])
                                || sabotage::is_on(Switch::PartChangesRepeated);
                            (!may_repeat).then(|| Err(unknown()))
                        };
                        requests.clone().map(lost).collect()
                    }
                    Err(Lost::Unsent) => continue,
                };
                for (numbers, found) in requests.zip(found).filter(|(_, found)| found.is_some()) {
                    answers[numbers[0]] = found;
                    numbers.iter().for_each(|number| is_open[*number] = false);
                }
            }
            let leaves_out_silent_masters =
                matches!(questions, Questions::Joint(_)) && sabotage::is_on(Switch::SilentPartIsEmpty);
            if !is_open.contains(&true) || leaves_out_silent_masters {
                return answers.into_iter().flatten().collect();
            }
            if platform::monotonic_ms() + pause_ms >= until_ms {
                let answers = answers.into_iter().zip(is_open).enumerate();
                return answers
                    .filter_map(|(number, (answer, is_open))| match is_open {
                        true if may_come.contains_key(&number) => Some(Err(unknown())),
                        true => Some(Err(not_served())),
                        false => answer,
                    })
                    .collect();
            }
            platform::sleep_ms(pause_ms).await;
            pause_ms = (pause_ms * 2).min(PAUSE_MS.1);
        }
    }
}

/// Requests that were sent to one master together. `master` is `None` for this node.
struct Sent {
    master: Option<NodeId>,
    /// The numbers of the questions.
    numbers: Vec<usize>,
    answers: Answers,
}

/// For each question that must not run late: the master that may still receive it on an abandoned connection.
type SentBefore = BTreeMap<usize, Option<NodeId>>;

/// The requests (*questions*) that one command sends to masters at the same time. Each question is about one
/// slot, and has a number.
enum Questions {
    /// Each question has its own request and answer.
    Separate(Vec<Ask>),
    /// All questions for one master share a request and an answer.
    Joint(JointAsk),
}

impl Questions {
    fn count(&self) -> usize {
        match self {
            Self::Separate(asks) => asks.len(),
            Self::Joint(ask) => ask.parts.len(),
        }
    }

    fn slot(&self, number: usize) -> SlotId {
        match self {
            Self::Separate(asks) => asks[number].slot,
            Self::Joint(ask) => ask.parts[number].0,
        }
    }

    fn may_repeat(&self, number: usize) -> bool {
        match self {
            Self::Separate(asks) => asks[number].may_repeat,
            Self::Joint(_) => true,
        }
    }

    fn may_run_late(&self, number: usize) -> bool {
        match self {
            Self::Separate(asks) => asks[number].may_run_late,
            Self::Joint(_) => true,
        }
    }

    /// How many of the questions `numbers`, which all go to one master, are combined into one request.
    fn in_one_request(&self, numbers: &[usize]) -> usize {
        match self {
            Self::Separate(_) => 1,
            Self::Joint(_) => numbers.len(),
        }
    }

    /// The requests for one master, encoded.
    fn write(&self, numbers: &[usize]) -> Vec<u8> {
        let mut requests = Vec::new();
        match self {
            Self::Separate(asks) => {
                numbers.iter().for_each(|number| write_request(&mut requests, &asks[*number].args));
            }
            Self::Joint(ask) => {
                let keys = numbers.iter().map(|number| &ask.parts[*number].1);
                write_request(&mut requests, &ask.args.iter().chain(keys).collect::<Vec<_>>());
            }
        }
        requests
    }
}

impl Masters for Caller {
    async fn ask(&self, asks: Vec<Ask>) -> Vec<CommandResult<Answer>> {
        self.ask_until_answered(Questions::Separate(asks)).await
    }

    async fn ask_jointly(&self, ask: JointAsk) -> Option<Vec<Answer>> {
        let answers = self.ask_until_answered(Questions::Joint(ask)).await;
        answers.into_iter().collect::<CommandResult<_>>().ok()
    }

    async fn begin_long_read(&self) -> CommandResult {
        if self.long_read.get().is_none() {
            let turn = self.in_time(self.coordinator.long_read.clone().lock_owned()).await;
            let is_first = self.long_read.set(turn.ok_or_else(others_read)?).is_ok();
            assert!(is_first, "a command does one thing after the other");
            // Restart the deadline: no master was asked during the wait for the lock.
            self.until_ms.set(platform::monotonic_ms() + self.timeout_ms);
        }
        Ok(())
    }
}

/// Decides what an answer means for its request. Returns `None` if the request must be sent again.
fn judge(answer: Answer) -> Option<CommandResult<Answer>> {
    match answer {
        Answer::Error(text) => {
            let code = text.split(' ').next().unwrap_or_default();
            (!NOT_RUN.contains(&code)).then(|| Err(CommandError::Text(text.clone().into())))
        }
        answer => Some(Ok(answer)),
    }
}

fn unknown() -> CommandError {
    CommandError::Text(
        "ERR the outcome is unknown: the master of a part of the set failed, was replaced, or could not be reached while it ran the command".into(),
    )
}

fn others_read() -> CommandError {
    CommandError::Text(
        "ERR other clients are reading many members of partitioned sorted sets: try again".into(),
    )
}

fn not_served() -> CommandError {
    CommandError::Text("CLUSTERDOWN a part of the partitioned sorted set is not served".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{TestNode, block_on};

    struct SlowParts;

    impl OwnParts for SlowParts {
        fn answer(&self, _: Vec<u8>) -> Answers {
            Box::pin(async {
                platform::sleep_ms(20).await;
                Ok(vec![Answer::Integer(1)])
            })
        }
    }

    #[test]
    fn the_outcome_of_a_change_is_waited_for_even_when_it_was_sent_late() {
        let (cluster, coordinator) = (TestNode::cluster(), Rc::new(Coordinator::default()));
        coordinator.set_own_parts(SlowParts);
        let masters = Caller::new(cluster.node.clone(), coordinator);
        masters.until_ms.set(platform::monotonic_ms());
        let ask = |may_repeat| Ask { may_repeat, ..Ask::repeatable(SlotId::from_key(b"k"), &["HF.PART"]) };
        assert_eq!(block_on(masters.ask_one(ask(false))), Ok(Answer::Integer(1)));
        assert_eq!(block_on(masters.ask_one(ask(true))), Err(not_served()));
    }

    /// Loses its first answer, and reports that the request may still run.
    #[derive(Default)]
    struct InterruptedParts(Cell<bool>);

    impl OwnParts for InterruptedParts {
        fn answer(&self, _: Vec<u8>) -> Answers {
            let is_first = !self.0.replace(true);
            let answer = if is_first { Err(Lost::MayRunLate) } else { Ok(vec![Answer::Integer(1)]) };
            Box::pin(std::future::ready(answer))
        }
    }

    #[test]
    fn a_request_that_must_not_run_late_is_not_sent_again_while_it_may_still_run() {
        let cluster = TestNode::cluster();
        let ask = |ask: Ask| {
            let coordinator = Rc::new(Coordinator::default());
            coordinator.set_own_parts(InterruptedParts::default());
            let masters = Caller::new(cluster.node.clone(), coordinator);
            masters.until_ms.set(platform::monotonic_ms() + 300);
            block_on(masters.ask_one(ask))
        };
        let slot = SlotId::from_key(b"k");
        assert_eq!(ask(Ask::repeatable(slot, &["HF.PART"])), Ok(Answer::Integer(1)));
        assert_eq!(ask(Ask::creating(slot, &["HF.PART"])), Err(unknown()));
    }

    /// Expects the same request each time, and gives these answers, the last one first.
    struct JointParts(RefCell<Vec<Answer>>);

    impl OwnParts for JointParts {
        fn answer(&self, requests: Vec<u8>) -> Answers {
            assert_eq!(requests, b"*4\r\n$7\r\nHF.PART\r\n$5\r\nCOUNT\r\n$1\r\na\r\n$1\r\nb\r\n");
            let answer = self.0.borrow_mut().pop().expect("it is not asked so often");
            Box::pin(std::future::ready(Ok(vec![answer])))
        }
    }

    #[test]
    fn a_master_answers_once_for_all_its_parts_or_is_of_an_older_version() {
        let cluster = TestNode::cluster();
        let ask = |answers: Vec<Answer>| {
            let coordinator = Rc::new(Coordinator::default());
            coordinator.set_own_parts(JointParts(answers.into()));
            let args = vec![b"HF.PART".to_vec(), b"COUNT".to_vec()];
            let parts = [b"a", b"b"].map(|key| (SlotId::from_key(key), key.to_vec())).into();
            block_on(Caller::new(cluster.node.clone(), coordinator).ask_jointly(JointAsk { args, parts }))
        };
        let error = |text: &str| Answer::Error(text.to_owned());
        assert_eq!(ask(vec![Answer::Integer(7), error("MOVED 1 h:1")]), Some(vec![Answer::Integer(7)]));
        assert_eq!(ask(vec![error("ERR unknown subcommand 'COUNT'")]), None);
    }

    #[test]
    fn clients_that_read_many_members_have_them_in_memory_one_after_the_other() {
        let (cluster, coordinator) = (TestNode::cluster(), Rc::new(Coordinator::default()));
        let new_caller = || Caller::new(cluster.node.clone(), coordinator.clone());
        let (first, second) = (new_caller(), new_caller());
        let begins = |caller: &Caller| {
            caller.until_ms.set(platform::monotonic_ms() + 50);
            block_on(caller.begin_long_read()).is_ok()
        };
        assert!(begins(&first) && begins(&first), "a command may read again and again");
        assert!(!begins(&second));
        drop(first);
        assert!(begins(&second));
        let left_ms = second.until_ms.get() - platform::monotonic_ms();
        assert!(
            left_ms > timeout_ms(&cluster.node) / 2,
            "it has all its time after it has waited, not {left_ms} ms"
        );
    }

    #[test]
    fn only_what_was_refused_without_running_is_asked_again() {
        let error = |text: &str| judge(Answer::Error(text.to_owned()));
        for text in ["MOVED 1 h:1", "CLUSTERDOWN The cluster is down", "TRYAGAIN", "READONLY x", "LOADING x"]
        {
            assert_eq!(error(text), None, "{text}");
        }
        for text in ["OOM command not allowed", "MISCONF x", "ERR x", "NOREPLICAS x"] {
            assert_eq!(error(text), Some(Err(CommandError::Text(text.to_owned().into()))));
        }
        assert_eq!(judge(Answer::Null), Some(Ok(Answer::Null)));
    }
}
