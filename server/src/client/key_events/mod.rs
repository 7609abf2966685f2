//! Keyspace notifications (`notify-keyspace-events`). They use Redis's event names, on the channels
//! `__keyspace@<database>__:<key>` and `__keyevent@<database>__:<event>`. Only clients of this node get them,
//! as in Redis.

mod event;
mod misses;
mod overwrites;
mod fields;

use std::cell::RefCell;

use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::{CommandId, keys};
use holdfast_protocol::resp::Arguments;
use holdfast_replication::Published;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::{DeleteReason, Expiry, ListEnd, Mutation};
use holdfast_storage::mutations_of;
use holdfast_storage::slots::KeyEventListener;

use self::event::Event;
use self::misses::Misses;
use self::overwrites::{Overwrite, Overwrites, stores};
use super::message_queue::Publication;
use crate::config::{Config, KeyEvents};

/// The class of a placeholder [`Event`]. It is not a keyspace event, but marks where a published message
/// belongs in the order of the events.
const PUBLISHED: char = '\0';

/// Records the events of one request.
#[derive(Default)]
pub struct Recorder {
    wanted: KeyEvents,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    command: Option<CommandId>,
    /// The event's name when the present command changes a sorted set.
    sorted_set_event: &'static str,
    /// The present command sets fields of a hash and keeps their expiry times.
    keeps_expiry: bool,
    /// The present command has written fields of a hash.
    has_set_fields: bool,
    /// The command's last change has deleted a key.
    has_deleted: bool,
    /// Whether the command is XGROUP SETID.
    sets_group_id: bool,
    /// The present command is an INCREX with BYFLOAT.
    adds_float: bool,
    misses: Misses,
    overwrites: Overwrites,
    /// The fields of a hash that the present mutation changes, if any message names them.
    fields: Vec<Box<[u8]>>,
    events: Vec<Event>,
    /// How many of `events` come from commands before the present one.
    earlier: usize,
}

impl Recorder {
    /// Returns `None` if the configuration enables no keyspace notifications.
    #[inline]
    pub fn new(config: &Config) -> Option<Self> {
        let wanted = config.notify_keyspace_events;
        wanted.are_sent().then(|| Self { wanted, state: RefCell::default() })
    }

    /// Like [`Self::new`], but reuses a recorder across requests. Keyspace notifications are nearly always
    /// disabled, and then nothing has to be created or dropped.
    #[inline]
    pub fn for_next_request(&mut self, config: &Config) -> Option<&Self> {
        *self = Self::new(config)?;
        Some(self)
    }

    /// Removes and returns the notifications for all events that were recorded since the last call.
    pub fn take(&self) -> Vec<Publication> {
        self.take_with(Vec::new())
    }

    /// Like [`Self::take`], but also includes the messages that the request has `published`, in their order
    /// among the events.
    pub fn take_with(&self, published: Vec<Publication>) -> Vec<Publication> {
        let mut published = published.into_iter();
        let state = &mut *self.state.borrow_mut();
        state.earlier = 0;
        let events = std::mem::take(&mut state.events);
        let mut publications = Vec::with_capacity(events.len());
        let mut repeated_bytes = 0;
        for event in events {
            let Event { class, name, database, key, .. } = &event;
            if *class == PUBLISHED {
                publications.extend(published.next());
                continue;
            }
            let database = database.0;
            let mut publish = |channel: Vec<u8>, message: &[u8]| {
                let published = Published { channel, message: message.to_vec(), is_sharded: false };
                publications.push(Publication::local(published));
            };
            if self.wanted.has('K') {
                publish([format!("__keyspace@{database}__:").as_bytes(), key].concat(), name.as_bytes());
            }
            if self.wanted.has('E') {
                publish(format!("__keyevent@{database}__:{name}").into_bytes(), key);
            }
            fields::publish(&event, self.wanted, &mut repeated_bytes, publish);
        }
        publications.extend(published);
        publications
    }

