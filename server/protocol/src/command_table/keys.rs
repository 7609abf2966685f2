//! Finds the arguments of a command that are keys, for routing and locking and for COMMAND GETKEYS.

use holdfast_storage::number::parse_i64;

use super::errors::CommandError;
use super::resolve::resolve;
use super::spec::{Begin, CommandSpec, Find, Flag, KeyFlag, KeySpec};
use super::store_key;
use super::table::CommandId;
use crate::resp::Arguments;

/// The positions of a command's keys among its arguments. Malformed arguments (a `numkeys` that is not a
/// number, say) yield no key: the command refuses them before it reads any key.
pub fn key_indexes(id: CommandId, arguments: Arguments<'_>) -> KeyIndexes<'_> {
    key_indexes_with_spec(id.spec_for(arguments), arguments)
}

/// As [`key_indexes`], when the row for the arguments is already known.
pub fn key_indexes_with_spec<'a>(spec: &'static CommandSpec, arguments: Arguments<'a>) -> KeyIndexes<'a> {
    if spec.has(Flag::MovableKeys) {
        if spec.name == MIGRATE {
            let range = migrated(arguments).unwrap_or(IndexRange::NONE);
            return KeyIndexes { arguments, specs: &[], range, destination: None, skipped: 0 };
        }
        let destination = store_key::find(spec.name, arguments);
        KeyIndexes { arguments, specs: specs_of(spec), range: IndexRange::NONE, destination, skipped: 0 }
    } else {
        let range = IndexRange::new(spec.first_key, spec.last_key, spec.key_step, arguments.len());
        let range = range.unwrap_or(IndexRange::NONE);
        KeyIndexes { arguments, specs: &[], range, destination: None, skipped: 0 }
    }
}

/// Name of the command whose keys the table does not describe completely; see [`migrated`].
const MIGRATE: &str = "migrate";

/// The keys of MIGRATE. It has one key. If that argument is empty, the keys follow after the option KEYS.
fn migrated(arguments: Arguments<'_>) -> Option<IndexRange> {
    /// Index of MIGRATE's first option. The host, port, key, database and timeout come before the options.
    const OPTIONS: usize = 6;
    let is = |index: usize, word: &str| arguments[index].eq_ignore_ascii_case(word.as_bytes());
    let mut index = OPTIONS;
    let end = arguments.len();
    while arguments.get(3)?.is_empty() && index < end {
        if is(index, "KEYS") {
            return Some(IndexRange { next: index + 1, end, step: 1 });
        }
        index += migrate_password_args(arguments[index]) + 1;
    }
    Some(IndexRange { next: 3, end: 4, step: 1 })
}

/// How many credential arguments (user name, password) follow MIGRATE's `option`.
pub fn migrate_password_args(option: &[u8]) -> usize {
    if option.eq_ignore_ascii_case(b"AUTH") {
        1
    } else if option.eq_ignore_ascii_case(b"AUTH2") {
        2
    } else {
        0
    }
}

/// The specifications that find a command's keys, except the one for the key that [`store_key`] finds.
fn specs_of(spec: &'static CommandSpec) -> &'static [KeySpec] {
    if store_key::has_store_option(spec.name) { &spec.key_specs[..1] } else { spec.key_specs }
}

/// Iterator over the positions of a command's keys; see [`key_indexes`].
#[derive(Clone)]
pub struct KeyIndexes<'a> {
    arguments: Arguments<'a>,
    /// Specifications not yet examined.
    specs: &'static [KeySpec],
    range: IndexRange,
    /// Index of the key that the command stores into, if [`store_key`] finds one.
    destination: Option<usize>,
    /// For a command that is nested in another command, the number of arguments before the inner command.
    skipped: usize,
}

impl Iterator for KeyIndexes<'_> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        loop {
            if let Some(index) = self.range.next() {
                return Some(self.skipped + index);
            }
            let Some((spec, rest)) = self.specs.split_first() else {
                return self.destination.take().map(|index| self.skipped + index);
            };
            self.specs = rest;
            if let Some((start, inner)) = command_within(spec, self.arguments) {
                // This specification is the outer command's last, so the inner command's keys are all that
                // remain.
                let (_, spec) = resolve(inner).ok()?;
                *self = Self { skipped: self.skipped + start, ..key_indexes_with_spec(spec, inner) };
                continue;
            }
            self.range = indexes(spec, self.arguments).filter(|_| spec.is_key()).unwrap_or(IndexRange::NONE);
        }
    }
}

