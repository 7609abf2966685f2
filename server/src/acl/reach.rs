//! Lists what each of holdfast's own commands (`HF.*`) accesses besides its key arguments. This list
//! determines permissions and auditing:
//!
//! * A command that reads, names, changes or deletes other keys needs permission for all keys in all
//!   databases. If the command also transfers functions or users, it needs the same permission as the
//!   ordinary command for functions or users.
//! * A command that changes roles, copies all data, or deletes or replaces data is audited.

use holdfast_protocol::command_table::CommandSpec;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::resp::Arguments;

/// `READ_KEYS` is the ACL rule that allows reading all keys. `ALL_KEYS` also allows changing them.
pub(super) const READ_KEYS: &str = "%R~*";
pub(super) const ALL_KEYS: &str = "~*";
/// The ACL rules that a user needs to copy the log or the slot snapshots. Besides the keys, these files
/// contain the functions, and the users with their password hashes.
const COPY: &[&str] = &[READ_KEYS, "+function|dump", "+acl|list"];

/// When a command is written to the audit log. The number says how many of the command's words are logged;
/// the other words may be user data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audit {
    /// Never.
    No,
    /// The command is logged each time, with its outcome.
    Each(usize),
    /// Tools send this command over and over, so only its first success on each connection is logged.
    Stream(usize),
}

/// The permissions and the auditing that a command needs because it accesses more than its key arguments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reach {
    /// The ACL rules that the command's user must have.
    pub(super) needs: &'static [&'static str],
    /// When the command is written to the audit log.
    pub audit: Audit,
}

impl Reach {
    /// Returns the permissions and the auditing that a request needs. Returns `None` for Redis's commands,
    /// which have the same permissions as in Redis.
    #[inline]
    pub fn of(spec: &CommandSpec, args: Arguments<'_>) -> Option<Self> {
        const UNLISTED: Reach = Reach { needs: &[ALL_KEYS], audit: Audit::Each(2) };
        spec.name.starts_with("hf.").then(|| listed(spec.name, args).unwrap_or(UNLISTED))
    }

    /// Whether the command hands out a copy of all data.
    pub fn is_copy(self) -> bool {
        self.needs == COPY
    }
}

#[inline(never)]
fn listed(name: &str, args: Arguments<'_>) -> Option<Reach> {
    use Audit::{Each, No, Stream};
    let has = |index: usize, word: &str| args.get(index).is_some_and(|found| is(found, word));
    let (needs, audit): (&[&str], _) = match name {
        // `check.rs` checks the command within HF.FENCED, and the name after HF.ZPARTITION's ALIAS.
        "hf.lock" | "hf.extend" | "hf.unlock" | "hf.fenced" | "hf.inflight" | "hf.zpartition" => (&[], No),
        "hf.restore" => (&[], No),
        // HF.PART is only for use between nodes and rejects every client, so it needs no ACL rule.
        _ if name.starts_with("hf.part|") || name.ends_with("|help") => (&[], No),
        "hf.zparts|find" | "hf.zparts|list" | "hf.zparts|read" => (&[READ_KEYS], No),
        // HF.ZRESTORE can attach its key to any partitioned sorted set, and then replace the members.
        "hf.zrestore" if has(2, "PART") => (&[ALL_KEYS], Stream(3)),
        "hf.zrestore" => (&[ALL_KEYS], Each(3)),

        "hf.archive" if has(1, "POSITION") || has(1, "UPLOAD") => (&[], No),
        "hf.archive" if has(1, "REPAIR") => (&[], Each(2)),
        "hf.archive" if has(1, "BACKUP") => (COPY, Stream(2)),
        "hf.archive" if has(1, "TOKENS") => (&[ALL_KEYS], Each(3)),

        "hf.config|list" => (&["+config|get"], No),
        "hf.config|set" | "hf.config|unset" => (&["+config|set"], Each(usize::MAX)),
        "hf.shard|sizes" => (&["+cluster|slot-stats"], No),
        "hf.shard|drain" | "hf.shard|undrain" => (&["+cluster|migrateslots"], Each(3)),
        "hf.unfence" | "hf.finishupgrade" => (&[ALL_KEYS], Each(1)),

        // The state of an import may contain key names, so reading it requires permission to read all keys.
        "hf.import|state" => (&[READ_KEYS], No),
        "hf.import|begin" | "hf.import|end" => (&[ALL_KEYS], Each(4)),
        "hf.import|restart" | "hf.import|cancel" => (&[ALL_KEYS, "+function|flush"], Each(3)),
        // Each command in the batch is also checked and audited by itself.
        "hf.import|apply" => (&[ALL_KEYS], Stream(2)),

        // A standby's state lists the users that were copied from its source. The standby service deletes
        // those that the source no longer has.
        "hf.standby|state" => (&["+acl|users"], No),
        "hf.standby|change" => (&[ALL_KEYS, "+acl|deluser"], Each(2)),
        "hf.standby|forget" => (&[], Each(3)),
        "hf.standby|read" | "hf.standby|copy" => (COPY, Stream(2)),
        "hf.standby|keep" => (&[READ_KEYS], Each(3)),
        "hf.standby|attach" | "hf.standby|apply" => (&[ALL_KEYS], Stream(2)),
        // The standby service sends the functions again whenever the source's system database changes, so
        // only the first call on a connection is audited.
        "hf.standby|functions" => (&[ALL_KEYS, "+function|restore"], Stream(2)),
        // Only a standby accepts these commands, and it accepts only the settings that concern applications.
        "hf.standby|scripts" | "hf.standby|settings" if has(2, "REPLACE") => {
            (&[ALL_KEYS, "+function|restore"], Each(3))
        }
        "hf.standby|scripts" | "hf.standby|settings" => (COPY, Stream(2)),
        _ => return None,
    };
    Some(Reach { needs, audit })
}

