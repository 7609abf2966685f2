//! Random requests of any command, with arguments that the command's documentation (COMMAND DOCS) allows.

use fastrand::Rng;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::command_replies::named;
use holdfast_protocol::command_table::spec::{ArgumentSpec, CommandSpec};

/// The keys that generated requests use. A test creates all of them but the last, each with the kind of value
/// that its name says.
pub const KEYS: [&str; 7] = ["string", "number", "list", "set", "zset", "hash", "missing"];

/// Generator of random requests.
pub struct AnyCommand(Rng);

impl AnyCommand {
    /// A generator that makes the same requests whenever it gets the same seed.
    pub fn new(seed: u64) -> Self {
        Self(Rng::with_seed(seed))
    }

    /// The names of all commands. A subcommand has the name `container|subcommand`.
    pub fn names(&self) -> Vec<&'static str> {
        let subcommands = |spec: &'static CommandSpec| match spec.subcommands {
            [] => std::slice::from_ref(spec),
            subcommands => subcommands,
        };
        CommandId::all().flat_map(|id| subcommands(id.spec())).map(|spec| spec.name).collect()
    }

    /// A random request of the command with this name.
    pub fn request(&mut self, name: &str) -> Vec<String> {
        let spec = named(name.as_bytes()).expect("the name of a command");
        let mut words: Vec<String> = name.split('|').map(str::to_owned).collect();
        self.fill(spec.documentation.arguments, &mut words);
        words
    }

    fn fill(&mut self, arguments: &[ArgumentSpec], args: &mut Vec<String>) {
        for argument in arguments {
            if argument.flags.contains(&"optional") && self.0.bool() {
                continue;
            }
            let times = if argument.flags.contains(&"multiple") { self.0.usize(1..3) } else { 1 };
            for _ in 0..times {
                self.fill_one(argument, args);
            }
        }
    }

    fn fill_one(&mut self, argument: &ArgumentSpec, args: &mut Vec<String>) {
        args.extend(argument.token.map(str::to_owned));
        let pick = |rng: &mut Rng, of: &[&str]| of[rng.usize(..of.len())].to_owned();
        match argument.kind {
            "pure-token" => {}
            "block" => self.fill(argument.arguments, args),
            "oneof" => {
                let choice = &argument.arguments[self.0.usize(..argument.arguments.len())];
                self.fill_one(choice, args);
            }
            "key" => args.push(pick(&mut self.0, &KEYS)),
            "integer" if argument.name == "numkeys" => args.push("1".into()),
            "integer" => args.push(pick(&mut self.0, &["0", "1", "2", "10", "-1"])),
            "double" => args.push("1.5".into()),
            "unix-time" => args.push("4000000000".into()),
            "pattern" => args.push("*".into()),
            _ => args.push(pick(&mut self.0, &["a", "b", "1", "7", "-", "+", "[a"])),
        }
    }
}
