//! Tests for every command in the command table that its cost grows no faster than its row declares
//! (`grows_with`). Each command runs at two sizes, alone, in a transaction and in a script, in two databases.
//! The arguments are generated from the command's documentation, so a new command is covered automatically.

use std::collections::BTreeSet;

use holdfast_protocol::command_table::{ArgumentSpec, CommandId, CommandSpec, Flag};
use holdfast_storage::slots::held_slots_walked;
use holdfast_storage::types::extension_types;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::type_examples::{Examples, Role};
use rustix::time::{ClockId, clock_gettime};

use super::{Outcome, run_request};
use crate::node::testing::{TestClient, TestNode};

/// The larger size is this many times the smaller one.
const TIMES: usize = 10;
/// The factor by which a cost may grow faster than declared. It allows for logarithms and cache effects.
const TOLERANCE: f64 = 3.5;
/// The additional absolute growth that is allowed: in ns, for cache misses in a large value, and in slots
/// walked.
const SLACK: [f64; 2] = [30_000.0, 20.0];
/// A cost that seems too high is measured this many times, because other work on the machine can only add to
/// it.
const ATTEMPTS: usize = 7;
/// The database with a value of each type and size, from which keys are copied.
const SAMPLES: &str = "9";

/// Commands that the test cannot call, given as prefixes of their names.
const LEFT_OUT: [(&str, &str); 11] = [
    ("evalsha", "it is EVAL with a name"),
    ("fcall", "it is EVAL with a name"),
    ("hf.part", "only nodes send it"),
    ("hf.z", "it needs other nodes or a worker"),
    ("migrate", "it needs another server"),
    ("hf.restore", "it needs a payload"),
    ("restore", "it needs a payload"),
    ("wait", "it waits for the log"),
    ("multi", "the test itself uses it"),
    ("spublish", "it has no key that holds data"),
    ("cluster", "it needs a cluster"),
];

