//! FORMAT: the commands that replay a group of records on a Redis server. The same group must always give the
//! same number of bytes, or a psync replica could not resume at another node. So a change here needs a new
//! `STREAM_VERSION` in `replicas.rs`.
//!
//! ```text
//! group = PING | command | MULTI command command… EXEC          it begins and ends in database 0
//! ```
//!
//! A Lua script is sent in place of a mutation for which Redis has no command. Scripts are also used for
//! commands that only newer servers have, because an unknown command would fail the whole transaction on an
//! older server.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::DatabaseId;
use holdfast_json::{Place, Text};
use holdfast_lua::library_format;
use holdfast_protocol::resp::as_client::write_request;
use holdfast_storage::log::{RecordView, view_checked_record};
use holdfast_storage::mutation::{Bin, Expiry, Joiner, ListEnd, Mutation, decode_body};
use holdfast_storage::rdb::{self, Dialect};
use holdfast_storage::types::stream::{Counters, StreamId};
use holdfast_storage::types::{Value, ValueRef, value_format};
use holdfast_storage::{MOVING, is_note};

use crate::acl::lines::STORED_KEY;

/// ARGV: pairs of time and field; time 0 removes the expiry. The expiry is first moved far ahead, because on
/// Redis 8.8 HPERSIST alone does not keep a field whose time has passed.
const EXPIRE_FIELDS: &str = "for i=1,#ARGV,2 do if ARGV[i]=='0' \
    then redis.pcall('HPEXPIREAT',KEYS[1],'70368744177663','FIELDS',1,ARGV[i+1]) \
    redis.pcall('HPERSIST',KEYS[1],'FIELDS',1,ARGV[i+1]) \
    else redis.pcall('HPEXPIREAT',KEYS[1],ARGV[i],'FIELDS',1,ARGV[i+1]) end end";
/// ARGV: index, value, placeholder.
const INSERT: &str = "local k,old=KEYS[1],redis.call('LINDEX',KEYS[1],ARGV[1]) \
    if not old then return redis.call('RPUSH',k,ARGV[2]) end \
    redis.call('LSET',k,ARGV[1],ARGV[3]) redis.call('LINSERT',k,'AFTER',ARGV[3],old) redis.call('LSET',k,ARGV[1],ARGV[2])";
/// ARGV: count.
const TRIM: &str = "redis.call('XTRIM',KEYS[1],'MAXLEN',redis.call('XLEN',KEYS[1])-ARGV[1])";
/// ARGV: last ID, entries added, greatest deleted ID. XSETID of Redis 6.2 takes no counters.
const SET_COUNTERS: &str = "local k=KEYS[1] if redis.call('EXISTS',k)==0 then \
    redis.call('XGROUP','CREATE',k,'g',0,'MKSTREAM') redis.call('XGROUP','DESTROY',k,'g') end \
    if redis.pcall('XSETID',k,ARGV[1],'ENTRIESADDED',ARGV[2],'MAXDELETEDID',ARGV[3]).err then redis.call('XSETID',k,ARGV[1]) end";
/// ARGV: group, last ID, entries read.
const SET_GROUP: &str = "local k,g=KEYS[1],ARGV[1] \
    if redis.pcall('XGROUP','SETID',k,g,ARGV[2]).err then redis.call('XGROUP','CREATE',k,g,ARGV[2]) end \
    redis.pcall('XGROUP','SETID',k,g,ARGV[2],'ENTRIESREAD',ARGV[3])";
/// ARGV: group, consumer, time, last ID.
const DELIVER: &str = "local k,g=KEYS[1],ARGV[1] for _,i in ipairs(redis.call('XINFO','GROUPS',k)) do if i[2]==g then \
    for _,e in ipairs(redis.call('XRANGE',k,'('..i[8],ARGV[4])) do \
    redis.call('XCLAIM',k,g,ARGV[2],0,e[1],'TIME',ARGV[3],'RETRYCOUNT',1,'FORCE','JUSTID') end end end";
/// ARGV: group, last ID.
const ACKNOWLEDGE: &str = "local k,g=KEYS[1],ARGV[1] repeat local p=redis.call('XPENDING',k,g,'-',ARGV[2],1000) \
    for _,e in ipairs(p) do redis.call('XACK',k,g,e[1]) end until #p==0";
