//! Whether a user may run a command. One of its selectors must allow the database, the command, and all keys
//! and channels.

use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::keys::{self, key_indexes_with_spec};
use holdfast_protocol::command_table::spec::KeyFlag;
use holdfast_protocol::command_table::{Category, CommandId, CommandSpec, Flag, resolve};
use holdfast_protocol::resp::Arguments;
use holdfast_storage::number::parse_i64;

use super::reach::{ALL_KEYS, READ_KEYS, Reach};
use super::selector::{Access, Selector};
use super::user::User;

/// A command that is to be checked.
#[derive(Clone, Copy)]
pub struct Subject<'c> {
    /// The command.
    pub id: CommandId,
    /// The command's row in the command table. For a container command, this is the row of the subcommand.
    pub spec: &'static CommandSpec,
    /// Its name and arguments.
    pub args: Arguments<'c>,
    /// The database in which it would run.
    pub database: DatabaseId,
}

/// The permission that a user lacks. If several selectors refuse a command, the denial that sorts last is
/// reported, because its selector came closest to allowing the command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Denial {
    /// The user may not access the database with this number. `None` means that the command needs access to
    /// all databases.
    Database(Option<i64>),
    /// The user may not run the command with this name.
    Command(&'static str),
    /// The user lacks this ACL rule, which the command needs because it accesses more than its key arguments.
    Rule(&'static str),
    /// The user may not access the key at this index of the arguments.
    Key(usize),
    /// The user may not read all keys, which this option of SORT requires.
    SortOption(&'static str),
    /// The user may not access the channel at this index of the arguments.
    Channel(usize),
}

impl User {
    /// Checks a command.
    ///
    /// # Errors
    /// The permission that the user lacks.
    #[inline]
    pub fn check(&self, subject: &Subject<'_>) -> Result<(), Denial> {
        let mut nearest = Denial::Database(None);
        for selector in &self.selectors {
            match check(selector, subject) {
                Ok(()) => return Ok(()),
                Err(denial) => nearest = nearest.max(denial),
            }
        }
        Err(nearest)
    }

    /// Fast path of [`Self::check`], which covers nearly all requests. It is conservative: it always requires
    /// read access to the key, and write access too unless the command is read-only.
    #[inline(always)]
    pub fn allows_at_once(&self, id: CommandId, spec: &CommandSpec, args: Arguments<'_>) -> bool {
        let ([selector, ..], [_, key, ..]) = (&self.selectors[..], args) else { return false };
        let is_read = spec.has(Flag::Readonly);
        spec.has(Flag::OneKey)
            && (is_read || spec.has(Flag::Write))
            && !matches!(id, CommandId::HfZpartition | CommandId::HfZrestore)
            && selector.has_all_databases()
            && selector.has_whole_command(id)
            && selector.allows_key(key, Access { reads: true, writes: !is_read })
    }

    /// Whether some selector allows the command itself. Keys and channels are not checked.
    pub fn has_command(&self, subject: &Subject<'_>) -> bool {
        self.selectors.iter().any(|selector| selector.allows_command(subject.id, subject.spec, None))
    }

    /// Whether a single selector allows both the command and reading every key with this prefix. If `writes`
    /// is set, the selector must also allow writing these keys.
    pub fn allows_prefix(&self, subject: &Subject<'_>, prefix: &str, writes: bool) -> bool {
        let allows = |selector: &Selector| {
            selector.allows_prefix(prefix, Access { reads: true, writes }) && check(selector, subject).is_ok()
        };
        self.selectors.iter().any(allows)
    }

    /// Whether the user may be told that this key has changed. Client-side caches ignore databases, so the
    /// user must be able to read the key in all of them.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.selectors
            .iter()
            .any(|selector| selector.has_all_databases() && selector.allows_key(key, Access::READ))
    }

    /// Whether the user may read a key of this name, but not in all databases.
    pub fn may_read_in_some_databases(&self, key: &[u8]) -> bool {
        !self.may_read(key) && self.selectors.iter().any(|selector| selector.allows_key(key, Access::READ))
    }

    /// Whether the user may stay subscribed to a channel, or to a pattern.
    pub fn may_hear(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(name, is_pattern))
    }
}