/// Handwritten arguments for the commands whose arguments cannot be generated from their documentation. `K`
/// stands for a key.
const WRITTEN_OUT: [(&str, &str); 18] = [
    ("bitfield", "K INCRBY u8 0 1"),
    ("geosearch", "K FROMLONLAT 1 1 BYRADIUS 1 M"),
    ("geosearchstore", "destination K FROMLONLAT 1 1 BYRADIUS 1 M"),
    ("json.arrlen", "K $.array"),
    ("json.arrpop", "K $.array"),
    ("json.arrtrim", "K $.array 1 -1"),
    ("json.merge", "K $ {\"new\":1}"),
    ("json.strappend", "K $.text \"more\""),
    ("json.strlen", "K $.text"),
    ("pfadd", "K element"),
    ("pfdebug", "ENCODING K"),
    ("sort", "K ALPHA"),
    ("sort_ro", "K ALPHA"),
    ("swapdb", "0 3"),
    ("hf.fenced", "K 1 HLEN K"),
    ("xcfgset", "K IDMP-DURATION 100"),
    ("xgroup|create", "K another 0"),
    ("xsetid", "K 99999999-1"),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Dimension {
    /// The number of elements in each of the command's values.
    Value,
    /// How many times the command's repeatable arguments (elements or keys) are given.
    Request,
    /// The number of commands in one transaction or script. Each command has its own keys.
    Group,
    /// The number of unrelated keys and clients on the node.
    Node,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    Alone,
    Transaction,
    Script,
}

/// Builds the arguments for one call of a command.
struct CallMaker {
    spec: &'static CommandSpec,
    words: Vec<String>,
    /// `sources` are the keys that have to exist, and `destinations` are the keys that must not exist.
    sources: Vec<String>,
    destinations: Vec<String>,
    repeats: usize,
}

impl CallMaker {
    fn add_call(&mut self) -> Vec<String> {
        self.words = self.spec.name.split('|').map(str::to_owned).collect();
        let written_out = WRITTEN_OUT.iter().find(|(name, _)| *name == self.spec.name);
        match written_out.map(|(_, words)| (*words).to_owned()).or_else(|| example(self.spec, Role::Measured))
        {
            Some(words) => words.split(' ').for_each(|word| match word {
                "K" | "destination" => self.add_key(word),
                "NEW" => self.add_key("destination"),
                word => self.words.push(word.to_owned()),
            }),
            None => self.add_required(self.spec.documentation.arguments, 1),
        }
        std::mem::take(&mut self.words)
    }

    fn add_key(&mut self, name: &str) {
        let key = format!("key{}", self.sources.len() + self.destinations.len());
        self.words.push(key.clone());
        let is_new =
            ["destination", "dst", "destkey", "newkey"].contains(&name) || self.spec.name == "hf.lock";
        if is_new { &mut self.destinations } else { &mut self.sources }.push(key);
    }

    fn add_required(&mut self, arguments: &[ArgumentSpec], number: usize) {
        for argument in arguments.iter().filter(|argument| !argument.flags.contains(&"optional")) {
            self.words.extend(argument.token.filter(|token| !token.is_empty()).map(str::to_owned));
            if argument.flags.contains(&"multiple") {
                (1..=self.repeats).for_each(|number| self.add(argument, number))
            } else {
                self.add(argument, number)
            }
        }
    }

    fn add(&mut self, argument: &ArgumentSpec, number: usize) {
        let command = self.spec.name;
        let word = match (argument.kind, argument.name) {
            ("pure-token", _) => return,
            ("oneof", _) => return self.add_required(&argument.arguments[..1], number),
            ("block", _) => return self.add_required(argument.arguments, number),
            ("key", name) => return self.add_key(name),
            (_, "numkeys") if self.spec.documentation.group == "scripting" => "0".into(),
            (_, "numkeys" | "numfields" | "numids") => self.repeats.to_string(),
            (_, "path") if command.starts_with("json.arr") => "$.array".into(),
            (_, "path") => "$.number".into(),
            (_, "script") => "return 1".into(),
            (_, "operation") => "OR".into(),
            (_, "cursor" | "min-idle-time") => "0".into(),
            (_, "seconds" | "milliseconds") => "1000000".into(),
            ("unix-time", name) if name.ends_with("milliseconds") => "9000000000000".into(),
            ("unix-time", _) => "9000000000".into(),
            (_, "min" | "max") if command.contains("lex") => "[m1".into(),
            (_, "id") if command == "xreadgroup" => ">".into(),
            (_, "id") if command == "xread" => "$".into(),
            (_, "id") => format!("{number}-1"),
            ("string", name) if name.starts_with("group") => "group".into(),
            ("string", "member" | "member1" | "member2" | "field" | "element" | "pivot") => {
                format!("m{number}")
            }
            ("pattern", _) => "m*".into(),
            _ => "1".into(),
        };
        self.words.push(word);
    }
}

fn is_extension_type(group: &str) -> bool {
    extension_types::ALL.iter().any(|registration| registration.info.folder == group)
}

/// The arguments with which the examples of an extension type list this command in this role.
fn example(spec: &CommandSpec, role: Role) -> Option<String> {
    let group = Some(spec.documentation.group).filter(|group| is_extension_type(group))?;
    Examples::of(group).commands(role, "K", 1).iter().find_map(|command| {
        let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
        name.eq_ignore_ascii_case(spec.name).then(|| arguments.to_owned())
    })
}

/// The type of value that a command works on.
fn type_for(spec: &CommandSpec) -> &'static str {
    match spec.documentation.group {
        "string" if spec.name.starts_with("incr") || spec.name.starts_with("decr") => "counter",
        "generic" if spec.name.starts_with("hf.") => "lock",
        "string" | "bitmap" => "string",
        group @ ("hash" | "list" | "set" | "stream" | "geo" | "hyperloglog" | "json") => group,
        group if is_extension_type(group) => group,
        _ => "sorted-set",
    }
}

/// A node with unrelated keys and clients.
struct Bench {
    node: TestNode,
    client: TestClient,
    _others: Vec<TestClient>,
    unrelated: usize,
    samples: BTreeSet<String>,
    /// The number of search indexes that cover each hash and each document.
    indexes: usize,
}

impl Bench {
    fn new(unrelated: usize) -> Self {
        let node = TestNode::standalone();
        let other = |number| {
            let mut client = node.client();
            client.call(&format!("{} other{number}", ["WATCH", "SUBSCRIBE"][number % 2]));
            client
        };
        let client = node.client();
        let _others = (0..unrelated / 10).map(other).collect();
        Self { node, client, _others, unrelated, samples: BTreeSet::new(), indexes: 0 }
    }

