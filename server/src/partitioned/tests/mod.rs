//! Compares partitioned sets with ordinary ones, without a cluster: one set of slots plays all masters.

/// How sets begin and end, and how they come back from backups.
mod lifetime;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;
use holdfast_commands::context::CommandResult;
use holdfast_commands::partitioned_set::{Directory, SetId};
use holdfast_ids::{DatabaseId, SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::{CommandError, CommandId};
use holdfast_protocol::resp::{Answer, Protocol};
use holdfast_test_support::reply::Reply;

use super::ask::{Ask, JointAsk, Masters};
use super::commands::{Kind, run};
use super::select::PartitionedSet;
use super::tester::CommandTester;
use crate::admin::context::encoded;
use crate::node::testing::TestNode;

/// Joint requests are answered as if there were this many masters.
const MASTERS: usize = 3;

/// What other clients do between two rounds of questions.
type Others = Box<dyn FnMut(&mut CommandTester)>;

/// A test double that plays all masters.
struct AllMasters {
    slots: RefCell<CommandTester>,
    /// The master of this slot does not answer.
    silent: Cell<Option<SlotId>>,
    /// The masters refuse questions about several parts.
    one_by_one: Cell<bool>,
    /// Each request about a single slot that may run late.
    requests: RefCell<Vec<Vec<Vec<u8>>>>,
    others: RefCell<Option<Others>>,
    /// Rounds of questions, questions about single parts, and bytes of all answers.
    rounds: Cell<usize>,
    asked: Cell<usize>,
    answered_bytes: Cell<usize>,
    /// Most arguments in a question.
    longest: Cell<usize>,
    /// How often all keys of a slot were searched.
    searches: Cell<usize>,
    /// How often a command waited for its turn to read many members.
    long_reads: Cell<usize>,
}

impl AllMasters {
    fn new() -> Self {
        let mut slots = CommandTester::new(Protocol::Resp2).with_partitioned(crate::partitioned::part::run);
        slots.database = DatabaseId::PARTS;
        Self {
            slots: RefCell::new(slots),
            silent: Cell::default(),
            one_by_one: Cell::default(),
            requests: RefCell::default(),
            others: RefCell::default(),
            rounds: Cell::default(),
            asked: Cell::default(),
            answered_bytes: Cell::default(),
            longest: Cell::default(),
            searches: Cell::default(),
            long_reads: Cell::default(),
        }
    }

    fn begin_round(&self) {
        self.rounds.set(self.rounds.get() + 1);
        if let Some(others) = &mut *self.others.borrow_mut() {
            others(&mut self.slots.borrow_mut());
        }
    }

    fn run(&self, args: &[Vec<u8>]) -> Answer {
        let bytes = self.slots.borrow_mut().encoded(args);
        self.answered_bytes.set(self.answered_bytes.get() + bytes.len());
        Answer::read(&mut &bytes[..]).expect("a reply")
    }

    /// What a command costs: rounds of questions, questions about single parts, and bytes of answers.
    fn cost_of(&self, run: impl FnOnce()) -> (usize, usize, usize) {
        [&self.rounds, &self.asked, &self.answered_bytes].into_iter().for_each(|count| count.set(0));
        run();
        (self.rounds.get(), self.asked.get(), self.answered_bytes.get())
    }

    /// Runs a command of an ordinary client.
    fn client(&self, command: &str) -> Reply {
        let mut slots = self.slots.borrow_mut();
        slots.database = DatabaseId::ZERO;
        let reply = slots.run(command);
        slots.database = DatabaseId::PARTS;
        reply
    }

    /// As [`Self::client`], for a reply that is no text.
    fn answer(&self, command: &str) -> Answer {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let mut slots = self.slots.borrow_mut();
        slots.database = DatabaseId::ZERO;
        let bytes = slots.encoded(&words);
        slots.database = DatabaseId::PARTS;
        Answer::read(&mut &bytes[..]).expect("a reply")
    }
}

impl Masters for AllMasters {
    async fn ask(&self, asks: Vec<Ask>) -> Vec<CommandResult<Answer>> {
        self.begin_round();
        self.asked.set(self.asked.get() + asks.len());
        let longest = asks.iter().map(|ask| ask.args.len()).max().unwrap_or(0);
        self.longest.set(self.longest.get().max(longest));
        let searches = asks.iter().filter(|ask| ask.args[1] == b"ENDED").count();
        self.searches.set(self.searches.get() + searches);
        let ask = |ask: Ask| {
            if self.silent.get() == Some(ask.slot) {
                return Err(CommandError::ClusterDown);
            }
            let answer = self.run(&ask.args);
            if ask.may_run_late {
                self.requests.borrow_mut().push(ask.args);
            }
            match answer {
                Answer::Error(text) => Err(CommandError::Text(text.into())),
                answer => Ok(answer),
            }
        };
        asks.into_iter().map(ask).collect()
    }

    async fn ask_jointly(&self, ask: JointAsk) -> Option<Vec<Answer>> {
        let is_silent = |(slot, _): &(SlotId, Vec<u8>)| self.silent.get() == Some(*slot);
        if self.one_by_one.get() || ask.parts.iter().any(is_silent) {
            return None;
        }
        self.begin_round();
        let mut requests: BTreeMap<usize, Vec<Vec<u8>>> = BTreeMap::new();
        for (slot, key) in ask.parts {
            let master = slot.index() * MASTERS / usize::from(SLOT_COUNT);
            requests.entry(master).or_insert_with(|| ask.args.clone()).push(key);
        }
        let answers = requests.into_values().map(|args| self.run(&args));
        answers.map(|answer| if let Answer::Error(_) = answer { None } else { Some(answer) }).collect()
    }

    async fn begin_long_read(&self) -> CommandResult {
        self.long_reads.set(self.long_reads.get() + 1);
        Ok(())
    }
}

fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

/// Runs a command on a partitioned set, and returns what a client gets.
fn partitioned(
    masters: &AllMasters,
    directory: Directory,
    args: &[Vec<u8>],
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let id = CommandId::lookup(args[0]).expect("a command");
    let kind = Kind::of(id).expect("a command for partitioned sets");
    let set = PartitionedSet { masters, directory };
    wait(run(&set, id, kind, &args, protocol, &mut Rng::with_seed(1)))
}

/// Runs the same commands on a partitioned set and on an ordinary one. The replies must be equal.
/// `one_by_one`: the masters refuse questions about several parts.
fn compare(
    directory: Directory,
    protocol: Protocol,
    one_by_one: bool,
    commands: impl Iterator<Item = String>,
) {
    let (masters, mut ordinary) = (AllMasters::new(), CommandTester::new(protocol));
    masters.one_by_one.set(one_by_one);
    let mut errors = 0;
    for command in commands {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let expected = ordinary.encoded(&words);
        if expected.starts_with(b"-") {
            // The ordinary handler has refused the arguments, before it could find a directory.
            errors += 1;
            continue;
        }
        let reply = partitioned(&masters, directory, &words, protocol);
        let reply = reply.unwrap_or_else(|error| encoded(protocol, |reply| reply.error(&error)));
        let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(600)]).into_owned();
        assert_eq!(shown(&reply), shown(&expected), "{command}");
        assert_eq!(reply, expected, "{command}");
    }
    assert!(errors < 500, "{errors} commands were refused");
}

