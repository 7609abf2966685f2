//! Libraries of functions (FUNCTION LOAD), and the `#!` line at the top of a script or library. Libraries are
//! stored in the slots, in the system database. So a library that was loaded on a master is also on its
//! replicas, and survives restarts and failovers.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::library_format::{FunctionInfo, ScriptFlags};
use holdfast_ids::{Lsn, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::quoting;
use holdfast_storage::platform::locks::RwLock;

use crate::library_format::{decode, encode};
use crate::scripts::Sha;

fn text(text: impl Into<std::borrow::Cow<'static, str>>) -> CommandError {
    CommandError::Text(text.into())
}

impl ScriptFlags {
    /// Sets the flag of this name; `None`: there is no such flag.
    pub fn add(&mut self, name: &str) -> Option<()> {
        *match name {
            "no-writes" => &mut self.no_writes,
            "allow-oom" => &mut self.allow_oom,
            "allow-stale" => &mut self.allow_stale,
            "no-cluster" => &mut self.no_cluster,
            "allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return None,
        } = true;
        Some(())
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name)
    }

    /// Parses the flags in a script's `#!` line, and returns them with the rest of the script. The flags are
    /// `None` if there is no such line. The script then behaves like scripts before Redis 7.
    ///
    /// # Errors
    /// When the line is malformed, or names an unknown engine, option or flag.
    pub fn from_script(script: &[u8]) -> CommandResult<(Option<Self>, &[u8])> {
        if !script.starts_with(b"#!") {
            return Ok((None, script));
        }
        let rest = without_shebang(script);
        if rest.len() == script.len() {
            return Err(text("ERR Invalid script shebang"));
        }
        let line = String::from_utf8_lossy(&script[..script.len() - rest.len()]).into_owned();
        let mut words = line.split_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(text(format!("ERR Unexpected engine in script shebang: {engine}")));
        }
        let mut flags = Self::default();
        for word in words {
            let names = word.strip_prefix("flags=");
            let names = names.ok_or_else(|| text(format!("ERR Unknown lua shebang option: {word}")))?;
            for name in names.split(',').filter(|name| !name.is_empty()) {
                flags
                    .add(name)
                    .ok_or_else(|| text(format!("ERR Unexpected flag in script shebang: {name}")))?;
            }
        }
        Ok((Some(flags), rest))
    }
}

/// A script without its `#!` line. The line break is kept, so that the other lines keep their numbers.
pub fn without_shebang(script: &[u8]) -> &[u8] {
    match script.iter().position(|&byte| byte == b'\n') {
        Some(end) if script.starts_with(b"#!") => &script[end..],
        _ => script,
    }
}

/// Whether a library or a function may have this name.
pub fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The name that a library's first line gives it.
///
/// # Errors
/// When the line is missing or malformed, or gives no valid name.
pub fn library_name(code: &[u8]) -> CommandResult<String> {
    if !code.starts_with(b"#!") {
        return Err(text("ERR Missing library metadata"));
    }
    let rest = without_shebang(code);
    let words = quoting::split(&code[..code.len() - rest.len()]).unwrap_or_default();
    let mut words = words.iter().map(|word| String::from_utf8_lossy(word));
    let Some(engine) = words.next().filter(|_| rest.len() < code.len()) else {
        return Err(text("ERR Invalid library metadata"));
    };
    let mut name = None;
    for word in words {
        match word.split_at_checked(5) {
            Some((key, _)) if key.eq_ignore_ascii_case("name=") && name.is_some() => {
                return Err(text("ERR Invalid metadata value, name argument was given multiple times"));
            }
            Some((key, value)) if key.eq_ignore_ascii_case("name=") => name = Some(value.to_owned()),
            _ => return Err(text(format!("ERR Invalid metadata value given: {word}"))),
        }
    }
    let name = name.ok_or(text("ERR Library name was not given"))?;
    if !is_valid_name(&name) {
        return Err(text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ));
    }
    if !engine[2..].eq_ignore_ascii_case("lua") {
        return Err(text(format!("ERR Engine '{}' not found", &engine[2..])));
    }
    Ok(name)
}