    /// A node on which hashes and documents have an indexed text that grows with their size.
    fn with_indexes(indexes: usize) -> Self {
        let mut bench = Self { indexes, ..Self::new(10) };
        for number in 0..indexes {
            bench.set_up(&format!("FT.CREATE hashes{number} SCHEMA body TEXT m1 TAG"));
            bench.set_up(&format!("FT.CREATE documents{number} ON JSON SCHEMA $.body TEXT $.text TAG"));
        }
        while bench.node.node.tend_indexes(&mut Default::default(), 1000) {}
        bench
    }

    /// Runs a request, and returns its error, or the error of a command in its transaction.
    fn run(&mut self, words: &[impl AsRef<str>]) -> Option<String> {
        let args: Vec<&[u8]> = words.iter().map(|word| word.as_ref().as_bytes()).collect();
        let TestClient { session, scratch, output, .. } = &mut self.client;
        scratch.begin_turn();
        *output = Default::default();
        let outcome = run_request(&self.node.node, session, &args, output, scratch);
        assert!(!matches!(outcome, Outcome::RetryAfter(_)));
        let first = output.bytes.strip_prefix(b"*1\r\n").unwrap_or(&output.bytes);
        first.starts_with(b"-").then(|| Reply::decode(first).expect("a whole reply").0.to_short_text())
    }

    fn set_up(&mut self, line: &str) {
        let error = self.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(error, None, "{line:.60}");
    }