    fn note(&self, state: &mut State, class: char, name: &'static str, database: DatabaseId, key: &[u8]) {
        if self.wanted.has(class) {
            let fields = if class == 'h' { state.fields.clone() } else { Vec::new() };
            state.events.push(Event { class, name, database, key: key.into(), fields });
        }
    }

    fn note_overwrite(&self, state: &mut State, database: DatabaseId) {
        if let Some(Overwrite { key, changes_type }) = state.overwrites.latest.take() {
            self.note(state, 'o', "overwritten", database, &key);
            if changes_type {
                self.note(state, 'c', "type_changed", database, &key);
            }
        }
    }

    fn wants_overwrites(&self) -> bool {
        self.wanted.has('o') || self.wanted.has('c')
    }
}

impl KeyEventListener for Recorder {
    fn begins(&self, request: &[&[u8]]) {
        let mut state = self.state.borrow_mut();
        state.command = request.first().and_then(|name| CommandId::lookup(name));
        state.earlier = state.events.len();
        state.has_set_fields = false;
        state.has_deleted = false;
        state.overwrites = Overwrites::default();
        state.sets_group_id =
            state.command == Some(CommandId::Xgroup) && request.get(1).is_some_and(|word| is(word, "SETID"));
        state.sorted_set_event = state.command.map_or("zadd", |id| sorted_set_event(id, request));
        state.adds_float = state.command == Some(CommandId::Increx)
            && request.iter().skip(2).any(|word| is(word, "BYFLOAT"));
        let reporting = state.command.filter(|_| self.wanted.has('m'));
        state.misses = reporting.map_or(Misses::Unreported, |id| Misses::of(id, request));
        state.keeps_expiry = match state.command {
            Some(CommandId::Hincrby | CommandId::Hincrbyfloat) => true,
            Some(CommandId::Hsetex) => {
                let before = request.iter().skip(2).take_while(|word| !is(word, "FIELDS"));
                let count_at = before.clone().count() + 3;
                let count =
                    request.get(count_at).and_then(|count| usize::try_from(integer(count).ok()?).ok());
                let after = request.iter().skip(count_at + 1).skip(count.unwrap_or(0).saturating_mul(2));
                before.chain(after).any(|word| is(word, "KEEPTTL"))
            }
            _ => false,
        };
    }

    fn will_change(&self, keys: &Keyspace, mutation: &Mutation<'_>) {
        let state = &mut *self.state.borrow_mut();
        if self.wants_overwrites() {
            state.overwrites.will_change(keys, mutation);
        }
        if self.wanted.name_fields() {
            state.fields = fields::changed_by(mutation, keys);
        }
    }

    fn has_changed(&self, keys: &Keyspace, mutation: &Mutation<'_>) {
        let state = &mut *self.state.borrow_mut();
        if self.wants_overwrites() {
            state.overwrites.has_changed(state.command, keys, mutation);
        }
    }

    fn changed(&self, database: DatabaseId, mutation: &Mutation<'_>, is_new: bool, exists: bool) {
        let state = &mut *self.state.borrow_mut();
        let moves = matches!(
            state.command,
            Some(CommandId::Lmove | CommandId::Rpoplpush | CommandId::Blmove | CommandId::Brpoplpush)
        );
        if moves && matches!(mutation, Mutation::ListPush { .. }) {
            // Redis sends the destination's event before the source's.
            let popped = state.events.split_off(state.earlier);
            self.note_change(state, database, mutation, is_new, exists);
            state.events.extend(popped);
        } else {
            self.note_change(state, database, mutation, is_new, exists);
        }
        self.note_overwrite(state, database);
        state.fields.clear();
    }

    fn published(&self) {
        let place = Event {
            class: PUBLISHED,
            name: "",
            database: DatabaseId::ZERO,
            key: Box::default(),
            fields: Vec::new(),
        };
        self.state.borrow_mut().events.push(place);
    }