/// ARGV: group, ID, deliveries. A server without XNACK gives the entry to a consumer with an empty name.
const RELEASE: &str = "local k,g=KEYS[1],ARGV[1] \
    if type(redis.pcall('XNACK',k,g,'FAIL','IDS',1,ARGV[2],'RETRYCOUNT',ARGV[3],'FORCE'))=='table' then \
    redis.call('XCLAIM',k,g,'',0,ARGV[2],'TIME',0,'RETRYCOUNT',ARGV[3],'FORCE','JUSTID') end";

/// Most hash fields whose expiry is set by one script call.
const FIELDS_AT_ONCE: usize = 1000;

/// Limit on the bytes of commands for one group, or for one key of a file. Commands can be many times larger
/// than their records, because the key is repeated for each element that is removed or claimed.
pub const BYTES_MAX: usize = 256 << 20;

/// Why a psync replica needs a new RDB file: a group of records cannot be expressed as commands.
pub type NeedsFile = &'static str;

/// The shard has a partitioned sorted set, which Redis cannot hold.
pub const PARTITIONED: NeedsFile =
    "Redis cannot hold a partitioned sorted set, and this shard has parts of such a set";

/// The shard has a value of an extension type. Redis's modules use other layouts for such values.
pub const EXTENSION_TYPE: NeedsFile = "Redis cannot read holdfast's values of an extension type";

/// A value or a library is in a format that this version cannot decode.
pub const UNREADABLE: NeedsFile = "a newer version has written a value or a library";

const IN_PIECES: NeedsFile = "a large value was written in pieces";

/// Commands that are being written.
#[derive(Default)]
pub struct Commands {
    bytes: Vec<u8>,
    count: usize,
    /// `selected` is the database that the psync replica has selected, and `database` is the database of the
    /// next command.
    selected: DatabaseId,
    database: DatabaseId,
    /// Commands were left out, because they would have exceeded `bytes_max`.
    is_cut: bool,
    bytes_max: usize,
    /// The key, value and expiry of a `Restore` of which further parts may follow.
    restoring: Option<(DatabaseId, Vec<u8>, Value, Expiry)>,
}