    /// Returns the name of a key with a value of this kind and size. The key is in the database [`SAMPLES`],
    /// which is selected.
    fn sample(&mut self, kind: &str, size: usize) -> String {
        let key = format!("{kind}-{size}");
        let each = |word: &dyn Fn(usize) -> String| Vec::from_iter((1..=size).map(word)).join(" ");
        if self.samples.insert(key.clone()) {
            let lines = match kind {
                "counter" => format!("SET {key} 1"),
                "lock" => format!("HSET {key} owner me token 1\nEXPIRE {key} 1000000"),
                "string" => format!("SET {key} {}", each(&|number| format!("{number:04}")).replace(' ', "")),
                "hash" => format!("HSET {key} {}", each(&|number| format!("m{number} 1"))),
                "json" => {
                    let array = each(&|number| number.to_string()).replace(' ', ",");
                    format!(r#"JSON.SET {key} $ {{"number":1,"text":"","array":[{array}]}}"#)
                }
                "list" => format!("RPUSH {key} {}", each(&|number| format!("m{number}"))),
                "set" => format!("SADD {key} {}", each(&|number| format!("m{number}"))),
                "hyperloglog" => format!("PFADD {key} {}", each(&|number| format!("m{number}"))),
                "sorted-set" => format!("ZADD {key} {}", each(&|number| format!("{number} m{number}"))),
                "geo" => format!(
                    "GEOADD {key} {}",
                    each(&|number| format!("{} 1 m{number}", 1.0 + number as f64 / 100.0))
                ),
                _ if is_extension_type(kind) => {
                    let examples = Examples::of(kind);
                    let changes = (1..=size).flat_map(|number| examples.commands(Role::Change, &key, number));
                    Vec::from_iter(examples.commands(Role::Small, &key, 0).into_iter().chain(changes))
                        .join("\n")
                }
                _ => {
                    let entries =
                        Vec::from_iter((1..=size).map(|number| format!("XADD {key} {number}-1 m 1")));
                    format!(
                        "{}\nXGROUP CREATE {key} group 0\nXREADGROUP GROUP group 1 STREAMS {key} >",
                        entries.join("\n")
                    )
                }
            };
            lines.lines().for_each(|line| self.set_up(line));
            let body = each(&|number| format!("w{}", number % 10)).replace(' ', ",");
            match kind {
                "hash" if self.indexes > 0 => self.set_up(&format!("HSET {key} body {body}")),
                "json" if self.indexes > 0 => self.set_up(&format!("JSON.SET {key} $.body \"{body}\"")),
                _ => {}
            }
        }
        key
    }

    /// Gives the node its unrelated keys, unless it still has them.
    fn fill(&mut self) {
        if self.node.node.store.slots().key_count() < 2 * self.unrelated as u64 {
            let pairs =
                Vec::from_iter((0..self.unrelated).map(|number| format!("other{number} 1"))).join(" ");
            for line in ["SELECT 0", &format!("MSET {pairs}"), "SELECT 3", &format!("MSET {pairs}")] {
                self.set_up(line);
            }
        }
    }

    /// Makes `count` calls, and gives their keys values of this size.
    fn prepare(&mut self, case: Case, maker: &mut CallMaker, count: usize, size: usize) -> Vec<Vec<String>> {
        let known = maker.sources.len();
        let calls = Vec::from_iter((0..count).map(|_| maker.add_call()));
        self.set_up(&format!("SELECT {SAMPLES}"));
        let is_on_hash = self.indexes > 0 && case.spec.documentation.group == "generic";
        let sample = self.sample(if is_on_hash { "hash" } else { type_for(case.spec) }, size);
        for key in &maker.sources[known..] {
            self.set_up(&format!("COPY {sample} {key} DB {}", case.database));
        }
        calls
    }

    /// The CPU time of the request that makes these calls, in ns, and the number of locked slots that the
    /// request has iterated over.
    fn measure(
        &mut self,
        Case { spec, mode, database, .. }: Case,
        calls: &[Vec<String>],
    ) -> Result<[f64; 2], String> {
        self.set_up(&format!("SELECT {database}"));
        let request = match mode {
            Mode::Alone => calls[0].clone(),
            Mode::Transaction => {
                self.set_up("MULTI");
                calls.iter().for_each(|call| drop(self.run(call)));
                vec!["EXEC".to_owned()]
            }
            Mode::Script => {
                let script =
                    "for at = 2, #ARGV, ARGV[1] do redis.call(unpack(ARGV, at, at + ARGV[1] - 1)) end";
                let head = ["EVAL", script, "0", &calls[0].len().to_string()].map(str::to_owned);
                head.into_iter().chain(calls.concat()).collect()
            }
        };
        let now = || {
            let time = clock_gettime(ClockId::ThreadCPUTime);
            [time.tv_sec as f64 * 1e9 + time.tv_nsec as f64, held_slots_walked() as f64]
        };
        // The C library's allocator merges previously freed blocks when it is asked for a large block.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(8 << 10)));
        let before = now();
        let error = self.run(&request);
        let after = now();
        self.set_up("RESET");
        // A command without keys may reject its arguments. Even then, its handler has been found and called.
        let error = error.filter(|error| !spec.key_specs.is_empty() && !error.contains("LFU"));
        match error {
            Some(error) => Err(format!("{:.60} gives {error}", calls[0].join(" "))),
            None => Ok([after[0] - before[0], after[1] - before[1]]),
        }
    }

    /// As [`Self::measure`], for a request of this size.
    fn cost(&mut self, case: Case, size: usize) -> Result<[f64; 2], String> {
        let size_if = |wanted| if case.dimension == wanted { size } else { 1 };
        let (words, sources, destinations) = Default::default();
        let mut maker =
            CallMaker { spec: case.spec, words, sources, destinations, repeats: size_if(Dimension::Request) };
        self.fill();
        let calls =
            self.prepare(case, &mut maker, size_if(Dimension::Group), size_if(Dimension::Value).max(2));
        if case.dimension == Dimension::Value {
            // Copying a large value has pushed the command's code out of the caches.
            let small = self.prepare(case, &mut maker, 1, 2);
            self.measure(case, &small).ok();
        }
        let cost = self.measure(case, &calls);
        let keys = [maker.sources, maker.destinations].concat().join(" ");
        // MOVE puts its key into database 1.
        for database in [case.database, 1].into_iter().filter(|_| !keys.is_empty()) {
            self.set_up(&format!("SELECT {database}"));
            self.set_up(&format!("DEL {keys}"));
        }
        if case.spec.name == "flushall" {
            self.samples.clear();
        }
        cost
    }
}

#[derive(Clone, Copy)]
struct Case {
    spec: &'static CommandSpec,
    dimension: Dimension,
    mode: Mode,
    database: u8,
}

impl Case {
    fn is_possible(self) -> bool {
        fn can_repeat(arguments: &[ArgumentSpec]) -> bool {
            let mut required = arguments.iter().filter(|argument| !argument.flags.contains(&"optional"));
            required.any(|argument| argument.flags.contains(&"multiple") || can_repeat(argument.arguments))
        }
        let spec = self.spec;
        let has_keys = !self.spec.key_specs.is_empty();
        let fits_mode = match self.mode {
            Mode::Alone => self.dimension != Dimension::Group,
            Mode::Transaction => !spec.has(Flag::NoMulti) && !spec.has(Flag::NotQueued),
            Mode::Script => !spec.has(Flag::NoScript),
        };
        let fits_dimension = match self.dimension {
            Dimension::Value => has_keys,
            Dimension::Request => can_repeat(spec.documentation.arguments),
            Dimension::Group => has_keys || spec.has(Flag::Write) || spec.has(Flag::Readonly),
            Dimension::Node => true,
        };
        fits_mode && fits_dimension
    }