    fn missed(&self, database: DatabaseId, key: &[u8]) {
        let state = &mut *self.state.borrow_mut();
        let reads = state.misses.note(key);
        let is_noted = || state.events.last().is_some_and(|last| last.class == 'm' && *last.key == *key);
        if reads && !is_noted() {
            self.note(state, 'm', "keymiss", database, key);
        }
    }
}

impl Recorder {
    fn note_change(
        &self,
        state: &mut State,
        database: DatabaseId,
        mutation: &Mutation<'_>,
        is_new: bool,
        exists: bool,
    ) {
        let Some(key) = mutation.key() else { return };
        let command = state.command;
        let sorted_set_event = state.sorted_set_event;
        let name = command.map_or("", |id| id.spec().name);
        let stores = stores(command);
        let is_deletion = matches!(mutation, Mutation::Delete { reason: DeleteReason::Command, .. });
        let is_replaced = std::mem::replace(&mut state.has_deleted, is_deletion) && stores && !is_deletion;
        if is_replaced {
            state.events.pop_if(|last| last.name == "del" && *last.key == *key);
        }
        match mutation {
            // Redis sends a `new` event for the destination of these commands, even if the key existed.
            Mutation::Rename { to, .. } | Mutation::Copy { to, .. } => {
                self.note(state, 'n', "new", database, to);
            }
            // Redis also sends `new` for RESTORE, and for a rename or copy to another slot. In a rename to
            // another slot, the source's deletion has come first.
            Mutation::Restore { .. }
                if matches!(
                    command,
                    Some(CommandId::Rename | CommandId::Renamenx | CommandId::Copy | CommandId::Restore)
                ) =>
            {
                let of_source = state.events.pop_if(|last| last.name == "rename_from");
                self.note(state, 'n', "new", database, key);
                state.events.extend(of_source);
            }
            _ if is_new && !is_replaced => self.note(state, 'n', "new", database, key),
            _ => {}
        }
        // For RENAME, COPY and RESTORE, Redis sends these events after the command's own event.
        if !matches!(mutation, Mutation::Rename { .. } | Mutation::Copy { .. } | Mutation::Restore { .. }) {
            self.note_overwrite(state, database);
        }
        state.has_set_fields |= matches!(mutation, Mutation::HashSet { .. });
        let (class, event) = match mutation {
            Mutation::SetString { .. } | Mutation::SpliceString { .. }
                if matches!(command, Some(CommandId::Pfcount | CommandId::Pfdebug)) =>
            {
                // These commands only cache the count or change the encoding. Redis sends no event for that.
                return;
            }
            Mutation::SetString { .. } if state.adds_float => ('$', "incrbyfloat"),
            Mutation::SetString { .. } | Mutation::SetInteger { .. } | Mutation::SpliceString { .. } => {
                ('$', string_event(command))
            }
            Mutation::Delete { reason: DeleteReason::Expired, .. } => ('x', "expired"),
            Mutation::Delete { reason: DeleteReason::Evicted, .. } => ('e', "evicted"),
            Mutation::Delete { .. } => match command {
                // These commands are logged as a deletion of the key when they remove a whole collection, but
                // their own event must still be sent.
                Some(CommandId::Ltrim) => ('l', "ltrim"),
                Some(CommandId::Spop) => ('s', "spop"),
                Some(CommandId::JsonDel | CommandId::JsonForget) => ('d', "json.del"),
                Some(id) if id.spec().name.starts_with('z') && !stores => ('z', sorted_set_event),
                Some(id) if id.spec().name.starts_with("bz") => ('z', sorted_set_event),
                Some(id) if deletes_by_past_time(id) => ('x', "expired"),
                Some(CommandId::Rename | CommandId::Renamenx) => ('g', "rename_from"),
                _ => ('g', "del"),
            },
            Mutation::ExpireAt { .. } => ('g', "expire"),
            Mutation::Persist { .. } => ('g', "persist"),
            Mutation::Rename { from, to } => {
                self.note(state, 'g', "rename_from", database, from);
                return self.note(state, 'g', "rename_to", database, to);
            }
            Mutation::Copy { to, .. } => return self.note(state, 'g', "copy_to", database, to),
            Mutation::Move { to_database: there, .. } => {
                self.note(state, 'n', "new", *there, key);
                self.note(state, 'g', "move_from", database, key);
                return self.note(state, 'g', "move_to", *there, key);
            }
            Mutation::Restore { .. } => match command {
                Some(CommandId::Copy) => ('g', "copy_to"),
                Some(CommandId::Rename | CommandId::Renamenx) => ('g', "rename_to"),
                _ => ('g', "restore"),
            },
            Mutation::HashSet { .. } => match command {
                Some(CommandId::Hincrby) => ('h', "hincrby"),
                Some(CommandId::Hincrbyfloat) => ('h', "hincrbyfloat"),
                _ => ('h', "hset"),
            },
            Mutation::HashDelete { .. } => ('h', "hdel"),
            // The fields keep their expiry times.
            Mutation::FieldsExpireAt { .. } if state.keeps_expiry => return,
            Mutation::FieldsExpireAt { at_ms: 0, .. } => ('h', "hpersist"),
            Mutation::FieldsExpireAt { .. } => ('h', "hexpire"),
            Mutation::FieldsExpired { .. } => {
                // HSETEX with a time in the past. Valkey sends `hexpire` and then `hexpired`.
                if command == Some(CommandId::Hsetex) && state.has_set_fields {
                    self.note(state, 'h', "hexpire", database, key);
                }
                ('h', "hexpired")
            }
            Mutation::ListPush { .. } if command == Some(CommandId::Sort) => ('l', "sortstore"),
            Mutation::ListPush { end: ListEnd::Left, .. } => ('l', "lpush"),
            Mutation::ListPush { end: ListEnd::Right, .. } => ('l', "rpush"),
            Mutation::ListPop { end: ListEnd::Left, .. } => ('l', "lpop"),
            Mutation::ListPop { end: ListEnd::Right, .. } => ('l', "rpop"),
            Mutation::ListSet { .. } => ('l', "lset"),
            Mutation::ListInsert { .. } => ('l', "linsert"),
            Mutation::ListRemove { .. } | Mutation::ListRemoveEqual { .. } => ('l', "lrem"),
            Mutation::ListTrim { .. } => ('l', "ltrim"),
            Mutation::SetAdd { .. } => ('s', if stores { name } else { "sadd" }),
            Mutation::SetRemove { .. } => {
                ('s', if command == Some(CommandId::Spop) { "spop" } else { "srem" })
            }
            Mutation::SortedSetAdd { .. }
            | Mutation::SortedSetRemove { .. }
            | Mutation::SortedSetRemoveRange { .. } => ('z', sorted_set_event),
            mutations_of!(Json) => match command {
                Some(CommandId::JsonForget) => ('d', "json.del"),
                _ => ('d', name),
            },
            mutations_of!(Extension) => ('d', name),
            Mutation::StreamAdd { .. } => ('t', "xadd"),
            // With the option ACKED, trimming is logged as a deletion of single entries, because it leaves
            // some entries between those that it removes.
            Mutation::StreamDelete { .. } if matches!(command, Some(CommandId::Xadd | CommandId::Xtrim)) => {
                ('t', "xtrim")
            }
            Mutation::StreamDelete { .. } => ('t', "xdel"),
            Mutation::StreamTrim { .. } => ('t', "xtrim"),
            Mutation::StreamSet { .. } if command == Some(CommandId::Xsetid) => ('t', "xsetid"),
            Mutation::GroupSet { .. } if state.sets_group_id => ('t', "xgroup-setid"),
            Mutation::GroupSet { .. } if command == Some(CommandId::Xgroup) => ('t', "xgroup-create"),
            Mutation::GroupDelete { .. } => ('t', "xgroup-destroy"),
            Mutation::ConsumerSet { .. } => ('t', "xgroup-createconsumer"),
            Mutation::ConsumerDelete { .. } => ('t', "xgroup-delconsumer"),
            Mutation::StreamSet { .. }
            | Mutation::GroupSet { .. }
            | Mutation::Deliver { .. }
            | Mutation::Claim { .. }
            | Mutation::Release { .. }
            | Mutation::IdempotencySet { .. }
            | Mutation::IdempotencyAdd { .. }
            | Mutation::IdempotencyExpired { .. }
            | Mutation::Acknowledge { .. }
            | Mutation::AcknowledgeBefore { .. }
            | Mutation::RestoreMore { .. }
            | Mutation::Database { .. }
            | Mutation::SwapDatabases { .. }
            | Mutation::FlushSlot => return,
        };
        let is_noted = |last: &Event| last.name == event && *last.key == *key;
        let is_piece = stores
            || class == 'd'
            || matches!(
                mutation,
                Mutation::SpliceString { .. } | Mutation::StreamDelete { .. } | Mutation::SetRemove { .. }
            );
        if is_piece && state.events.len() > state.earlier && state.events.last().is_some_and(is_noted) {
            // There is one event per command, even if it changes its key by several mutations.
            return;
        }
        self.note(state, class, event, database, key);
        if let Mutation::SetString { expiry: Expiry::At(_), .. } = mutation {
            self.note(state, 'g', "expire", database, key);
        }
        if !exists && !matches!(class, 'g' | 'x' | 'e') {
            self.note(state, 'g', "del", database, key);
        }
    }
}