/// If `spec` describes a command that is nested in another one, as in HF.FENCED, returns the index at which
/// the inner command begins, and the inner command's arguments.
pub fn command_within<'a>(spec: &KeySpec, arguments: Arguments<'a>) -> Option<(usize, Arguments<'a>)> {
    let Begin::Index(index) = spec.begin else { return None };
    let start = usize::try_from(index).ok().filter(|_| spec.find == Find::Command)?;
    let inner = arguments.get(start..)?;
    // HF.FENCED nested in HF.FENCED is refused, so the keys of the inner command do not matter.
    let is_nested = inner.first().and_then(|name| CommandId::lookup(name)) == Some(CommandId::HfFenced);
    Some((start, if is_nested { &[] } else { inner }))
}

/// The indexes `next`, `next + step` … below `end`.
#[derive(Clone, Copy)]
struct IndexRange {
    next: usize,
    end: usize,
    step: usize,
}

impl IndexRange {
    const NONE: Self = Self { next: 0, end: 0, step: 1 };

    /// The indexes from `first` to `last`. A negative `last` counts from the end. `None` when there is no
    /// first key, or when the arguments are too few.
    fn new(first: i32, last: i32, step: i32, count: usize) -> Option<Self> {
        let next = usize::try_from(first).ok().filter(|&first| first > 0)?;
        let end = match usize::try_from(last) {
            Ok(last) => last + 1,
            Err(_) => (count + 1).checked_sub(last.unsigned_abs() as usize)?,
        };
        let step = usize::try_from(step).ok().filter(|&step| step > 0)?;
        (end <= count && next < end).then_some(Self { next, end, step })
    }
}

impl Iterator for IndexRange {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let index = self.next;
        (index < self.end).then(|| {
            self.next += self.step;
            index
        })
    }
}

/// The indexes that one specification finds. `None` when the arguments do not fit it.
fn indexes(spec: &KeySpec, arguments: Arguments<'_>) -> Option<IndexRange> {
    let count = arguments.len();
    let begin = match spec.begin {
        Begin::Index(index) => usize::try_from(index).ok()?,
        Begin::Keyword { keyword, from } => keyword_position(arguments, keyword, from)? + 1,
        Begin::Unknown => return None,
    };
    let (next, end, step) = match spec.find {
        Find::Range { last, step, limit } => {
            let end = match usize::try_from(last) {
                Ok(last) => begin + last + 1,
                Err(_) if last == -1 && limit > 1 => {
                    begin + (count - begin.min(count)) / limit.unsigned_abs() as usize
                }
                Err(_) => (count + 1).checked_sub(last.unsigned_abs() as usize)?,
            };
            (begin, end, step)
        }
        Find::KeyNum { number, first, step } => {
            let number = arguments.get(begin + usize::try_from(number).ok()?)?;
            let keys = usize::try_from(parse_i64(number)?).ok()?;
            let first = begin + usize::try_from(first).ok()?;
            let span = keys.checked_mul(usize::try_from(step).ok()?)?;
            (first, first.checked_add(span)?, step)
        }
        Find::Command | Find::Unknown => return None,
    };
    let step = usize::try_from(step).ok().filter(|&step| step > 0)?;
    (end <= count && next < end).then_some(IndexRange { next, end, step })
}

