//! Functions of libraries: FCALL, FCALL_RO, and FUNCTION, which manages the libraries.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::gossip::view::Owner;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_lua::function_libraries::{FunctionInfo, Library, LibrarySet, library_name};
use holdfast_lua::library_format::{decode_dump, encode_dump};
use holdfast_lua::scripts::{CodeKind, KillTarget, Sha};
use holdfast_protocol::command_table::arguments::{OptionReader, integer_or, is};
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_protocol::{glob, help};
use holdfast_storage::is_note;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::{LockedSlots, Scratch};
use holdfast_storage::types::ValueRef;

use super::limited_run::run_limited;
use super::{kill, vm};
use crate::acl::lines::STORED_KEY;
use crate::client::session::Session;
use crate::node::Node;
use crate::platform;

/// If a request calls a function: loads its library into this worker's Lua state. The caller must not hold a
/// slot, because this runs the library's text.
pub fn prepare(node: &Node, request: Arguments<'_>) {
    refresh(node);
    let loaded = node.lua.libraries.now();
    let name = request.get(1).and_then(|name| std::str::from_utf8(name).ok());
    if let Some((function, library)) = name.and_then(|name| loaded.function(name)) {
        let running = node.lua.scripts.begin(LOAD_MS_MAX, CodeKind::Library);
        // An error is ignored here. If the library cannot be loaded, the function call itself reports that.
        let _ = vm::with(node, |vm| vm.function(&function.name, library, &running).map(drop));
    }
}

/// Reads the libraries from the slots again if they have changed. The caller must not hold a slot.
pub fn refresh(node: &Node) {
    let slots = node.store.slots();
    let version = slots.system_version();
    if node.lua.libraries.now().version == version {
        return;
    }
    let mut libraries = BTreeMap::new();
    let mut lsn = Lsn::ZERO;
    for slot in SlotId::all() {
        slots.with(slot, |held| {
            lsn = lsn.max(held.newest_lsn());
            held.keyspace(DatabaseId::SYSTEM).for_each(|name, value, _| {
                let ValueRef::String(kept) = value else { return };
                if is_note(name) || name == STORED_KEY {
                    return;
                }
                let name = String::from_utf8_lossy(name).into_owned();
                match Library::from_bytes(kept.bytes(&mut itoa::Buffer::new()), slot) {
                    Some(library) => drop(libraries.insert(name, library)),
                    None => tracing::error!(
                        library = name,
                        "a newer version has stored this library: its functions cannot be called"
                    ),
                }
            });
        });
    }
    node.lua.libraries.set(LibrarySet { version, lsn, libraries });
}

/// Time limit for loading a library, ms. A library's text only registers functions, so it needs more time
/// only if it has a bug.
const LOAD_MS_MAX: u64 = 500;

/// Runs a library's text and finds out which functions it registers.
fn read(node: &Node, code: Arc<[u8]>, slot: SlotId) -> CommandResult<Library> {
    let running = node.lua.scripts.begin(LOAD_MS_MAX, CodeKind::Library);
    let registered = vm::with(node, |vm| vm.load(&code, &running))?;
    let functions = registered.into_iter().map(|one| FunctionInfo {
        name: one.name,
        description: one.description,
        flags: one.flags,
    });
    Ok(Library { functions: functions.collect(), sha: Sha::of(&code), code, slot })
}

/// The libraries as a request sees them: with the changes of its transaction.
fn seen_by(node: &Node, session: &Session) -> Arc<LibrarySet> {
    session.group.libraries.clone().unwrap_or_else(|| node.lua.libraries.now())
}

/// Makes the request run again if the libraries have changed since they were read. The libraries cannot be
/// reread now, because the request holds slots.
fn check_current(node: &Node, loaded: &LibrarySet) -> CommandResult {
    if node.store.slots().system_version() == loaded.version {
        Ok(())
    } else {
        Err(RunAgain::LibrariesChanged.into())
    }
}