fn random_command(rng: &mut Rng, scores: i32) -> String {
    let member = |rng: &mut Rng| format!("m{}", rng.u8(..60));
    let score = |rng: &mut Rng| (rng.i32(0..scores) - scores / 2).to_string();
    let rank = |rng: &mut Rng| rng.i32(-70..70).to_string();
    let bound = |rng: &mut Rng| match rng.u8(..6) {
        0 => "-inf".to_owned(),
        1 => "+inf".to_owned(),
        2 => format!("({}", rng.i32(-5..5)),
        _ => rng.i32(-5..5).to_string(),
    };
    let lex = |rng: &mut Rng| match rng.u8(..6) {
        0 => "-".to_owned(),
        1 => "+".to_owned(),
        2 => format!("(m{}", rng.u8(..60)),
        _ => format!("[m{}", rng.u8(..60)),
    };
    let option = |rng: &mut Rng, options: &[&str]| match rng.usize(..=options.len()) {
        0 => String::new(),
        chosen => format!(" {}", options[chosen - 1]),
    };
    let limit = |rng: &mut Rng| {
        if rng.bool() { format!(" LIMIT {} {}", rng.i32(-1..9), rng.i32(-1..9)) } else { String::new() }
    };
    let r = rng;
    match r.u8(..if scores == 1 { 26 } else { 21 }) {
        0..4 => {
            let options = option(r, &["NX", "XX", "GT", "LT", "CH", "XX CH", "NX CH"]);
            let pairs: Vec<String> =
                (0..r.usize(1..9)).map(|_| format!("{} {}", score(r), member(r))).collect();
            format!("ZADD z{options} {}", pairs.join(" "))
        }
        4 => format!("ZADD z{} INCR {} {}", option(r, &["NX", "XX", "GT"]), score(r), member(r)),
        5 => format!("ZINCRBY z {} {}", score(r), member(r)),
        6 => format!("ZREM z {} {} {}", member(r), member(r), member(r)),
        7 => format!("ZSCORE z {}", member(r)),
        8 => format!("ZMSCORE z {} {} {}", member(r), member(r), member(r)),
        9 => "ZCARD z".to_owned(),
        10 => format!("ZCOUNT z {} {}", bound(r), bound(r)),
        11 | 12 => {
            let name = if r.bool() { "ZRANK" } else { "ZREVRANK" };
            format!("{name} z {}{}", member(r), option(r, &["WITHSCORE"]))
        }
        13 | 14 => {
            let name = if r.bool() { "ZRANGE" } else { "ZREVRANGE" };
            format!("{name} z {} {}{}", rank(r), rank(r), option(r, &["WITHSCORES"]))
        }
        15 => format!("ZRANGE z {} {} REV WITHSCORES", rank(r), rank(r)),
        16 => format!("ZRANGEBYSCORE z {} {}{}{}", bound(r), bound(r), option(r, &["WITHSCORES"]), limit(r)),
        17 => format!("ZREVRANGEBYSCORE z {} {} WITHSCORES{}", bound(r), bound(r), limit(r)),
        18 => {
            let name = if r.bool() { "ZPOPMIN" } else { "ZPOPMAX" };
            format!("{name} z{}", option(r, &["0", "1", "3"]))
        }
        19 => format!("ZREMRANGEBYRANK z {} {}", r.i32(-70..70), r.i32(-70..0)),
        20 => format!("ZREMRANGEBYSCORE z {} {}", r.i32(-5..5), r.i32(-5..5)),
        21 => format!("ZLEXCOUNT z {} {}", lex(r), lex(r)),
        22 => format!("ZRANGEBYLEX z {} {}{}", lex(r), lex(r), limit(r)),
        23 => format!("ZREVRANGEBYLEX z {} {}{}", lex(r), lex(r), limit(r)),
        24 => format!("ZRANGE z {} {} BYLEX REV{}", lex(r), lex(r), limit(r)),
        _ => format!("ZREMRANGEBYLEX z {} {}", lex(r), lex(r)),
    }
}

