//! What a directive is, and how to declare one.

use crate::config::value_kind::ValueKind;

/// Declares the directives of one file. For example:
///
/// ```text
/// /// Seconds that a stopping master waits for its handover.
/// shutdown_timeout: u64 = count("shutdown-timeout", "10").note("In Redis, it limits another wait."),
/// flag("dynamic-hz", "yes").not_needed("background work adapts to the load automatically"),
/// ```
///
/// A directive that holdfast uses begins with its field in `Config`. The field's doc comment is also the
/// directive's meaning in the manual. A directive that is `not_needed` or `unsupported` has no field.
/// The row is a call of [`row`] or of a shorthand such as [`flag`], whose last argument is the default.
/// Methods of [`Directive`] add an alias, flags and a note.
macro_rules! directives {
    ($(
        $($(#[doc = $meaning:literal])+ $field:ident: $kind:ty =)?
        $row:ident($name:literal, $($argument:expr),+) $(.$method:ident($($value:expr)?))*,
    )*) => {
        pub(super) const ROWS: &[super::declaration::Directive] = &[$(
            $row($name, $($argument),+) $(.meaning(concat!($($meaning),+)))? $(.$method($($value)?))*,
        )*];

        /// Calls the macro `callback` with `state`, followed by the fields that this file declares.
        macro_rules! fields {
            ($callback:ident $state:tt) => {
                $callback! { $state $($($(#[doc = $meaning])+ $field: $kind = $name,)?)* }
            };
        }
        pub(crate) use fields;
    };
}
pub(super) use directives;

/// What holdfast does with a directive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// holdfast uses the directive.
    Used,
    /// Redis has the directive, but holdfast does not need it, for the given reason. The directive is
    /// accepted and logged once, and has no effect.
    NotNeeded(&'static str),
    /// Redis has the directive, but holdfast does not support it, for the given reason. Only the default
    /// value is accepted, because with any other value the operator would rely on something that does not
    /// happen.
    Unsupported(&'static str),
}

/// Who may see a directive's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Secrecy {
    /// Every client that may run CONFIG GET can see the value, and the value may be logged.
    Public,
    /// A password, or the user name that belongs to one. A password gives all permissions, so only users who
    /// may run ACL SETUSER can see and set the value.
    Password,
    /// No command shows the value, compares it, or writes it to a file.
    Hidden,
}

/// A row of the table: one directive.
#[derive(Clone, Debug)]
pub struct Directive {
    /// Its name in lower case.
    pub name: &'static str,
    /// Another name of the directive, if Redis or Valkey has one.
    pub alias: Option<&'static str>,
    /// The kind of value that the directive holds.
    pub kind: ValueKind,
    /// Its default, as CONFIG GET shows it.
    pub default: &'static str,
    /// Whether CONFIG SET may change it.
    pub changes_at_run_time: bool,
    /// Who may see it.
    pub secrecy: Secrecy,
    /// The directive says where data are stored, can shorten their retention, or says who can connect.
    /// `enable-protected-configs` says who may change it.
    pub is_protected: bool,
    /// Whether holdfast uses, ignores or rejects the directive.
    pub status: Status,
    /// The doc comment of its field in `Config`, for the manual. Empty if the directive has no field.
    pub meaning: &'static str,
    /// How the directive differs from Redis, for the manual. Empty if there is no difference.
    pub note: &'static str,
}

impl Directive {
    pub(super) const fn fixed(mut self) -> Self {
        self.changes_at_run_time = false;
        self
    }

    pub(super) const fn secret(mut self) -> Self {
        self.secrecy = Secrecy::Password;
        self
    }

    pub(super) const fn hidden(mut self) -> Self {
        self.secrecy = Secrecy::Hidden;
        self.fixed()
    }

    pub(super) const fn protected(mut self) -> Self {
        self.is_protected = true;
        self
    }

    pub(super) const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    pub(super) const fn not_needed(mut self, why: &'static str) -> Self {
        self.status = Status::NotNeeded(why);
        self
    }

    pub(super) const fn unsupported(mut self, why: &'static str) -> Self {
        self.status = Status::Unsupported(why);
        self.changes_at_run_time = false;
        self
    }

    pub(super) const fn meaning(mut self, meaning: &'static str) -> Self {
        self.meaning = meaning.trim_ascii();
        self
    }

    pub(super) const fn note(mut self, note: &'static str) -> Self {
        self.note = note;
        self
    }

    /// Whether one value can be stored for all nodes. Addresses, files, secrets and a node's role in
    /// elections are specific to each node. So are protected directives, which each machine guards by itself.
    pub fn can_be_stored(&self) -> bool {
        const OWN: [&str; 7] = [
            "availability-zone",
            "bind",
            "tls-",
            "cluster-announce",
            "cluster-seeds",
            "replica-priority",
            "cluster-replica-no-",
        ];
        self.changes_at_run_time
            && (self.status, self.secrecy, self.is_protected) == (Status::Used, Secrecy::Public, false)
            && !OWN.iter().any(|start| self.name.starts_with(start))
    }

    /// Whether this is the directive's name or older name, in upper or lower case.
    pub fn has_name(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
            || self.alias.is_some_and(|alias| alias.eq_ignore_ascii_case(name))
    }
}

pub(super) const fn row(name: &'static str, kind: ValueKind, default: &'static str) -> Directive {
    Directive {
        name,
        alias: None,
        kind,
        default,
        changes_at_run_time: true,
        secrecy: Secrecy::Public,
        is_protected: false,
        status: Status::Used,
        meaning: "",
        note: "",
    }
}

pub(super) const fn flag(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Bool, default)
}

pub(super) const fn integer(name: &'static str, min: i64, max: i64, default: &'static str) -> Directive {
    row(name, ValueKind::Integer { min, max }, default)
}

pub(super) const fn count(name: &'static str, default: &'static str) -> Directive {
    integer(name, 0, i32::MAX as i64, default)
}

pub(super) const fn memory(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Memory { min: 0, max: u64::MAX }, default)
}

pub(super) const fn text(name: &'static str, default: &'static str) -> Directive {
    row(name, ValueKind::Text, default)
}