#[inline]
fn check(selector: &Selector, subject: &Subject<'_>) -> Result<(), Denial> {
    let Subject { id, spec, args, .. } = *subject;
    if !selector.has_all_databases() {
        check_databases(selector, subject)?;
    }
    if !selector.allows_command(id, spec, args.get(1).copied()) && !spec.has(Flag::NoAuth) {
        return Err(Denial::Command(spec.name));
    }
    match spec.key_specs {
        // This arm is the fast path, which nearly all requests take.
        [key]
            if spec.has(Flag::OneKey)
                && key.is_key()
                && !matches!(id, CommandId::HfZpartition | CommandId::HfZrestore) =>
        {
            let access = access_of(keys::flags_of(spec, key, args));
            if selector.allows_key(args[1], access) { Ok(()) } else { Err(Denial::Key(1)) }
        }
        _ => check_operands(selector, subject),
    }
}

#[inline]
fn access_of(flags: &[KeyFlag]) -> Access {
    let writes = flags.iter().any(|flag| matches!(flag, KeyFlag::Update | KeyFlag::Insert | KeyFlag::Delete));
    Access { reads: flags.contains(&KeyFlag::Access), writes }
}

#[inline(never)]
fn check_operands(selector: &Selector, subject: &Subject<'_>) -> Result<(), Denial> {
    let Subject { id, spec, args, .. } = *subject;
    let needs = Reach::of(spec, args).map_or(&[][..], |reach| reach.needs);
    if !needs.is_empty() && !selector.has_all_databases() {
        return Err(Denial::Database(None));
    }
    if let Some(rule) = needs.iter().find(|rule| !has_rule(selector, rule)) {
        return Err(Denial::Rule(rule));
    }
    if keys::has_keys(spec) && !selector.has_all_keys(Access::BOTH) {
        let mut uses: Vec<(usize, Access)> = keys::of_command(args)
            .unwrap_or_default()
            .iter()
            .map(|key| (key.index, access_of(key.flags)))
            .collect();
        if key_indexes_with_spec(spec, args).count() > uses.len() {
            // The arguments are malformed, so the command's access to the keys that it locks is unknown.
            uses.extend(key_indexes_with_spec(spec, args).map(|index| (index, Access::BOTH)));
        }
        if let Some((index, _)) =
            uses.into_iter().find(|(index, access)| !selector.allows_key(args[*index], *access))
        {
            return Err(Denial::Key(index));
        }
    }
    let channels = match id {
        CommandId::Publish | CommandId::Spublish => 1..2,
        CommandId::Subscribe | CommandId::Ssubscribe | CommandId::Psubscribe => 1..args.len(),
        CommandId::Sort | CommandId::SortRo if !selector.has_all_keys(Access::READ) => {
            return check_sort(args);
        }
        // HF.ZPARTITION ALIAS attaches its key to the partitioned sorted set that is named after ALIAS, so
        // the user needs permission for that name, too.
        CommandId::HfZpartition
            if args.get(3).is_some_and(|name| !selector.allows_key(name, Access::BOTH)) =>
        {
            return Err(Denial::Key(3));
        }
        CommandId::HfFenced => return check_fenced(selector, subject),
        _ => return Ok(()),
    };
    let is_refused = |index: &usize| !selector.allows_channel(args[*index], id == CommandId::Psubscribe);
    channels.into_iter().find(is_refused).map_or(Ok(()), |index| Err(Denial::Channel(index)))
}

/// Whether the selector grants `rule`, which is one of the rules that a [`Reach`] requires: either access to
/// all keys, or `+command|subcommand`.
fn has_rule(selector: &Selector, rule: &str) -> bool {
    match rule {
        READ_KEYS => selector.has_all_keys(Access::READ),
        ALL_KEYS => selector.has_all_keys(Access::BOTH),
        _ => {
            let words = Vec::from_iter(rule[1..].split('|').map(str::as_bytes));
            CommandId::lookup(words[0])
                .is_some_and(|id| selector.allows_command(id, id.spec_for(&words), None))
        }
    }
}