/// Makes the reply wait until the records of the `loaded` libraries are committed.
fn show(node: &Node, data: &LockedSlots<'_>, loaded: &LibrarySet) {
    // The log may have been replaced by a shorter one since the libraries were read.
    data.note_shown_lsn(loaded.lsn.min(node.store.log().end().lsn));
}

/// `FCALL function numkeys [key …] [argument …]`, FCALL_RO
pub fn call(
    node: &Arc<Node>,
    session: &mut Session,
    context: &mut DataContext<'_, '_>,
    read_only: bool,
) -> CommandResult {
    let request = context.arguments;
    let loaded = seen_by(node, session);
    check_current(node, &loaded)?;
    show(node, context.data, &loaded);
    let function = std::str::from_utf8(request[1]).ok().and_then(|name| loaded.function(name));
    let (function, library) = function.ok_or(CommandError::text("ERR Function not found"))?;
    let count = integer_or(request[2], "ERR Bad number of keys provided")?;
    let count =
        usize::try_from(count).map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    let operands = request[3..].split_at_checked(count);
    let operands =
        operands.ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))?;
    run_limited(node, session, context, Some(function.flags), read_only, Some(request), |calls| {
        vm::with(node, |vm| vm.run_function(&function.name, library, operands, calls))
    })
}

/// FUNCTION LOAD, DELETE, FLUSH, LIST, STATS, DUMP, RESTORE, KILL, HELP. Changes are committed together with
/// the request's other changes.
pub fn manage(node: &Node, session: &mut Session, context: &mut DataContext<'_, '_>) -> CommandResult {
    if is(context.arguments[1], "KILL") {
        return kill::run(node, &session.info, KillTarget::Functions).map(|()| context.reply.ok());
    }
    let loaded = seen_by(node, session);
    // FUNCTION STATS must always answer without waiting, unless it is part of a transaction.
    if context.data.holds_any() || !is(context.arguments[1], "STATS") {
        check_current(node, &loaded)?;
    }
    let Some(changes) = plan(node, &loaded, context)? else { return Ok(()) };
    if context.data.is_import_target() {
        return Err(CommandError::ReadOnly);
    }
    changes.apply(node, context.data)?;
    if let Some(seen) = &mut session.group.libraries {
        *seen = Arc::new(changes.result());
    }
    Ok(())
}

/// As [`manage`], for an import or a standby. Changes are committed at once. The caller must not hold a slot.
pub fn manage_for_source(node: &Node, context: &mut DataContext<'_, '_>) -> CommandResult {
    let start = context.reply.position();
    loop {
        refresh(node);
        let loaded = node.lua.libraries.now();
        let mut scratch = Scratch::default();
        let Some(changes) = plan(node, &loaded, context)? else { return Ok(()) };
        let slots = node.store.slots();
        let log = node.store.log();
        let mut held = slots.lock_for_script(&[], platform::wall_clock_ms(), log, &mut scratch);
        match changes.apply(node, &mut held) {
            Err(_) if !held.may_change() => return Err(CommandError::ReadOnly),
            Err(refused @ CommandError::Refused(_)) => return Err(refused),
            Err(_) => context.reply.truncate_to(start),
            Ok(()) => {
                context.data.note_shown_lsn(held.commit().map_err(|error| CommandError::misconf(&error))?);
                return Ok(());
            }
        }
    }
}