#[cfg(test)]
mod tests {
    use holdfast_ids::DatabaseId;
    use holdfast_protocol::command_table::CommandId;

    use super::*;
    use crate::acl::{Subject, User};

    /// A request for each `HF.*` command and subcommand in the command table. A command that begins with a
    /// choice of keywords has one for each keyword.
    fn requests() -> Vec<(CommandId, Vec<&'static [u8]>)> {
        let mut all = Vec::new();
        for id in CommandId::all().filter(|id| id.spec().name.starts_with("hf.")) {
            let spec = id.spec();
            let choices = spec.documentation.arguments.first().map_or(&[][..], |first| first.arguments);
            let mut words = Vec::from_iter(choices.iter().filter_map(|choice| choice.token));
            words.extend(spec.subcommands.iter().map(|row| &row.name[spec.name.len() + 1..]));
            words.extend(words.is_empty().then_some("own"));
            all.extend(
                words.iter().map(|word| (id, [spec.name, word, "own", "own"].map(str::as_bytes).into())),
            );
        }
        all
    }

    /// The requests that a user with these rules may send, without HELP and HF.PART.
    fn allowed(rules: &str) -> String {
        let user = User::from_text("app", rules).unwrap();
        let mut names = Vec::new();
        for (id, args) in requests() {
            let subject = Subject { id, spec: id.spec_for(&args), args: &args, database: DatabaseId::ZERO };
            if (user.allows_at_once(id, subject.spec, &args) || user.check(&subject).is_ok())
                && id != CommandId::HfPart
                && args[1] != b"help"
            {
                names.push(
                    String::from_utf8(args[..2].join(&b' ')).unwrap().to_lowercase().replace(" own", ""),
                );
            }
        }
        names.sort();
        names.join(", ")
    }

    #[test]
    fn every_own_command_says_what_it_reaches_and_is_audited_if_it_changes_other_keys() {
        for (id, args) in requests() {
            let (name, word) = (id.spec_for(&args).name, args[1].escape_ascii());
            let reach = listed(name, &args).unwrap_or_else(|| panic!("add {name} ({word}) to `listed`"));
            let must_be_audited = reach.needs.contains(&ALL_KEYS) || reach.is_copy();
            assert!(reach.audit != Audit::No || !must_be_audited, "{name} ({word}) is not audited");
        }
    }

    #[test]
    fn a_user_who_lacks_some_keys_or_databases_runs_only_commands_that_reach_no_other_key() {
        for rules in ["~own* +@all", "~own* %W~* +@all", "~* db=0 +@all"] {
            assert_eq!(
                allowed(&format!("{rules} -acl|users -config -cluster")),
                "hf.archive position, hf.archive repair, hf.archive upload, hf.extend, hf.fenced, hf.inflight, hf.lock, \
                 hf.restore, hf.standby forget, hf.unlock, hf.zpartition",
                "{rules}"
            );
        }
    }

    #[test]
    fn writes_and_functions_and_users_need_their_own_permissions() {
        let (all, copies) = (
            allowed("~* +@all"),
            "hf.archive backup, hf.standby copy, hf.standby read, hf.standby scripts, hf.standby settings",
        );
        assert_eq!(all.matches("hf.standby").count(), CommandId::HfStandby.spec().subcommands.len() - 1);
        for (rules, expected) in [
            ("~* +@all -acl|list", copies),
            ("~* +@all -config|get", "hf.config list"),
            ("~* +@all -config|set", "hf.config set, hf.config unset"),
            ("~* +@all -cluster|slot-stats", "hf.shard sizes"),
            ("~* +@all -cluster|migrateslots", "hf.shard drain, hf.shard undrain"),
            ("~* +@all -acl|users", "hf.standby state"),
            ("~* +@all -acl|deluser", "hf.standby change"),
            ("~* +@all -function|dump", copies),
            ("~* +@all -function|restore", "hf.standby functions"),
            ("~* +@all -function|flush", "hf.import cancel, hf.import restart"),
            (
                "%R~* ~own* +@all",
                "hf.archive tokens, hf.finishupgrade, hf.import apply, hf.import begin, hf.import cancel, hf.import end, \
                 hf.import restart, hf.standby apply, hf.standby attach, hf.standby change, hf.standby functions, \
                 hf.unfence, hf.zrestore",
            ),
        ] {
            let left = allowed(rules);
            let refused =
                Vec::from_iter(all.split(", ").filter(|name| !left.split(", ").any(|kept| kept == *name)));
            assert_eq!(refused.join(", "), expected, "{rules}");
        }
    }
}