    /// Fails if the cost grows too fast. Only [`Dimension::Node`] needs a second, larger bench.
    fn check(self, benches: &mut [Bench]) -> Result<(), String> {
        let declared = |what: &str| {
            self.spec.documentation.grows_with.iter().filter(|dimension| **dimension == what).count()
        };
        let (size, power) = match self.dimension {
            Dimension::Value if declared("value") > 1 => (20, declared("value")),
            Dimension::Value => (600, declared("value")),
            Dimension::Request => (20, 1),
            Dimension::Group => (10, 1),
            Dimension::Node => (1, declared("keys").max(declared("clients"))),
        };
        let allowed = TOLERANCE * TIMES.pow(power as u32) as f64;
        let mut least = [[f64::MAX; 2]; 2];
        for _ in 0..ATTEMPTS {
            let first = benches[0].cost(self, size)?;
            let second = benches[usize::from(self.dimension == Dimension::Node)].cost(self, TIMES * size)?;
            for (least, cost) in least.iter_mut().flatten().zip([first, second].concat()) {
                *least = least.min(cost);
            }
            if (0..2).all(|kind| least[1][kind] <= allowed * least[0][kind] + SLACK[kind]) {
                return Ok(());
            }
        }
        let [time, walks] = [0, 1].map(|kind| least[1][kind] / least[0][kind].max(1.0));
        Err(format!("{time:.1} times the processor time, {walks:.1} times the walks over held slots"))
    }
}

#[test]
#[ignore = "it computes for some ten seconds"]
fn no_command_costs_more_at_ten_times_the_size_than_its_row_declares() {
    let mut benches = [Bench::new(300), Bench::new(300 * TIMES)];
    let rows = CommandId::all().map(CommandId::spec).flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    let is_left_out = |spec: &CommandSpec| {
        spec.has(Flag::Admin)
            || LEFT_OUT.iter().any(|(name, _)| spec.name.starts_with(name))
            || example(spec, Role::Unmeasured).is_some()
    };
    let mut checked = 0;
    let mut faults = Vec::new();
    for spec in rows.filter(|spec| !is_left_out(spec)) {
        for dimension in [Dimension::Value, Dimension::Request, Dimension::Group, Dimension::Node] {
            let cases = [Mode::Alone, Mode::Transaction, Mode::Script]
                .into_iter()
                .flat_map(|mode| [0, 3].map(|database| Case { spec, dimension, mode, database }));
            faults.extend(cases.filter(|case| case.is_possible()).find_map(|case| {
                checked += 1;
                let fault = case.check(&mut benches).err()?;
                Some(format!(
                    "{} by {dimension:?}, {:?}, database {}: {fault}",
                    spec.name, case.mode, case.database
                ))
            }));
        }
    }
    assert!(
        faults.is_empty(),
        "repair the command, or declare `grows_with` in its row:\n{}",
        faults.join("\n")
    );
    assert!(checked > 3000, "{checked}");
}

#[test]
#[ignore = "it computes for some seconds"]
fn no_update_costs_more_beside_ten_times_the_indexed_text() {
    // The other generic commands, such as DEL and RENAME, change every field of their key.
    let is_update = |spec: &&CommandSpec| match spec.documentation.group {
        "hash" | "json" => spec.has(Flag::Write),
        "generic" => spec.has(Flag::Write) && (spec.name.contains("expire") || spec.name == "persist"),
        _ => false,
    };
    let mut checked = 0;
    let mut faults = Vec::new();
    for (indexes, modes) in [(1, &[Mode::Alone, Mode::Transaction, Mode::Script][..]), (8, &[Mode::Alone])] {
        let mut benches = [Bench::with_indexes(indexes)];
        for spec in CommandId::all().map(CommandId::spec).filter(is_update) {
            let cases =
                modes.iter().map(|&mode| Case { spec, dimension: Dimension::Value, mode, database: 0 });
            faults.extend(cases.filter(|case| case.is_possible()).find_map(|case| {
                checked += 1;
                let fault = case.check(&mut benches).err()?;
                Some(format!("{} under {indexes} indexes, {:?}: {fault}", spec.name, case.mode))
            }));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(checked > 100, "{checked}");
}