/// Checks a subcommand and writes its reply. Returns the changes that it asks for.
fn plan<'l>(
    node: &Node,
    loaded: &'l LibrarySet,
    context: &mut DataContext<'_, '_>,
) -> CommandResult<Option<Changes<'l>>> {
    let DataContext { arguments, data, reply, .. } = context;
    let mut libraries = Changes::new(loaded);
    show(node, data, loaded);
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"load", [options @ .., code]) => {
            if let Some(option) = options.iter().find(|option| !is(option, "REPLACE")) {
                let option = String::from_utf8_lossy(option);
                return Err(CommandError::Text(format!("ERR Unknown option given: {option}").into()));
            }
            let replaces = !options.is_empty();
            let name = library_name(code)?;
            libraries.add(node, &name, code, replaces)?;
            reply.bulk(name.as_bytes());
            return Ok(Some(libraries));
        }
        (b"delete", [name]) => {
            let name = String::from_utf8_lossy(name);
            libraries.remove(&name).ok_or(CommandError::text("ERR Library not found"))?;
            reply.ok();
            return Ok(Some(libraries));
        }
        (b"flush", how @ ([] | [_])) => {
            if !how.iter().all(|how| is(how, "ASYNC") || is(how, "SYNC")) {
                return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
            }
            libraries.remove_all();
            reply.ok();
            return Ok(Some(libraries));
        }
        (b"list", _) => list(reply, arguments, loaded)?,
        (b"stats", []) => stats(node, reply, loaded),
        (b"dump", []) => reply.bulk(&encode_dump(loaded.libraries.values().map(|library| &*library.code))),
        (b"restore", [payload, how @ ..]) if how.len() < 2 => {
            let replaces = match how {
                [] => false,
                [how] if is(how, "APPEND") => false,
                [how] if is(how, "REPLACE") => true,
                [how] if is(how, "FLUSH") => {
                    libraries.remove_all();
                    false
                }
                _ => {
                    return Err(CommandError::text(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ));
                }
            };
            for code in decode_dump(payload)
                .ok_or(CommandError::text("ERR DUMP payload version or checksum are wrong"))?
            {
                let name = library_name(code)?;
                if !replaces && libraries.left().any(|(known, _)| *known == name) {
                    return Err(CommandError::Text(format!("ERR Library {name} already exists").into()));
                }
                libraries.add(node, &name, code, replaces)?;
            }
            reply.ok();
            return Ok(Some(libraries));
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::subcommand_syntax(arguments)),
    }
    Ok(None)
}

/// A change of the libraries that is not written yet. The whole request is checked before anything is
/// changed.
struct Changes<'l> {
    loaded: &'l LibrarySet,
    removed: Vec<String>,
    new: Vec<(String, Library)>,
}

impl<'l> Changes<'l> {
    fn new(loaded: &'l LibrarySet) -> Self {
        Self { loaded, removed: Vec::new(), new: Vec::new() }
    }

    fn left(&self) -> impl Iterator<Item = (&String, &Library)> {
        let kept = self.loaded.libraries.iter().filter(|(name, _)| !self.removed.contains(name));
        kept.chain(self.new.iter().map(|(name, library)| (name, library)))
    }

    fn remove(&mut self, name: &str) -> Option<()> {
        let exists =
            self.loaded.libraries.contains_key(name) && !self.removed.iter().any(|removed| removed == name);
        exists.then(|| self.removed.push(name.to_owned()))
    }

    fn remove_all(&mut self) {
        self.removed = self.loaded.libraries.keys().cloned().collect();
    }

    fn add(&mut self, node: &Node, name: &str, code: &[u8], replaces: bool) -> CommandResult {
        if self.left().any(|(known, _)| known == name) && (!replaces || self.remove(name).is_none()) {
            return Err(CommandError::Text(format!("ERR Library '{name}' already exists").into()));
        }
        let library = read(node, code.into(), library_slot(node))?;
        if library.functions.is_empty() {
            return Err(CommandError::text("ERR No functions registered"));
        }
        for (index, function) in library.functions.iter().enumerate() {
            if library.functions[..index].iter().any(|known| known.name.eq_ignore_ascii_case(&function.name))
            {
                return Err(CommandError::text(
                    "ERR Error registering functions: ERR Function already exists in the library",
                ));
            }
        }
        for function in &library.functions {
            let mut others = self.left().flat_map(|(_, library)| &library.functions);
            if others.any(|known| known.name.eq_ignore_ascii_case(&function.name)) {
                let taken = format!("ERR Function {} already exists", function.name);
                return Err(CommandError::Text(taken.into()));
            }
        }
        self.new.push((name.to_owned(), library));
        Ok(())
    }