#[test]
fn random_commands_have_the_replies_of_an_ordinary_sorted_set() {
    let mut rng = Rng::with_seed(11);
    for (protocol, scores, parts, one_by_one) in [
        (Protocol::Resp2, 9, 60, false),
        (Protocol::Resp3, 9, 7, false),
        (Protocol::Resp3, 1, 5, false),
        (Protocol::Resp3, 1, 5, true),
        (Protocol::Resp2, 1000, 2, false),
        (Protocol::Resp2, 1000, 8, true),
        (Protocol::Resp2, 3, 1, false),
    ] {
        let directory = Directory { parts, ..Directory::new(SetId(rng.u128(..))) };
        compare(directory, protocol, one_by_one, (0..1500).map(|_| random_command(&mut rng, scores)));
    }
}

#[test]
fn members_are_found_by_rank_anywhere_in_a_large_set() {
    const MEMBERS: u32 = 30_000;
    // The cases: unique scores, a few members per score, many members per score, and one score for all.
    for (scores, parts, one_by_one) in [
        (1 << 30, 60, false),
        (MEMBERS / 3, 6, false),
        (MEMBERS / 3, 6, true),
        (20, 12, false),
        (20, 3, true),
        (1, 60, false),
    ] {
        let mut rng = Rng::with_seed(12);
        let mut commands: Vec<String> = (0..MEMBERS / 500)
            .map(|_| {
                let pairs: Vec<String> =
                    (0..500).map(|_| format!("{} {:x}", rng.u32(..scores), rng.u32(..))).collect();
                format!("ZADD z {}", pairs.join(" "))
            })
            .collect();
        for _ in 0..40 {
            let start = rng.i64(-31_000..31_000);
            commands.push(format!("ZRANGE z {start} {}", start + rng.i64(0..20)));
            commands.push(format!("ZREVRANGE z {start} {} WITHSCORES", start + rng.i64(0..20)));
            let (low, offset) = (rng.u32(..=scores / 2), rng.u32(..31_000));
            commands.push(format!("ZRANGE z {low} +inf BYSCORE LIMIT {offset} 3"));
            commands.push(format!("ZREVRANGEBYSCORE z {} -inf LIMIT {offset} 3", scores - low));
        }
        commands.push("ZREMRANGEBYRANK z 14000 -14001".to_owned());
        commands.push("ZRANGE z 0 -1 WITHSCORES".to_owned());
        let directory = Directory { parts, ..Directory::new(SetId(5)) };
        compare(directory, Protocol::Resp2, one_by_one, commands.into_iter());
    }
}

