//! The types that make up a row of the command table. `build.rs` generates the rows from `rows/`.

/// Defines an enum whose members have names. Sets of its members are stored as bits.
macro_rules! named {
    ($(#[$meta:meta])* $kind:ident { $($member:ident $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs, reason = "most names are Redis's own; COMMAND INFO's page describes them")]
        pub enum $kind { $($member,)* }

        impl $kind {
            /// All members of the enum, in the order in which Redis lists them.
            pub const ALL: &[Self] = &[$(Self::$member,)*];

            /// The name that clients see.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$member => $name,)* }
            }
        }
    };
}

named! {
    /// What a command is allowed and expected to do (COMMAND INFO, "Flags"). Besides Redis's flags there are
    /// `MayReplicate` (it reaches other nodes although it is no write), `AllowSubscribed` (a RESP2 client may
    /// send it while it is subscribed), `NotQueued` (it runs at once even after MULTI), `Audited` (the node's
    /// log records the sender), and `OneKey` (it has one key, the argument after its name; `build.rs` derives
    /// this flag).
    Flag {
        Write "write", Readonly "readonly", DenyOom "denyoom", Admin "admin", Pubsub "pubsub", NoScript "noscript",
        Blocking "blocking", Loading "loading", Stale "stale", SkipMonitor "skip_monitor", SkipSlowlog "skip_slowlog",
        Asking "asking", Fast "fast", NoAuth "no_auth",
        NoMandatoryKeys "no_mandatory_keys", NoAsyncLoading "no_async_loading", NoMulti "no_multi",
        MovableKeys "movablekeys", AllowBusy "allow_busy",
        // COMMAND does not show the flags from here on. `MayReplicate` comes from Redis; the others are
        // holdfast's own.
        MayReplicate "may_replicate", AllowSubscribed "allow_subscribed", NotQueued "not_queued", Audited "audited",
        OneKey "one_key",
    }
}

include!(concat!(env!("OUT_DIR"), "/categories.rs"));

with_extension_types! {
    /// ACL categories. Each folder in `types/` adds one with its name.
    Category {
        Keyspace "@keyspace", Read "@read", Write "@write", Set "@set", SortedSet "@sortedset", List "@list",
        Hash "@hash", String "@string", Bitmap "@bitmap", Hyperloglog "@hyperloglog", Geo "@geo", Stream "@stream",
        Pubsub "@pubsub", Admin "@admin", Fast "@fast", Slow "@slow", Blocking "@blocking", Dangerous "@dangerous",
        Connection "@connection", Transaction "@transaction", Scripting "@scripting", Json "@json", Search "@search",
    }
}

named! {
    /// What a command does with a key (COMMAND INFO, "Key specifications").
    KeyFlag {
        Ro "RO", Rw "RW", Overwrite "OW", Rm "RM", Access "access", Update "update", Insert "insert", Delete "delete",
        NotKey "not_key", Incomplete "incomplete", VariableFlags "variable_flags",
    }
}

/// Where the search for a command's keys begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Begin {
    /// At the argument with this index.
    Index(i32),
    /// After a certain word.
    Keyword {
        /// The word.
        keyword: &'static str,
        /// The argument at which the search for the keyword begins. A negative number counts from the end.
        from: i32,
    },
    /// The keys cannot be found from the positions of the arguments.
    Unknown,
}

/// How the keys are found from the place that [`Begin`] describes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Find {
    /// A range of arguments.
    Range {
        /// The position of the last key, counted from where the search begins. A negative number counts from
        /// the end of the arguments.
        last: i32,
        /// The distance from one key to the next, in arguments.
        step: i32,
        /// Limits the keys to a part of the remaining arguments, and applies only if `last` is -1. 2 means
        /// the first half, 3 means the first third, and 0 and 1 mean all of them.
        limit: i32,
    },
    /// One argument gives the number of keys, like `numkeys` in EVAL.
    KeyNum {
        /// The argument with the number of keys, counted from the beginning of the search.
        number: i32,
        /// The first key, counted from the beginning of the search.
        first: i32,
        /// The distance from one key to the next, in arguments.
        step: i32,
    },
    /// A complete command begins here. Its keys are keys of the outer command.
    Command,
    /// The keys cannot be found from the positions of the arguments.
    Unknown,
}

/// Where one group of a command's keys is, and what the command does with them.
#[derive(Debug)]
pub struct KeySpec {
    /// What the command does with the keys.
    pub flags: &'static [KeyFlag],
    /// Where the search for the keys begins.
    pub begin: Begin,
    /// How the keys are found, starting from the position that `begin` gives.
    pub find: Find,
}

impl KeySpec {
    /// Whether these arguments are keys. CLUSTER KEYSLOT and similar commands take words that are only hashed
    /// like keys.
    pub fn is_key(&self) -> bool {
        !self.flags.contains(&KeyFlag::NotKey)
    }
}