fn keyword_position(arguments: Arguments<'_>, keyword: &str, from: i32) -> Option<usize> {
    let is_keyword = |&index: &usize| arguments[index].eq_ignore_ascii_case(keyword.as_bytes());
    match usize::try_from(from) {
        Ok(_) if keyword == "STREAMS" => streams_position(arguments),
        Ok(from) => (from..arguments.len()).find(is_keyword),
        Err(_) => {
            let from = arguments.len().checked_sub(from.unsigned_abs() as usize)?;
            (1..=from).rev().find(is_keyword)
        }
    }
}

/// Index of the STREAMS option of XREAD and XREADGROUP. Skips a group or consumer that has the same name.
fn streams_position(arguments: Arguments<'_>) -> Option<usize> {
    let mut index = 1;
    while !arguments.get(index)?.eq_ignore_ascii_case(b"STREAMS") {
        index += if arguments[index].eq_ignore_ascii_case(b"GROUP") { 3 } else { 1 };
    }
    Some(index)
}

/// A key of a command, and what the command does with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyUse {
    /// The key's index among the arguments.
    pub index: usize,
    /// What the command does with the key.
    pub flags: &'static [KeyFlag],
}

/// The keys of the command that `arguments` contain, for COMMAND GETKEYS and GETKEYSANDFLAGS.
///
/// # Errors
/// Redis's error texts: there is no such command, it has no keys, or the arguments do not fit.
pub fn of_command(arguments: Arguments<'_>) -> Result<Vec<KeyUse>, CommandError> {
    let (_, spec) = resolve(arguments).map_err(|_| CommandError::Text(refusal(arguments).into()))?;
    if !has_keys(spec) {
        return Err(CommandError::Text("ERR The command has no key arguments".into()));
    }
    if spec.name == MIGRATE {
        let flags = spec.key_specs[0].flags;
        return Ok(key_indexes_with_spec(spec, arguments).map(|index| KeyUse { index, flags }).collect());
    }
    let mut uses = Vec::new();
    for key_spec in specs_of(spec).iter().filter(|spec| spec.is_key()) {
        if let Some((start, inner)) = command_within(key_spec, arguments) {
            let inner = of_command(inner)?.into_iter();
            uses.extend(inner.map(|key| KeyUse { index: start + key.index, ..key }));
            continue;
        }
        let flags = flags_of(spec, key_spec, arguments);
        let Some(indexes) = indexes(key_spec, arguments) else {
            if spec.has(Flag::NoMandatoryKeys) || key_spec.begin == Begin::Unknown {
                continue;
            }
            return Err(CommandError::Text("ERR Invalid arguments specified for command".into()));
        };
        uses.extend(indexes.map(|index| KeyUse { index, flags }));
    }
    let flags = &[KeyFlag::Overwrite, KeyFlag::Update];
    uses.extend(store_key::find(spec.name, arguments).map(|index| KeyUse { index, flags }));
    Ok(uses)
}