/// A partitioned set with `members` members. Member number n has the score 10 × n.
fn filled(members: usize) -> (AllMasters, Directory) {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(10)));
    for first in (0..members).step_by(500) {
        let pairs = (first..members.min(first + 500)).flat_map(|number| [10 * number, number]);
        let args = pairs.map(|number| number.to_string().into_bytes());
        let args: Vec<Vec<u8>> = [b"ZADD".to_vec(), b"z".to_vec()].into_iter().chain(args).collect();
        partitioned(&masters, directory, &args, Protocol::Resp2).expect("the members are added");
    }
    (masters, directory)
}

fn run_command(masters: &AllMasters, directory: Directory, command: &str) -> Reply {
    let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    let bytes = partitioned(masters, directory, &words, Protocol::Resp2).expect("a reply");
    Reply::decode(&bytes).expect("a whole reply").0
}

#[test]
fn ranks_take_a_short_answer_of_each_master_in_each_round() {
    let (masters, directory) = filled(30_000);
    let cost = |command: &str| masters.cost_of(|| drop(run_command(&masters, directory, command)));
    for (command, rounds, questions_about_one_part) in
        [("ZCARD z", 1, 0), ("ZCOUNT z 7 9000", 1, 0), ("ZREVRANK z 20000", 2, 1)]
    {
        let (found, asked, bytes) = cost(command);
        assert_eq!((found, asked), (rounds, questions_about_one_part), "{command}");
        assert!(bytes < 100, "{command}: {bytes} bytes");
    }
    // A member takes 17 bytes: its score, its length, and up to five digits.
    let (rounds, asked, bytes) = cost("ZREVRANGE z 0 99");
    assert!((rounds, asked) == (1, 0) && bytes < 200 * 17, "{rounds} rounds, {bytes} bytes");
    let (rounds, asked, bytes) = masters.cost_of(|| {
        for start in (1000..29_000).step_by(280) {
            run_command(&masters, directory, &format!("ZRANGE z {start} {}", start + 9));
        }
    });
    assert!(asked == 0 && rounds < 250 && bytes < 100 * 300 * 17, "{rounds} rounds, {asked}, {bytes} bytes");
}

#[test]
fn the_last_round_decides_when_members_come_and_go_between_the_rounds() {
    const MEMBERS: usize = 30_000;
    let (masters, directory) = filled(MEMBERS);
    // Some new members sort before all existing ones and shift their ranks. Others fall in between.
    let first = (0..200).map(|number| (-1, format!("first {number}")));
    let between = (0..MEMBERS).step_by(150).map(|number| (10 * number as i64 + 5, format!("after {number}")));
    let mut changes: BTreeMap<usize, [Vec<Vec<u8>>; 2]> = BTreeMap::new();
    for (score, member) in first.chain(between) {
        let part = directory.part_of(member.as_bytes());
        let begin = |name: &str| vec![name.into(), directory.part_key(part)];
        let [add, remove] = changes.entry(part).or_insert_with(|| [begin("ZADD"), begin("ZREM")]);
        add.extend([score.to_string().into_bytes(), member.clone().into_bytes()]);
        remove.push(member.into_bytes());
    }
    let (changes, are_there) = (Rc::new(changes), Rc::new(Cell::new(false)));
    let mut rng = Rng::with_seed(13);
    for _ in 0..100 {
        let name = if rng.bool() { "ZRANGE" } else { "ZREVRANGE" };
        let start = rng.usize(..MEMBERS);
        let command = format!("{name} z {start} {} WITHSCORES", start + 9);
        let (changes, are_there) = (changes.clone(), are_there.clone());
        *masters.others.borrow_mut() = Some(Box::new(move |slots: &mut CommandTester| {
            let change = usize::from(are_there.replace(!are_there.get()));
            changes
                .values()
                .for_each(|both| assert!(matches!(slots.call(&both[change]), Reply::Integer(1..))));
        }));
        let found = run_command(&masters, directory, &command);
        *masters.others.borrow_mut() = None;
        assert_eq!(found, run_command(&masters, directory, &command), "{command}");
    }
}