fn digits(number: impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// The JSONPath that names only this place of a document.
fn path_to(place: &[u8]) -> Result<Vec<u8>, NeedsFile> {
    Ok(Place::parse(place).ok_or(UNREADABLE)?.to_path().into_bytes())
}

/// A delivery count for Redis. A saturated count becomes `i64::MAX`, where Redis's counts stop.
fn deliveries(count: u32) -> Vec<u8> {
    digits(if count == u32::MAX { i64::MAX } else { count.into() })
}

impl Commands {
    /// A buffer for about this many bytes.
    pub fn up_to(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    fn select(&mut self) {
        if std::mem::replace(&mut self.selected, self.database) != self.database {
            write_request(&mut self.bytes, &[b"SELECT", &digits(self.database.0)[..]]);
            self.count += 1;
        }
    }

    fn add(&mut self, args: &[&[u8]]) {
        self.is_cut |= self.bytes.len() > self.bytes_max;
        if self.is_cut {
            return;
        }
        self.select();
        write_request(&mut self.bytes, args);
        self.count += 1;
    }

    fn add_with<W: AsRef<[u8]>>(&mut self, first: &[&[u8]], more: &[W]) {
        self.add(&first.iter().copied().chain(more.iter().map(W::as_ref)).collect::<Vec<_>>());
    }

    fn run<W: AsRef<[u8]>>(&mut self, script: &str, key: &[u8], arguments: &[W]) {
        self.add_with(&[b"EVAL", script.as_bytes(), b"1", key], arguments);
    }

    /// Returns the buffered commands and empties the buffer. They leave database 0 selected.
    ///
    /// # Errors
    /// When commands were left out because they were too long.
    pub fn take(&mut self) -> Result<Vec<u8>, NeedsFile> {
        if self.is_cut {
            return Err("one change is too large to be sent as commands");
        }
        self.database = DatabaseId::ZERO;
        self.select();
        Ok(std::mem::take(&mut self.bytes))
    }

    /// Number of buffered bytes.
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Adds a library of functions.
    pub fn load_library(&mut self, code: &[u8]) {
        self.add(&[b"FUNCTION", b"LOAD", b"REPLACE", code]);
    }

    /// Adds commands for the state that a `Dialect::Oldest` payload cannot hold: expiry times of fields, the
    /// counters of streams, and pending entries without a consumer.
    pub fn complete(&mut self, database: DatabaseId, key: &[u8], value: ValueRef<'_>) {
        self.database = database;
        if let ValueRef::Hash(hash) = value
            && hash.volatile_len() > 0
        {
            self.expire_fields(
                key,
                hash.iter().filter_map(|(field, _)| Some((hash.expiry_ms(field)?, field))),
            );
        }
        let ValueRef::Stream(stream) = value else { return };
        if !stream.are_counters_evident() {
            self.set_counters(key, stream.counters());
            stream
                .groups()
                .for_each(|(name, group)| self.set_group(key, name, group.last_id(), group.entries_read()));
        }
        for (name, group) in stream.groups() {
            for pending in group.longest_idle_first().take(group.released_len()) {
                self.run(RELEASE, key, &[name, &digits(pending.id), &deliveries(pending.count)]);
            }
        }
    }

    fn expire_fields<'f>(&mut self, key: &[u8], fields: impl Iterator<Item = (u64, &'f [u8])>) {
        let args: Vec<Bin<'_>> =
            fields.flat_map(|(at_ms, field)| [digits(at_ms).into(), field.into()]).collect();
        args.chunks(2 * FIELDS_AT_ONCE).for_each(|args| self.run(EXPIRE_FIELDS, key, args));
    }

    fn set_counters(&mut self, key: &[u8], Counters { last_id, added, max_deleted }: Counters) {
        self.run(SET_COUNTERS, key, &[digits(last_id), digits(added), digits(max_deleted)]);
    }

    fn set_group(&mut self, key: &[u8], group: &[u8], last_id: StreamId, entries_read: Option<u64>) {
        self.run(SET_GROUP, key, &[group, &digits(last_id), &entries_read.map_or(digits(-1), digits)]);
    }

    /// Adds the commands for the value whose parts were collected, if there is one.
    fn finish_restore(&mut self) -> Result<(), NeedsFile> {
        let Some((database, ref key, value, expiry)) = self.restoring.take() else { return Ok(()) };
        let next = std::mem::replace(&mut self.database, database);
        if is_partitioned(Some(value.as_ref())) {
            return Err(PARTITIONED);
        }
        if matches!(value, Value::Extension(_)) {
            return Err(EXTENSION_TYPE);
        }
        let at_ms = match expiry {
            Expiry::Clear => 0,
            Expiry::At(at_ms) => at_ms.max(1),
            Expiry::Keep => return Err("a value was replaced, and its expiry was kept"),
        };
        let payload = rdb::write_as(value.as_ref(), 0, Dialect::Oldest).unwrap_or_default();
        self.add(&[b"RESTORE", key, &digits(at_ms), &payload, b"REPLACE", b"ABSTTL"]);
        self.complete(database, key, value.as_ref());
        self.database = next;
        Ok(())
    }

    /// Adds the commands for a change of clients' data.
    fn change(&mut self, mutation: &Mutation<'_>, record: &RecordView<'_>) -> Result<(), NeedsFile> {
        let flat = |pairs: &[(Bin<'_>, Bin<'_>)]| -> Vec<Vec<u8>> {
            pairs.iter().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect()
        };
        let texts = |ids: &[StreamId]| ids.iter().map(digits).collect::<Vec<_>>();
        // A placeholder value that the list cannot already contain, because it is a hash of this record.
        let mark = || format!("holdfast:{:032x}", xxhash_rust::xxh3::xxh3_128(record.bytes)).into_bytes();
        if !matches!(mutation, Mutation::RestoreMore { .. } | Mutation::Database { .. }) {
            self.finish_restore()?;
        }
        match mutation {
            Mutation::SetString { key, value, expiry } => match expiry {
                Expiry::Clear => self.add(&[b"SET", key, value]),
                Expiry::Keep => self.add(&[b"SET", key, value, b"KEEPTTL"]),
                Expiry::At(at_ms) => self.add(&[b"SET", key, value, b"PXAT", &digits(at_ms.max(&1))]),
            },
            Mutation::SetInteger { key, value } => self.add(&[b"SET", key, &digits(value), b"KEEPTTL"]),
            // SETRANGE with no bytes neither creates nor pads the string, so use BITFIELD or APPEND.
            Mutation::SpliceString { key, offset, bytes } if bytes.is_empty() => {
                match offset.checked_sub(1) {
                    Some(last) => self.add(&[b"BITFIELD", key, b"INCRBY", b"u8", &digits(8 * last), b"0"]),
                    None => self.add(&[b"APPEND", key, b""]),
                }
            }
            Mutation::SpliceString { key, offset, bytes } => {
                self.add(&[b"SETRANGE", key, &digits(offset), bytes])
            }
            Mutation::Delete { key, .. } => self.add(&[b"UNLINK", key]),
            Mutation::ExpireAt { key, at_ms } => self.add(&[b"PEXPIREAT", key, &digits(at_ms)]),
            Mutation::Persist { key } => self.add(&[b"PERSIST", key]),
            Mutation::Rename { from, to } => self.add(&[b"RENAME", from, to]),
            Mutation::Copy { from, to } => self.add(&[b"COPY", from, to, b"REPLACE"]),
            Mutation::Move { key, to_database: database } => {
                // MOVE does not replace a key, and a replica keeps one that has expired.
                let here = std::mem::replace(&mut self.database, *database);
                self.add(&[b"UNLINK", key]);
                self.database = here;
                self.add(&[b"MOVE", key, &digits(database.0)]);
            }
            Mutation::Restore { key, value, expiry } => {
                let value = value_format::decode(value).map_err(|_| UNREADABLE)?;
                self.restoring = Some((self.database, key.to_vec(), value, *expiry));
            }
            Mutation::HashSet { key, pairs } => self.add_with(&[b"HSET", key], &flat(pairs)),
            Mutation::HashDelete { key, fields } | Mutation::FieldsExpired { key, fields } => {
                self.add_with(&[b"HDEL", key], fields);
            }
            Mutation::FieldsExpireAt { key, at_ms, fields } => {
                self.expire_fields(key, fields.iter().map(|field| (*at_ms, &**field)));
            }
            Mutation::ListPush { key, end, values } => {
                self.add_with(&[if *end == ListEnd::Left { b"LPUSH" } else { b"RPUSH" }, key], values);
            }
            Mutation::ListPop { key, end, count } => {
                self.add(&[if *end == ListEnd::Left { b"LPOP" } else { b"RPOP" }, key, &digits(count)]);
            }
            Mutation::ListSet { key, index, value } => self.add(&[b"LSET", key, &digits(index), value]),
            Mutation::ListInsert { key, index, value } => {
                self.run(INSERT, key, &[&digits(index)[..], value, &mark()])
            }
            Mutation::ListRemove { key, indexes } => {
                let mark = mark();
                indexes.iter().for_each(|index| self.add(&[b"LSET", key, &digits(index), &mark]));
                self.add(&[b"LREM", key, &digits(indexes.len()), &mark]);
            }
            // For LREM a count of 0 means all.
            Mutation::ListRemoveEqual { count: 0, .. } | Mutation::SortedSetRemoveRange { count: 0, .. } => {}
            Mutation::ListRemoveEqual { key, end, count, value } => {
                let sign = if *end == ListEnd::Left { "" } else { "-" };
                self.add(&[b"LREM", key, format!("{sign}{count}").as_bytes(), value]);
            }
            Mutation::SortedSetRemoveRange { key, start, count } => {
                self.add(&[
                    b"ZREMRANGEBYRANK",
                    key,
                    &digits(start),
                    &digits(start.saturating_add(count - 1)),
                ]);
            }
            Mutation::ListTrim { key, length: 0, .. } => self.add(&[b"UNLINK", key]),
            Mutation::ListTrim { key, start, length } => {
                self.add(&[b"LTRIM", key, &digits(start), &digits(start + length - 1)]);
            }
            Mutation::JsonPut { key, place, value } => self.add(&[b"JSON.SET", key, &path_to(place)?, value]),
            Mutation::JsonRemove { key, place } => self.add(&[b"JSON.DEL", key, &path_to(place)?]),
            Mutation::JsonAppend { key, place, text } => {
                self.add(&[b"JSON.STRAPPEND", key, &path_to(place)?, text])
            }
            Mutation::JsonSplice { key, place, start, removed, values } => {
                let (path, values) = (path_to(place)?, Text::parse_stored(values).map_err(|_| UNREADABLE)?);
                if *removed > 0 {
                    let slice = format!("[{start}:{}]", start.saturating_add(*removed));
                    self.add(&[b"JSON.DEL", key, &[&path, slice.as_bytes()].concat()]);
                }
                let values = Vec::from_iter(values.root().items().map(|(_, value)| value.to_string()));
                if !values.is_empty() {
                    self.add_with(&[b"JSON.ARRINSERT", key, &path, &digits(start)], &values);
                }
            }
            Mutation::Extension { .. } => return Err(EXTENSION_TYPE),
            Mutation::SetAdd { key, members } => self.add_with(&[b"SADD", key], members),
            Mutation::SetRemove { key, members } => self.add_with(&[b"SREM", key], members),
            Mutation::SortedSetAdd { key, entries } => {
                if entries.iter().any(|(score, _)| *score == 0.0 && score.is_sign_negative()) {
                    return Err(PARTITIONED);
                }
                let scored =
                    |(score, member): &(f64, Bin<'_>)| [format!("{score:e}").into_bytes(), member.to_vec()];
                self.add_with(&[b"ZADD", key], &entries.iter().flat_map(scored).collect::<Vec<_>>());
            }
            Mutation::SortedSetRemove { key, members } => self.add_with(&[b"ZREM", key], members),
            Mutation::StreamAdd { key, id, fields } => {
                self.add_with(&[b"XADD", key, &digits(id)], &flat(fields))
            }
            Mutation::StreamDelete { key, ids } => self.add_with(&[b"XDEL", key], &texts(ids)),
            Mutation::StreamTrim { key, count } => self.run(TRIM, key, &[digits(count)]),
            Mutation::StreamSet { key, counters } => self.set_counters(key, *counters),
            Mutation::GroupSet { key, group, last_id, entries_read } => {
                self.set_group(key, group, *last_id, *entries_read)
            }
            Mutation::GroupDelete { key, group } => self.add(&[b"XGROUP", b"DESTROY", key, group]),
            Mutation::ConsumerSet { key, group, consumer, .. } => {
                self.add(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]);
            }
            Mutation::ConsumerDelete { key, group, consumer } => {
                self.add(&[b"XGROUP", b"DELCONSUMER", key, group, consumer])
            }
            Mutation::Deliver { key, group, consumer, at_ms, upto, entries_read } => {
                self.run(DELIVER, key, &[&**group, consumer, &digits(at_ms), &digits(upto)]);
                self.set_group(key, group, *upto, *entries_read);
            }
            Mutation::Claim { key, group, consumer, at_ms, entries } => {
                for (id, count) in entries {
                    let (id, at_ms, count) = (digits(id), digits(at_ms), deliveries(*count));
                    let options: [&[u8]; 6] = [b"TIME", &at_ms, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"];
                    self.add_with(&[b"XCLAIM", key, group, consumer, b"0", &id], &options);
                }
            }
            Mutation::Acknowledge { key, group, ids } => self.add_with(&[b"XACK", key, group], &texts(ids)),
            Mutation::AcknowledgeBefore { key, group, first } => {
                if let Some(last) = first.previous() {
                    self.run(ACKNOWLEDGE, key, &[&**group, &digits(last)]);
                }
            }
            Mutation::Release { key, group, entries } => {
                for (id, count) in entries {
                    self.run(RELEASE, key, &[&**group, &digits(id), &deliveries(*count)]);
                }
            }
            // A stream's idempotency state is not sent.
            Mutation::IdempotencySet { .. }
            | Mutation::IdempotencyAdd { .. }
            | Mutation::IdempotencyExpired { .. } => {}
            // The log shows neither whether the command covered one slot or all, nor its order relative to
            // changes of other slots.
            Mutation::FlushSlot | Mutation::SwapDatabases { .. } => {
                return Err("keys were flushed, or databases swapped");
            }
            Mutation::RestoreMore { key, value: part } => {
                let begun = self.restoring.take().filter(|(_, name, ..)| **name == **key);
                let (database, key, value, expiry) = begun.ok_or(IN_PIECES)?;
                let value = value_format::append_part(value, part).map_err(|_| UNREADABLE)?;
                self.restoring = Some((database, key, value, expiry));
            }
            Mutation::Database { database } => self.database = *database,
        }
        Ok(())
    }

    /// Adds the commands for a change of the system's database. New libraries are only collected, because an
    /// old one of the same name may be deleted by a later record.
    fn change_system(
        &mut self,
        mutation: &Mutation<'_>,
        libraries: &mut Vec<Vec<u8>>,
    ) -> Result<(), NeedsFile> {
        match mutation.key() {
            Some(MOVING) => return Err("slots have moved"),
            Some(name) if !is_note(name) && name != STORED_KEY => {
                if let Mutation::SetString { value, .. } = mutation {
                    libraries.push(library_format::decode(value).ok_or(UNREADABLE)?.1);
                } else {
                    write_request(&mut self.bytes, &[b"FUNCTION", &b"DELETE"[..], name]);
                    self.count += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Appends the commands for one group of checked records, which begins at `lsn`.
///
/// # Errors
/// When the group cannot be expressed in about `bytes_max` bytes of commands. Nothing is appended in that
/// case.
pub fn translate(
    group: &[u8],
    lsn: holdfast_ids::Lsn,
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), NeedsFile> {
    let (mut commands, mut libraries, mut at) = (Commands::up_to(bytes_max), Vec::new(), 0);
    let mut joiner = Joiner::default();
    while at < group.len() {
        let record = view_checked_record(&group[at..], lsn.advance(at as u64));
        at += record.bytes.len();
        commands.database = DatabaseId::ZERO;
        let mut done = Ok(());
        let body = joiner.join(record.body).map_err(|_| UNREADABLE)?;
        let read = decode_body(&body, |mutation| {
            done = done.and_then(|()| match commands.database {
                _ if matches!(mutation, Mutation::Database { .. }) => commands.change(&mutation, &record),
                DatabaseId::SYSTEM => commands.change_system(&mutation, &mut libraries),
                DatabaseId::PARTS => Err(PARTITIONED),
                DatabaseId::UNFINISHED if matches!(mutation, Mutation::Move { .. }) => Err(IN_PIECES),
                DatabaseId::IN_FLIGHT | DatabaseId::UNFINISHED | DatabaseId::INDEXES => Ok(()),
                _ => commands.change(&mutation, &record),
            });
        });
        read.map_err(|_| UNREADABLE).and(done)?;
    }
    commands.finish_restore()?;
    commands.database = DatabaseId::ZERO;
    libraries.iter().for_each(|code| commands.load_library(code));
    let bytes = commands.take()?;
    match commands.count {
        // Send PING for a group without commands, so that every group advances the stream offset. As a
        // result, the notes about positions that the master logs serve as heartbeats for an idle psync
        // replica.
        0 => write_request(out, &["PING"]),
        1 => out.extend_from_slice(&bytes),
        _ => {
            write_request(out, &["MULTI"]);
            out.extend_from_slice(&bytes);
            write_request(out, &["EXEC"]);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Answer;

    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn groups_give_the_commands_that_they_gave_in_version_1() {
        let test = TestNode::standalone();
        let (mut client, log) = (test.client(), test.node.store.log());
        let mut commands_of = |request: &str| {
            let (from, mut group, mut out) = (log.end().lsn, Vec::new(), Vec::new());
            client.call(request);
            log.write_up_to(log.end().lsn).unwrap();
            log.read_chunk(from, 1 << 20, &mut group).unwrap();
            translate(&group, from, 16 << 20, &mut out)?;
            let (mut rest, mut args) = (&out[..], Vec::new());
            while let Some(Answer::Array(command)) = Answer::read(&mut rest) {
                let text =
                    |word| if let Answer::Bulk(word) = word { String::from_utf8(word).ok() } else { None };
                args.extend(command.into_iter().filter_map(text));
            }
            Ok::<_, NeedsFile>(args.join(" "))
        };
        for (request, expected) in [
            ("INCR n", "SET n 1 KEEPTTL"),
            ("ZADD z 1.5 a -inf b", "ZADD z 1.5e0 a -inf b"),
            ("SELECT 2", "PING"),
            ("SET k v PXAT 99999999999999", "MULTI SELECT 2 SET k v PXAT 99999999999999 SELECT 0 EXEC"),
        ] {
            assert_eq!(commands_of(request).as_deref(), Ok(expected));
        }
        assert!(commands_of(&format!("RPUSH long{}", format!(" {:x<1000}", 0).repeat(3000))).is_ok());
        assert!(commands_of("RENAME long other").is_ok_and(|commands| commands.contains("RESTORE other")));
        assert!(commands_of("FLUSHDB").is_err());
        assert!(commands_of(&format!("RPUSH l y{}", " x".repeat(300))).is_ok());
        assert!(commands_of("LREM l -200 x").is_ok_and(|commands| commands.contains("LREM l -200 x")));
        let key = format!("{{s}}{}", "k".repeat(1 << 20));
        let filling = ["XADD s * f v"; 300].into_iter();
        for request in filling.chain([
            "XGROUP CREATE s g 0",
            "XREADGROUP GROUP g c STREAMS s >",
            &format!("RENAME s {key}"),
        ]) {
            assert!(commands_of(request).is_ok());
        }
        assert!(commands_of(&format!("XAUTOCLAIM {key} g d 0 0 COUNT 300")).is_err(), "it would be 300 MB");
    }
}