/// Refuses SORT with a BY or GET pattern, because such a pattern can name any key.
fn check_sort(args: Arguments<'_>) -> Result<(), Denial> {
    let is_pattern = |pair: &[&[u8]], option| is(pair[0], option) && pair[1].contains(&b'*');
    let option = |pair: &[&[u8]]| ["BY", "GET"].into_iter().find(|option| is_pattern(pair, option));
    args[2..].windows(2).find_map(option).map_or(Ok(()), |option| Err(Denial::SortOption(option)))
}

/// The command within HF.FENCED needs its own permissions. Its keys were already checked together with the
/// keys of HF.FENCED.
fn check_fenced(selector: &Selector, subject: &Subject<'_>) -> Result<(), Denial> {
    let args = &subject.args[3..];
    // An unknown command does not run, and neither does an HF.FENCED that is nested in HF.FENCED.
    let Some((id, spec)) = resolve(args).ok().filter(|(id, _)| *id != CommandId::HfFenced) else {
        return Ok(());
    };
    check(selector, &Subject { id, spec, args, ..*subject }).map_err(|denial| match denial {
        Denial::Key(index) => Denial::Key(index + 3),
        Denial::Channel(index) => Denial::Channel(index + 3),
        other => other,
    })
}

#[inline(never)]
fn check_databases(selector: &Selector, subject: &Subject<'_>) -> Result<(), Denial> {
    let Subject { id, spec, args, database } = *subject;
    let named: Vec<&[u8]> = match id {
        CommandId::Select | CommandId::Swapdb => args[1..].to_vec(),
        CommandId::Move => vec![args[2]],
        CommandId::Copy => {
            args[3..].windows(2).filter(|pair| is(pair[0], "DB")).map(|pair| pair[1]).collect()
        }
        _ => Vec::new(),
    };
    let of_all = ["flushall", "cluster|flushslot", "cluster|migrateslots", "cluster|cancelslotmigrations"];
    if of_all.contains(&spec.name) {
        return Err(Denial::Database(None));
    }
    let own = (uses_data(spec) && id != CommandId::Swapdb).then_some(i64::from(database.0));
    // The command itself refuses an argument that is not a number.
    let mut all = named.into_iter().filter_map(parse_i64).chain(own);
    all.find(|number| !selector.allows_database(*number))
        .map_or(Ok(()), |number| Err(Denial::Database(Some(number))))
}

/// Whether a command reads or changes keys, or reveals the names of keys.
pub fn uses_data(spec: &CommandSpec) -> bool {
    [Category::Keyspace, Category::Read, Category::Write].into_iter().any(|category| spec.is_in(category))
        && !spec.name.starts_with("function|")
        || keys::has_keys(spec)
        || spec.name == "cluster|getkeysinslot"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_look_allows_nothing_that_the_check_refuses() {
        let mut quick = 0;
        for rule in ["~a*", "%R~a*", "%W~a*", "~abcdefghi*", "~a?*"] {
            let mut user = User::from_password("");
            ["resetkeys", "resetchannels", rule]
                .iter()
                .for_each(|rule| user.selectors[0].apply(rule).unwrap());
            for (id, key) in
                CommandId::all().flat_map(|id| ["", "a", "abcdefgh", "abcdefghij", "b"].map(|key| (id, key)))
            {
                let (spec, key) = (id.spec(), key.as_bytes());
                let args = [spec.name.as_bytes(), key, b"GET", b"b*", b"GET"];
                if user.allows_at_once(id, spec, &args) {
                    quick += 1;
                    assert!(
                        holdfast_protocol::glob::matches(rule.rsplit('~').next().unwrap().as_bytes(), key),
                        "{rule}"
                    );
                    assert_eq!(
                        user.check(&Subject { id, spec, args: &args, database: DatabaseId::ZERO }),
                        Ok(()),
                        "{rule} {}",
                        spec.name
                    );
                }
            }
        }
        assert!(quick > 500);
    }
}