#[test]
fn a_silent_part_is_never_taken_for_an_empty_one() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(3)));
    let run = |command: &str| {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        partitioned(&masters, directory, &words, Protocol::Resp2)
    };
    let pairs: Vec<String> = (0..500).map(|number| format!("{number} m{number}")).collect();
    assert_eq!(run(&format!("ZADD z {}", pairs.join(" "))).unwrap(), b":500\r\n");
    let lost = directory.part_of(b"m250");
    masters.silent.set(Some(directory.slot(lost)));
    for command in [
        "ZCARD z",
        "ZCOUNT z 0 1",
        "ZRANK z m1",
        "ZREVRANK z m1",
        "ZRANGE z 0 0",
        "ZRANGE z -1 -1",
        "ZRANGE z 100 120",
        "ZRANGEBYSCORE z 0 2",
        "ZRANDMEMBER z",
        "ZPOPMIN z",
        "ZPOPMAX z 2",
        "ZSCORE z m250",
        "ZADD z 1 m250",
    ] {
        assert_eq!(run(command), Err(CommandError::ClusterDown), "{command}");
    }
    let half_done = run("ZADD z 1 m250 1 m251 1 m252").unwrap_err().to_string();
    assert!(half_done.starts_with("ERR the command was applied in some parts"), "{half_done}");
    assert!(
        run("ZREMRANGEBYSCORE z 0 3")
            .unwrap_err()
            .to_string()
            .starts_with("ERR the command was applied in some parts")
    );
    let other = (0..500)
        .map(|number| format!("m{number}"))
        .find(|member| directory.part_of(member.as_bytes()) != lost);
    assert!(run(&format!("ZSCORE z {}", other.unwrap())).is_ok());
    masters.silent.set(None);
    assert_eq!(
        run("ZCARD z").unwrap(),
        b":494\r\n",
        "without m0 to m3, and without m251 and m252, which had score 1 by then"
    );
}

/// Masters of a set that gets a new first member after each question.
struct Growing<'m>(&'m AllMasters, Directory);

impl Masters for Growing<'_> {
    async fn ask(&self, asks: Vec<Ask>) -> Vec<CommandResult<Answer>> {
        let answers = self.0.ask(asks).await;
        let member = format!("new{}", self.0.asked.get());
        let part = self.1.part_of(member.as_bytes());
        let key = self.1.part_key(part);
        let args = [b"ZADD", &key[..], b"-1", member.as_bytes()];
        self.0.ask(vec![Ask::repeatable(self.1.slot(part), &args)]).await;
        answers
    }
}

#[test]
fn a_new_first_member_does_not_push_the_last_one_out_of_a_reply() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(9)));
    let pairs: Vec<String> = (0..40).map(|number| format!("{number} m{number}")).collect();
    let add: Vec<Vec<u8>> =
        format!("ZADD z {}", pairs.join(" ")).split(' ').map(|word| word.as_bytes().to_vec()).collect();
    partitioned(&masters, directory, &add, Protocol::Resp2).expect("they are added");
    let growing = Growing(&masters, directory);
    let set = PartitionedSet { masters: &growing, directory };
    let args: [&[u8]; 4] = [b"ZRANGE", b"z", b"0", b"-1"];
    let reply =
        wait(run(&set, CommandId::Zrange, Kind::Range, &args, Protocol::Resp2, &mut Rng::with_seed(1)));
    let members = Reply::decode(&reply.expect("a reply")).expect("a whole one").0.to_short_text();
    assert!(members.ends_with(" m38 m39]"), "{members}");
}