/// A library.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Library {
    /// The library's source code.
    pub code: Arc<[u8]>,
    /// The SHA1 of the library's source code.
    pub sha: Sha,
    /// The functions that the library registers.
    pub functions: Vec<FunctionInfo>,
    /// The slot in which the library is stored.
    pub slot: SlotId,
}

impl Library {
    /// Encodes the library in the form in which it is stored in a slot.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(&self.functions, &self.code)
    }

    /// Decodes a library that is stored in `slot`; `None`: this version does not know the format.
    pub fn from_bytes(bytes: &[u8], slot: SlotId) -> Option<Self> {
        let (functions, code) = decode(bytes)?;
        Some(Self { sha: Sha::of(&code), code: code.into(), functions, slot })
    }
}

/// All function libraries, as they were stored at one point in time.
#[derive(Debug, Default)]
pub struct LibrarySet {
    /// The version of the slots' system database ([`holdfast_storage::slots::Slots::system_version`]).
    pub version: u64,
    /// A reply that shows the libraries must wait until the log is committed up to this LSN.
    pub lsn: Lsn,
    /// The libraries by name.
    pub libraries: BTreeMap<String, Library>,
}

impl LibrarySet {
    /// Looks up a function by `name`, ignoring case, and returns it with its library.
    pub fn function(&self, name: &str) -> Option<(&FunctionInfo, &Library)> {
        let all = self.libraries.values();
        let mut functions = all.flat_map(|library| library.functions.iter().map(move |one| (one, library)));
        functions.find(|(function, _)| function.name.eq_ignore_ascii_case(name))
    }

    /// How many functions there are.
    pub fn function_count(&self) -> usize {
        self.libraries.values().map(|library| library.functions.len()).sum()
    }
}

/// The node's libraries.
#[derive(Default)]
pub struct Libraries(RwLock<Arc<LibrarySet>>);

impl Libraries {
    /// The most recently loaded set of libraries.
    pub fn now(&self) -> Arc<LibrarySet> {
        self.0.read().clone()
    }

    /// Replaces the set of libraries.
    pub fn set(&self, loaded: LibrarySet) {
        *self.0.write() = Arc::new(loaded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_library_is_read_back() {
        let flags = ScriptFlags { no_writes: true, ..ScriptFlags::default() };
        let function = FunctionInfo { name: "f".into(), description: Some("what it does".into()), flags };
        let slot = SlotId::from_key(b"k");
        let code = b"#!lua name=x\n\xff";
        let library =
            Library { code: Arc::from(&code[..]), sha: Sha::of(code), functions: vec![function], slot };
        assert_eq!(Library::from_bytes(&library.to_bytes(), slot), Some(library));
    }

    #[test]
    fn the_first_line_gives_a_scripts_flags_and_a_librarys_name() {
        let (flags, rest) = ScriptFlags::from_script(b"#!lua flags=no-writes,allow-oom\nreturn 1").unwrap();
        assert_eq!(
            (flags.unwrap().names().collect::<Vec<_>>(), rest),
            (vec!["no-writes", "allow-oom"], &b"\nreturn 1"[..])
        );
        assert_eq!(ScriptFlags::from_script(b"return 1").unwrap(), (None, &b"return 1"[..]));
        for script in ["#!lua", "#!python\n", "#!lua name=x\n", "#!lua flags=fast\n"] {
            assert!(ScriptFlags::from_script(script.as_bytes()).is_err(), "{script}");
        }
        assert_eq!(library_name(b"#!lua name=some_1\nx"), Ok("some_1".to_owned()));
        for code in [
            "x",
            "#!lua name=x",
            "#!lua\nx",
            "#!lua name=a name=b\nx",
            "#!lua name=a-b\nx",
            "#!js name=a\nx",
            "#!lua x=1\ny",
        ] {
            assert!(library_name(code.as_bytes()).is_err(), "{code}");
        }
    }
}