/// Whether the command deletes its key only when it is given a time in the past. Valkey 9 then sends the
/// event `expired`, and Redis 8 sends `del`. For RESTORE both servers send `del`.
fn deletes_by_past_time(id: CommandId) -> bool {
    use CommandId as Id;
    matches!(id, Id::Expire | Id::Pexpire | Id::Expireat | Id::Pexpireat | Id::Set | Id::Getex | Id::Msetex)
}

fn string_event(command: Option<CommandId>) -> &'static str {
    use CommandId as Id;
    match command {
        Some(Id::Append) => "append",
        Some(Id::Setrange) => "setrange",
        Some(Id::Incr | Id::Incrby | Id::Increx | Id::Decr | Id::Decrby) => "incrby",
        Some(Id::Incrbyfloat) => "incrbyfloat",
        Some(Id::Setbit | Id::Bitfield) => "setbit",
        Some(Id::Pfadd | Id::Pfmerge) => "pfadd",
        _ => "set",
    }
}

/// The event's name when this command changes a sorted set.
fn sorted_set_event(id: CommandId, request: Arguments<'_>) -> &'static str {
    use CommandId as Id;
    match id {
        Id::Zadd if request.iter().skip(2).take(5).any(|word| is(word, "INCR")) => "zincr",
        Id::Zincrby => "zincr",
        Id::Geoadd => "zadd",
        Id::Georadius | Id::Georadiusbymember => "georadiusstore",
        Id::Bzpopmin => "zpopmin",
        Id::Bzpopmax => "zpopmax",
        Id::Zmpop | Id::Bzmpop => {
            let end = keys::key_indexes(id, request).last().and_then(|last| request.get(last + 1));
            if end.is_some_and(|end| is(end, "MAX")) { "zpopmax" } else { "zpopmin" }
        }
        id => id.spec().name,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_storage::mutation::SmallList;

    use super::*;

    /// The channels of the messages when `request` replaces the key `d` with `mutation`.
    fn events_of(request: &str, mutation: &Mutation<'_>) -> Vec<String> {
        let config = Config { notify_keyspace_events: KeyEvents::parse("EA").unwrap(), ..Config::default() };
        let recorder = Recorder::new(&config).expect("the configuration asks for messages");
        let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        recorder.begins(&words);
        let delete = Mutation::Delete { key: b"d"[..].into(), reason: DeleteReason::Command };
        recorder.changed(DatabaseId::ZERO, &delete, false, false);
        recorder.changed(DatabaseId::ZERO, mutation, false, true);
        let channels = recorder.take().into_iter().map(|publication| publication.published.channel);
        channels.map(|channel| String::from_utf8(channel).unwrap()).collect()
    }

    #[test]
    fn sort_and_geo_searches_have_their_own_event_names() {
        let (key, end) = (b"d"[..].into(), ListEnd::Right);
        let list = Mutation::ListPush { key, end, values: SmallList::one(b"a"[..].into()) };
        assert_eq!(events_of("SORT l STORE d", &list), ["__keyevent@0__:sortstore"]);
        let entries = SmallList::one((1.0, b"a"[..].into()));
        let set = Mutation::SortedSetAdd { key: b"d"[..].into(), entries };
        assert_eq!(events_of("GEORADIUS p 1 1 1 km STORE d", &set), ["__keyevent@0__:georadiusstore"]);
        assert_eq!(events_of("GEOSEARCHSTORE d p", &set), ["__keyevent@0__:geosearchstore"]);
    }

    #[test]
    fn a_rename_has_the_same_events_within_a_slot_and_between_two() {
        let config = Config { notify_keyspace_events: KeyEvents::parse("EAn").unwrap(), ..Config::default() };
        let (from, to) = (|| b"a"[..].into(), || b"b"[..].into());
        let between = [
            Mutation::Delete { key: from(), reason: DeleteReason::Command },
            Mutation::Restore { key: to(), value: to(), expiry: Expiry::Clear },
        ];
        for mutations in [&[Mutation::Rename { from: from(), to: to() }][..], &between] {
            let recorder = Recorder::new(&config).expect("the configuration asks for messages");
            recorder.begins(&[b"RENAME", b"a", b"b"]);
            mutations.iter().for_each(|mutation| recorder.changed(DatabaseId::ZERO, mutation, false, true));
            let channels = recorder.take().into_iter().map(|publication| publication.published.channel);
            let names =
                ["new", "rename_from", "rename_to"].map(|name| format!("__keyevent@0__:{name}").into_bytes());
            assert_eq!(Vec::from_iter(channels), names);
        }
        let recorder = Recorder::new(&config).expect("the configuration asks for messages");
        recorder.begins(&[b"RESTORE", b"b", b"0", b"", b"REPLACE"]);
        recorder.changed(DatabaseId::ZERO, &between[1], false, true);
        assert_eq!(recorder.take()[0].published.channel, b"__keyevent@0__:new".to_vec());
    }

    #[test]
    fn the_events_of_one_request_share_the_limit_for_repeated_keys() {
        let recorder = Recorder { wanted: KeyEvents::parse("hI").unwrap(), state: RefCell::default() };
        let long_key = vec![b'k'; 1 << 20];
        for key in [&long_key[..], &long_key[..], &b"short"[..]] {
            let fields = vec![Box::<[u8]>::from(&b"field"[..]); 40];
            let event =
                Event { class: 'h', name: "hset", database: DatabaseId::ZERO, key: key.into(), fields };
            recorder.state.borrow_mut().events.push(event);
        }
        assert_eq!(recorder.take().len(), 2 * 40, "only the second event exceeds the limit");
    }

    #[test]
    fn a_request_that_is_run_again_has_its_events_once() {
        let config = |events| Config {
            notify_keyspace_events: KeyEvents::parse(events).unwrap(),
            ..Config::default()
        };
        let (on, off, mut recorder) = (config("EA"), config(""), Recorder::default());
        let delete = Mutation::Delete { key: b"d"[..].into(), reason: DeleteReason::Command };
        for _ in 0..2 {
            let recorder = recorder.for_next_request(&on).expect("the configuration asks for messages");
            recorder.changed(DatabaseId::ZERO, &delete, false, false);
        }
        assert_eq!(recorder.take().len(), 1);
        assert!(recorder.for_next_request(&off).is_none());
    }
}