#[test]
fn a_command_that_goes_to_all_parts_has_only_short_arguments() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(6)));
    let run = |command: &str| {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        partitioned(&masters, directory, &words, Protocol::Resp2)
    };
    let long = "x".repeat((64 << 10) + 1);
    for command in [format!("ZLEXCOUNT z [{long} +"), format!("ZADD z 1 {long}"), format!("ZSCORE z {long}")]
    {
        let error = run(&command).unwrap_err().to_string();
        assert!(error.contains("64 KB in each argument"), "{error}");
    }
    assert_eq!(masters.longest.get(), 0, "nothing was sent");
    let options = "NX ".repeat(1000);
    assert_eq!(run(&format!("ZADD z {options}1 a 2 b 3 c")).unwrap(), b":3\r\n");
    assert!(masters.longest.get() < 10, "{} words", masters.longest.get());
}

#[test]
fn scans_and_random_members_cover_the_set() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(4)));
    let run = |command: &str| {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let bytes = partitioned(&masters, directory, &words, Protocol::Resp2).unwrap();
        Reply::decode(&bytes).unwrap().0
    };
    assert_eq!(run("ZRANDMEMBER z").to_short_text(), "nil");
    assert_eq!(run("ZRANDMEMBER z 5").to_short_text(), "[]");
    let pairs: Vec<String> = (0..900).map(|number| format!("{number} m{number}")).collect();
    run(&format!("ZADD z {}", pairs.join(" ")));
    let (mut cursor, mut seen) = ("0".to_owned(), std::collections::BTreeSet::new());
    loop {
        let mut page = run(&format!("ZSCAN z {cursor} COUNT 5"));
        let [Reply::Bulk(next), Reply::Array(found)] = &page.elements().unwrap()[..] else {
            panic!("{page:?}")
        };
        for pair in found.chunks(2) {
            assert_eq!(pair[0].to_short_text(), format!("m{}", pair[1].to_short_text()));
            seen.insert(pair[0].clone());
        }
        cursor = next.clone();
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53, "{cursor} is exact as a double");
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 900);
    let page = run("ZSCAN z 0 NOSCORES").elements().unwrap()[1].elements().unwrap().clone();
    assert!(!page.is_empty() && page.iter().all(|member| seen.contains(member)), "{page:?}");
    let different = |command: &str| {
        let mut members = run(command).elements().unwrap().clone();
        let count = members.len();
        members.sort();
        members.dedup();
        assert!(members.iter().all(|member| seen.contains(member)), "{members:?}");
        (count, members.len())
    };
    assert_eq!(different("ZRANDMEMBER z 100"), (100, 100));
    assert_eq!(different("ZRANDMEMBER z 5000"), (900, 900));
    let (count, different) = different("ZRANDMEMBER z -2000");
    assert!(count == 2000 && different > 700, "{different} different ones");
}

#[test]
fn a_member_that_clients_choose_is_never_taken_for_a_directory() {
    let (mut client, directory) = (
        CommandTester::new(Protocol::Resp2).with_partitioned(crate::partitioned::part::run),
        Directory::new(SetId(7)).to_member(),
    );
    for (command, reply) in [
        ("ZADD z -0 DIRECTORY", "1"),
        ("ZCARD z", "1"),
        ("ZINCRBY z -0 DIRECTORY", "0"),
        ("ZADD z 1 other", "1"),
        ("ZREM z other", "1"),
        ("ZCARD z", "1"),
        ("SADD s DIRECTORY", "1"),
        ("ZUNIONSTORE u 1 s WEIGHTS -0", "1"),
        ("ZCARD u", "1"),
        ("ZRANGESTORE r z 0 0", "1"),
        ("ZCARD r", "1"),
    ] {
        let word =
            |word: &str| if word == "DIRECTORY" { directory.clone() } else { word.as_bytes().to_vec() };
        let args: Vec<Vec<u8>> = command.split(' ').map(word).collect();
        assert_eq!(client.call(&args).to_short_text(), reply, "{command}");
    }
}

#[test]
fn names_and_members_that_are_sent_to_masters_are_short() {
    let cluster = TestNode::cluster();
    let (mut client, long) = (cluster.client(), "x".repeat((64 << 10) + 1));
    super::connect(&cluster.node, &mut client.scratch);
    for command in [
        format!("HF.ZPARTITION {long}"),
        format!("HF.ZPARTITION alias ALIAS {long}"),
        format!("HF.ZRESTORE board PART 0 ADD 12345678 {long}"),
    ] {
        let reply = client.call(&command);
        assert!(reply.contains("64 KB in each argument"), "{reply}");
    }
}