/// The flags for the keys that `key_spec` finds. For a few commands they depend on the arguments.
#[inline]
pub fn flags_of(spec: &CommandSpec, key_spec: &KeySpec, arguments: Arguments<'_>) -> &'static [KeyFlag] {
    match spec.name {
        "set" => set_flags(arguments),
        "bitfield" if bitfield_only_reads(arguments) => &[KeyFlag::Ro, KeyFlag::Access],
        "bitfield" => &[KeyFlag::Rw, KeyFlag::Access, KeyFlag::Update],
        "delex" if arguments.len() == 2 => &[KeyFlag::Rm, KeyFlag::Delete],
        _ => key_spec.flags,
    }
}

/// Whether any arguments of the command can be keys.
pub fn has_keys(spec: &CommandSpec) -> bool {
    spec.key_specs.iter().any(KeySpec::is_key)
}

/// The error when [`of_command`] finds no command. GETKEYS checks the name first, then the number of
/// arguments.
fn refusal(arguments: Arguments<'_>) -> &'static str {
    let id = arguments.first().and_then(|name| CommandId::lookup(name));
    let known = id.is_some_and(|id| {
        let spec = id.spec();
        spec.subcommands.is_empty() || arguments.len() < 2 || spec.subcommand(arguments[1]).is_some()
    });
    match id {
        Some(id) if known && !has_keys(id.spec_for(arguments)) => "ERR The command has no key arguments",
        Some(_) if known => "ERR Invalid number of arguments specified for command",
        _ => "ERR Invalid command specified",
    }
}

/// The key flags of SET. With the GET option it also reads the key.
fn set_flags(arguments: Arguments<'_>) -> &'static [KeyFlag] {
    if arguments.iter().skip(3).any(|argument| argument.eq_ignore_ascii_case(b"get")) {
        &[KeyFlag::Rw, KeyFlag::Access, KeyFlag::Update]
    } else {
        &[KeyFlag::Overwrite, KeyFlag::Update]
    }
}

/// Whether a BITFIELD has no other subcommands than GET and OVERFLOW.
pub fn bitfield_only_reads(arguments: Arguments<'_>) -> bool {
    let mut args = arguments.get(2..).unwrap_or_default();
    loop {
        args = match args {
            [] => return true,
            [name, _, _, rest @ ..] if name.eq_ignore_ascii_case(b"get") => rest,
            [name, _, rest @ ..] if name.eq_ignore_ascii_case(b"overflow") => rest,
            _ => return false,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(text: &str) -> Vec<&[u8]> {
        text.split(' ').map(str::as_bytes).collect()
    }

    fn found(text: &str) -> Vec<usize> {
        let args = args(text);
        key_indexes(CommandId::lookup(args[0]).unwrap(), &args).collect()
    }

    #[test]
    fn a_group_or_a_consumer_may_be_called_streams() {
        assert_eq!(found("XREADGROUP COUNT 1 GROUP streams streams STREAMS key >"), [7]);
    }

    fn getkeys(text: &str) -> String {
        let args = args(text);
        match of_command(&args) {
            Ok(uses) => {
                uses.iter().map(|key| String::from_utf8_lossy(args[key.index])).collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn keys_are_found_where_the_table_says() {
        for (text, indexes) in [
            ("PING", &[][..]),
            ("GET a", &[1]),
            ("MSET a 1 b 2", &[1, 3]),
            ("DEL a b c", &[1, 2, 3]),
            ("RENAME a b", &[1, 2]),
            ("OBJECT ENCODING a", &[2]),
            ("OBJECT HELP", &[]),
            ("MEMORY USAGE a", &[2]),
            ("CONFIG GET a", &[]),
            ("ZUNIONSTORE d 2 a b WEIGHTS 1 2", &[1, 3, 4]),
            ("ZUNION 1 a", &[2]),
            ("ZINTERCARD 2 a b LIMIT 1", &[2, 3]),
            ("SINTERCARD 1 a", &[2]),
            ("LMPOP 2 a b LEFT", &[2, 3]),
            ("ZMPOP 1 a MIN", &[2]),
            ("ZRANGESTORE d s 0 -1", &[1, 2]),
            ("LMOVE a b LEFT RIGHT", &[1, 2]),
            ("WATCH a b", &[1, 2]),
            ("MIGRATE h 1 a 0 5", &[3]),
            ("MIGRATE h 1 a 0 5 AUTH keys COPY", &[3]),
            ("MIGRATE h 1  0 5 AUTH2 keys keys KEYS a keys b", &[10, 11, 12]),
            ("MSETEX 2 a 1 b 2 NX", &[2, 4]),
            ("SORT a BY w_* GET # DESC", &[1]),
            ("SORT a BY store STORE b STORE c", &[1, 7]),
            ("SORT_RO a GET #", &[1]),
            ("GEORADIUS a 1 2 3 km COUNT 1 STORE b STOREDIST c", &[1, 11]),
            ("GEORADIUSBYMEMBER_RO a m 3 km", &[1]),
            ("GEOSEARCHSTORE a b FROMMEMBER m BYRADIUS 1 km", &[1, 2]),
            ("HF.FENCED l 7 GEORADIUSBYMEMBER a m 3 km STORE b", &[1, 4, 9]),
            ("HF.FENCED l 7 SET a 1", &[1, 4]),
            ("HF.FENCED l 7 ZUNIONSTORE d 2 a b", &[1, 4, 6, 7]),
            ("HF.FENCED l 7 PING", &[1]),
            ("HF.FENCED l 7 NOTHING a", &[1]),
            ("HF.FENCED l 7", &[1]),
            ("HF.FENCED l 7 HF.FENCED m 8 GET a", &[1]),
        ] {
            assert_eq!(found(text), indexes, "{text}");
        }
    }

    #[test]
    fn commands_with_the_flag_have_one_key_and_it_follows_their_name() {
        let has_flag = |id: &CommandId| id.spec().has(Flag::OneKey);
        for id in CommandId::all().filter(has_flag) {
            let arity = id.spec().arity;
            let more = if arity < 0 { 3 } else { 0 };
            let args = vec![&b"1"[..]; arity.unsigned_abs() as usize + more];
            assert_eq!(key_indexes(id, &args).collect::<Vec<_>>(), [1], "{id:?}");
        }
        assert!([CommandId::Get, CommandId::Set, CommandId::Zadd].iter().all(has_flag));
        assert!(![CommandId::Del, CommandId::Rename, CommandId::Sort, CommandId::Ping].iter().any(has_flag));
    }

    #[test]
    fn an_invalid_number_of_keys_finds_no_keys() {
        for (text, indexes) in [
            ("ZUNIONSTORE d 5 a", &[1][..]),
            ("ZUNIONSTORE d x a", &[1]),
            ("ZUNION 18446744073709551615 a", &[]),
            ("ZUNION 9223372036854775807 a", &[]),
            ("ZUNION 0 a", &[]),
            ("LMPOP -1 a LEFT", &[]),
            ("GET", &[]),
            ("MSET a", &[1]),
        ] {
            assert_eq!(found(text), indexes, "{text}");
        }
    }

    #[test]
    fn getkeys_answers_as_redis_does() {
        for (text, answer) in [
            ("mset a 1 b 2", "a b"),
            ("object encoding foo", "foo"),
            ("memory usage foo", "foo"),
            ("zunionstore d 2 a b", "d a b"),
            ("sort a BY w_* GET # STORE b", "a b"),
            ("sort_ro a BY w_*", "a"),
            ("georadius a 1 2 3 km", "a"),
            ("georadius a 1 2 3 km STORE b", "a b"),
            ("hf.fenced l 7 mset a 1 b 2", "l a b"),
            ("hf.fenced l 7 hf.fenced m 8 get a", "ERR Invalid command specified"),
            ("zunionstore d 5 a", "ERR Invalid arguments specified for command"),
            ("eval return 0", ""),
            ("lmpop 0 a left", "ERR Invalid arguments specified for command"),
            ("ping", "ERR The command has no key arguments"),
            ("config get x", "ERR The command has no key arguments"),
            ("get", "ERR Invalid number of arguments specified for command"),
            ("foo a", "ERR Invalid command specified"),
            ("config foo", "ERR Invalid command specified"),
        ] {
            assert_eq!(getkeys(text), answer, "{text}");
        }
    }

    #[test]
    fn the_flags_of_a_key_follow_the_options() {
        let names = |text| {
            let args = args(text);
            of_command(&args).unwrap()[0].flags.iter().map(|flag| flag.name()).collect::<Vec<_>>()
        };
        assert_eq!(names("set k v"), ["OW", "update"]);
        assert_eq!(names("set k v get"), ["RW", "access", "update"]);
        assert_eq!(names("bitfield k get u8 0 overflow sat"), ["RO", "access"]);
        assert_eq!(names("bitfield k get u8 0 set u8 0 1"), ["RW", "access", "update"]);
        assert_eq!(names("delex k"), ["RM", "delete"]);
        assert_eq!(names("delex k ifeq v"), ["RW", "delete"]);
        assert_eq!(names("sort k store d"), ["RO", "access"]);
    }
}