/// One command, or one subcommand of a container.
#[derive(Debug)]
pub struct CommandSpec {
    /// The command's name in lower case. A subcommand's name contains the name of its container, as in
    /// `config|get`.
    pub name: &'static str,
    /// Number of arguments, including the name. A negative number is a minimum.
    pub arity: i32,
    /// The command's [`Flag`]s, as a bit set.
    pub(super) flags: u32,
    /// Index of the first key. 0 when there is no key, or when only [`Self::key_specs`] can find the keys.
    pub first_key: i32,
    /// Index of the last key; from the end, when negative.
    pub last_key: i32,
    /// The distance from one key to the next, in arguments.
    pub key_step: i32,
    /// The command's ACL categories ([`Category`]), as a bit set.
    pub(super) categories: u32,
    /// Hints for proxies and cluster clients.
    pub tips: &'static [&'static str],
    /// Where the keys are.
    pub key_specs: &'static [KeySpec],
    /// What COMMAND DOCS says about the command.
    pub documentation: &'static Documentation,
    /// A container's subcommands, by name.
    pub subcommands: &'static [CommandSpec],
}

/// What COMMAND DOCS says about a command.
#[derive(Debug)]
pub struct Documentation {
    /// What the command does, in our own words. HELP shows it, too.
    pub summary: &'static str,
    /// The Redis version that introduced the command; for holdfast's own commands, the holdfast version.
    pub since: &'static str,
    /// The group of commands that the command belongs to.
    pub group: &'static str,
    /// For example `deprecated`.
    pub flags: &'static [&'static str],
    /// The version that deprecated the command.
    pub deprecated_since: Option<&'static str>,
    /// What to use instead.
    pub replaced_by: Option<&'static str>,
    /// What the command's cost may grow with, besides the size of its request: the `value` of a key, or the
    /// node's `keys` or `clients`. A name that is listed twice means quadratic growth. A test checks this.
    pub grows_with: &'static [&'static str],
    /// The command's arguments after its name.
    pub arguments: &'static [ArgumentSpec],
}

/// One argument of a command, or several that belong together.
#[derive(Debug)]
pub struct ArgumentSpec {
    /// The argument's name in the documentation.
    pub name: &'static str,
    /// `string`, `integer`, `key` …; `block` for a sequence, `oneof` for a choice, `pure-token` for a
    /// keyword.
    pub kind: &'static str,
    /// For a key: the number of the [`KeySpec`] that finds it.
    pub key_spec_index: Option<i64>,
    /// The keyword that precedes the argument.
    pub token: Option<&'static str>,
    /// The version that introduced the argument, if the command is older.
    pub since: Option<&'static str>,
    /// The version that deprecated the argument.
    pub deprecated_since: Option<&'static str>,
    /// `optional`, `multiple`, `multiple_token`.
    pub flags: &'static [&'static str],
    /// The parts of a `block`, or the choices of a `oneof`.
    pub arguments: &'static [ArgumentSpec],
}

pub(super) const fn flags(members: &[Flag]) -> u32 {
    let mut bits = 0;
    let mut index = 0;
    while index < members.len() {
        bits |= 1 << members[index] as u32;
        index += 1;
    }
    bits
}

pub(super) const fn categories(members: &[Category]) -> u32 {
    let mut bits = 0;
    let mut index = 0;
    while index < members.len() {
        bits |= 1 << members[index] as u32;
        index += 1;
    }
    bits
}

impl CommandSpec {
    /// Whether the command has this flag.
    pub const fn has(&self, flag: Flag) -> bool {
        self.flags & (1 << flag as u32) != 0
    }

    /// Whether the command belongs to this category.
    pub const fn is_in(&self, category: Category) -> bool {
        self.categories & (1 << category as u32) != 0
    }

    /// The flags that COMMAND shows, in Redis's order.
    pub fn shown_flags(&self) -> impl Iterator<Item = Flag> {
        let shown = &Flag::ALL[..Flag::MayReplicate as usize];
        shown.iter().copied().filter(|&flag| self.has(flag))
    }

    /// The command's categories, in Redis's order.
    pub fn categories(&self) -> impl Iterator<Item = Category> {
        Category::ALL.iter().copied().filter(|&category| self.is_in(category))
    }

    /// Whether the command accepts this number of arguments, including its name.
    pub const fn accepts_arity(&self, count: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity >= 0 { count == wanted } else { count >= wanted }
    }

    /// Finds a container's subcommand by its name in upper or lower case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        let prefix = self.name.len() + 1;
        self.subcommands.iter().find(|spec| spec.name.as_bytes()[prefix..].eq_ignore_ascii_case(name))
    }
}