    /// Makes the changes in `data`, which may lock any slot.
    ///
    /// # Errors
    /// [`CommandError::RunAgain`] if the request has to run again. Nothing is changed then.
    fn apply(&self, node: &Node, data: &mut LockedSlots<'_>) -> CommandResult {
        let old = self.removed.iter().filter_map(|name| Some((name, self.loaded.libraries.get(name)?.slot)));
        let mut slots = old.clone().map(|(_, slot)| slot).chain(self.new.iter().map(|(_, new)| new.slot));
        if !slots.all(|slot| data.hold(slot)) {
            return Err(RunAgain::SlotBusy.into());
        }
        if !data.may_change() {
            return Err(RunAgain::OwnerUnsettled.into());
        }
        // No other change of libraries runs now, because each such change holds the multi-slot lock
        // exclusively.
        check_current(node, self.loaded)?;
        data.in_database(DatabaseId::SYSTEM, |data| {
            for (name, slot) in old {
                let reason = DeleteReason::Command;
                data.mutate_in(slot, &Mutation::Delete { key: name.as_bytes().into(), reason })?;
            }
            for (name, library) in &self.new {
                let key = name.as_bytes().into();
                let value = library.to_bytes().into();
                data.mutate_in(library.slot, &Mutation::SetString { key, value, expiry: Expiry::Clear })?;
            }
            Ok(())
        })
    }

    /// The libraries after the changes.
    fn result(&self) -> LibrarySet {
        let libraries = self.left().map(|(name, library)| (name.clone(), library.clone())).collect();
        LibrarySet { libraries, ..*self.loaded }
    }
}

/// The slot in which this node stores new libraries: the first slot that it owns, or the first of all if it
/// owns none.
fn library_slot(node: &Node) -> SlotId {
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    let is_own =
        |slot: &SlotId| view.as_ref().is_some_and(|view| matches!(view.routes.owner(*slot), Owner::Me(_)));
    SlotId::all().find(is_own).unwrap_or_default()
}

fn list(reply: &mut ReplyWriter<'_>, arguments: &[&[u8]], loaded: &LibrarySet) -> CommandResult {
    let mut with_code = false;
    let mut pattern = None;
    let mut options = OptionReader::after(arguments, 2);
    while let Some(option) = options.next_word() {
        if options.is("WITHCODE") && !with_code {
            with_code = true;
        } else if options.is("LIBRARYNAME") && pattern.is_none() {
            pattern = Some(
                options.value().map_err(|_| CommandError::text("ERR library name argument was not given"))?,
            );
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError::Text(format!("ERR Unknown argument {option}").into()));
        }
    }
    let fits = |name: &str| {
        let name = name.to_ascii_lowercase();
        pattern.is_none_or(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
    };
    let start = reply.begin_aggregate();
    let mut shown = 0;
    for (name, library) in loaded.libraries.iter().filter(|(name, _)| fits(name)) {
        reply.map(if with_code { 4 } else { 3 });
        reply.bulk(b"library_name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"engine");
        reply.bulk(b"LUA");
        reply.bulk(b"functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(function.name.as_bytes());
            reply.bulk(b"description");
            reply.bulk_or_null(function.description.as_deref().map(str::as_bytes));
            reply.bulk(b"flags");
            reply.set(function.flags.names().count());
            function.flags.names().for_each(|name| reply.simple(name));
        }
        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.code);
        }
        shown += 1;
    }
    reply.end_array(start, shown);
    Ok(())
}

fn stats(node: &Node, reply: &mut ReplyWriter<'_>, loaded: &LibrarySet) {
    let running = node.lua.scripts.running();
    reply.map(2);
    reply.bulk(b"running_script");
    match running.iter().find_map(|running| running.function()) {
        Some((request, since_ms)) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&request[1]);
            reply.bulk(b"command");
            reply.array(request.len());
            request.iter().for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.count(since_ms as usize);
        }
        None => reply.null(),
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.count(loaded.libraries.len());
    reply.bulk(b"functions_count");
    reply.count(loaded.function_count());
}