#[test]
fn only_clients_that_read_many_members_wait_for_each_other() {
    let (masters, directory) = filled(5000);
    let long_reads = |command: &str| {
        masters.long_reads.set(0);
        run_command(&masters, directory, command);
        masters.long_reads.get()
    };
    assert_eq!(["ZRANGE z 0 99", "ZCARD z", "ZRANDMEMBER z 50"].map(long_reads), [0, 0, 0]);
    assert_eq!(["ZRANGE z 0 -1", "ZREVRANGE z 0 2999", "ZRANDMEMBER z -3000"].map(long_reads), [1, 1, 1]);
}

#[test]
fn a_replica_in_a_replica_set_answers_clients_but_no_node_that_asks_for_a_part() {
    let master = TestNode::cluster_with(&["--replica-set", "main"]);
    let replica = master.add_replica();
    let mut client = replica.client();
    holdfast_test_support::wait::wait_until("the replica answers", || {
        matches!(client.request("GET served"), crate::request::Outcome::Done)
            && client.reply().to_short_text() == "yes"
    });
    client.session.select(holdfast_ids::DatabaseId::PARTS);
    assert!(client.call("ZCARD part").starts_with("MOVED"));
}

#[test]
fn other_nodes_may_ask_for_several_parts_at_once_when_all_of_them_are_open_and_here() {
    let cluster = TestNode::cluster();
    let (mut client, directory) = (cluster.client(), Directory::new(SetId(1)));
    super::connect(&cluster.node, &mut client.scratch);
    assert!(client.call("MGET a b").starts_with("CROSSSLOT"));
    client.session.select(holdfast_ids::DatabaseId::PARTS);
    let text = |key: Vec<u8>| String::from_utf8(key).expect("digits and letters");
    let [one, other] = [0, 1].map(|part| text(directory.part_key(part)));
    let [one_open, other_open] = [0, 1].map(|part| text(directory.open_key(part)));
    let count = format!("HF.PART COUNT - + {one} {other}");
    for (command, reply) in [
        (format!("SET {one_open} 1"), "OK"),
        (format!("ZADD {one} 1 a 2 b"), "2"),
        (count.clone(), "partitioned sorted set"),
        (format!("SET {other_open} 1"), "OK"),
        (format!("ZADD {other} 1 c"), "1"),
        (count.clone(), "3"),
    ] {
        let found = client.call(&command);
        assert!(found.contains(reply), "{command}: {found}");
    }
    // A request for several slots must be refused while one is still migrating here, or it would read as
    // empty.
    cluster
        .node
        .store
        .slots()
        .set_migration_phase(directory.slot(1), holdfast_storage::slots::MigrationPhase::Arriving);
    assert!(client.call(&count).starts_with("TRYAGAIN"));
}

#[test]
fn commands_that_refuse_a_partitioned_set_say_why_and_leave_nothing_behind() {
    let cluster = TestNode::cluster();
    let (mut client, slot) = (cluster.client(), SlotId::from_key(b"a"));
    let mut scratch = holdfast_storage::slots::Scratch::default();
    let mut data = cluster.node.store.lock(&[slot], 1, &mut scratch);
    let member = Directory::new(SetId(1)).to_member();
    let entries =
        [(holdfast_commands::partitioned_set::DIRECTORY_SCORE, member[..].into())].into_iter().collect();
    data.mutate(&holdfast_storage::mutation::Mutation::SortedSetAdd { key: b"{a}set"[..].into(), entries })
        .unwrap();
    data.commit().unwrap();
    client.call("SET {a}other 1");
    let refusal = client.call("MIGRATE 127.0.0.1 1  0 10 KEYS {a}other {a}set");
    assert!(refusal.contains("partitioned sorted set"), "{refusal}");
    assert!(cluster.node.store.slots().with(slot, |slot| !slot.may_have_watchers()));
    let refusal = client.call("HF.FENCED {a}lock 1 HF.ZPARTITION {a}new");
    assert!(refusal.contains("cannot run 'hf.zpartition'"), "{refusal}");
}
