//! The RDB file with which a psync replica begins. It is written to the node's disk at full speed, and sent
//! from there. Concurrent changes stay in memory until the file is written, so writing must not wait for a
//! slow client.

use std::collections::BTreeSet;
use std::io::{self, Write};

use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_lua::library_format;
use holdfast_search::definitions::Definitions;
use holdfast_storage::is_note;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::rdb::Dialect;
use holdfast_storage::rdb::file::{Checksum, PartWriter, TOKENS_FACT};
use holdfast_storage::store::{DatasetSnapshotError, Store, TemporaryFile};
use holdfast_storage::types::ValueRef;

use super::commands::{BYTES_MAX, Commands, EXTENSION_TYPE, PARTITIONED, UNREADABLE};
use super::host::Host;
use super::replicas::{Place, ReplconfOptions};
use crate::acl::lines::STORED_KEY;
use crate::config::RdbFormat;

/// Bytes that are written, and read, at once.
const PIECE_BYTES: usize = 512 << 10;

/// An RDB file that is ready to be sent, and the commands that follow it to add what the file cannot contain.
pub struct File {
    /// The log position of the snapshot.
    pub point: ReplyPoint,
    head: Vec<u8>,
    parts: TemporaryFile,
    commands: TemporaryFile,
    checksum: Checksum,
    /// How many bytes `next_piece` has returned so far. It returns `parts` first, and then `commands`.
    given: u64,
}

/// A temporary file that is being written for a client.
struct Output<'o> {
    store: &'o Store,
    file: TemporaryFile,
    is_wanted: &'o dyn Fn() -> bool,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !(self.is_wanted)() {
            return Err(io::Error::other("the client has left"));
        }
        self.file
            .append(self.store, bytes)
            .map_err(|error| io::Error::other(DatasetSnapshotError::File(error)))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a file with a snapshot of the data. Gives up when `is_wanted`, which is polled, returns `false`.
///
/// # Errors
/// When the disk fails, the client has left, or the data cannot be expressed for Redis.
pub fn make_file(
    node: &dyn Host,
    options: &ReplconfOptions,
    is_wanted: impl Fn() -> bool,
) -> Result<File, Box<dyn std::error::Error + Send + Sync>> {
    let store = &**node.store();
    let new_file = || {
        let file = store.temporary_file().map_err(DatasetSnapshotError::File)?;
        Ok::<_, DatasetSnapshotError>(Output { store, file, is_wanted: &is_wanted })
    };
    let mut writer = PartWriter::new(
        new_file()?,
        match node.config().snapshot().rdb_format {
            _ if !options.is_file_only => Dialect::Oldest,
            RdbFormat::Redis => Dialect::Redis,
            RdbFormat::Valkey => Dialect::Valkey,
        },
    );
    let mut commands = new_file()?;
    let mut completing = Commands::up_to(BYTES_MAX);
    let mut snapshot = store.dataset_snapshot()?;
    let point = snapshot.point;
    let mut returning = std::mem::take(&mut snapshot.returning);
    // Leave out popped elements whose receipt is not confirmed yet, because a replica's lists must equal the
    // master's. The replica gets such an element later if the element is put back into its list.
    returning.retain(|_, _| options.is_file_only && !options.is_functions_only);
    let mut has_documents = false;
    let mut extension_types = BTreeSet::new();
    snapshot.read(|database, key, value, expires_at_ms| {
        match (database, value.whole()) {
            (DatabaseId::SYSTEM, Some(ValueRef::String(stored))) if !is_note(key) && key != STORED_KEY => {
                let (_, code) =
                    library_format::decode(stored.bytes(&mut itoa::Buffer::new())).ok_or(UNREADABLE)?;
                // Send the libraries to a replica as commands. A replica survives a refused command, but
                // loses its data if it cannot load the file.
                if options.is_file_only { writer.library(&code)? } else { completing.load_library(&code) }
            }
            (DatabaseId::SYSTEM | DatabaseId::IN_FLIGHT | DatabaseId::UNFINISHED, _) => {}
            _ if options.is_functions_only => {}
            (DatabaseId::INDEXES, whole) => {
                for command in Definitions::of_value(whole).commands() {
                    tracing::warn!(
                        ?command,
                        "the RDB file for Redis cannot contain a search index or an alias: to create the index or alias, run this command on the Redis server"
                    );
                }
            }
            _ if is_partitioned(value.whole()) => {
                return Err(format!("{PARTITIONED}: \"{}\"", key.escape_ascii()).into());
            }
            (DatabaseId::PARTS, _) => return Err(PARTITIONED.into()),
            // A replica would lose its data when it fails to load the file.
            (_, Some(ValueRef::Extension(value))) if !options.is_file_only => {
                let name = value.info().name;
                return Err(format!("{EXTENSION_TYPE}: \"{}\" has the type {name}", key.escape_ascii()).into());
            }
            (_, whole) => {
                if let Some(ValueRef::Extension(value)) = whole && extension_types.insert(value.info().name) {
                    tracing::warn!(
                        r#type = value.info().name,
                        "the RDB file contains values of an extension type: only holdfast can read the file"
                    );
                }
                if matches!(whole, Some(ValueRef::Json(_))) && !std::mem::replace(&mut has_documents, true) {
                    tracing::warn!(
                        "the RDB file for Redis contains JSON documents: a server without the JSON module will refuse the file"
                    );
                }
                let ends =
                    (!returning.is_empty()).then(|| returning.remove(&(database, key.to_vec()))).flatten();
                let parts = |each: &mut dyn FnMut(ValueRef<'_>) -> io::Result<()>| {
                    let mut rest = ends.iter().flat_map(|list| &list.ends).map(ValueRef::List);
                    let mut is_list = false;
                    value.for_each_part(|part| {
                        if matches!(part, ValueRef::List(_)) && !std::mem::replace(&mut is_list, true) {
                            rest.next().map(&mut *each).transpose()?;
                        }
                        each(part)
                    })?;
                    rest.filter(|_| is_list).try_for_each(each)
                };
                writer.key_in_parts(database.0, key, parts, expires_at_ms)?;
                if !options.is_file_only {
                    value.for_each_part(|part| {
                        completing.complete(database, key, part);
                        match completing.length() {
                            PIECE_BYTES.. => {
                                commands.write_all(&completing.take().map_err(io::Error::other)?)
                            }
                            _ => Ok(()),
                        }
                    })?;
                }
            }
        }
        Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
    })?;
    for ((database, key), list) in returning {
        let parts = || list.ends.iter().map(ValueRef::List);
        writer.key_in_parts(database.0, &key, |each| parts().try_for_each(each), list.expiry_ms)?;
    }
    if options.is_file_only && !options.is_functions_only {
        // `holdfast import` raises its target's fencing tokens above this number.
        let base = store.log().token_base().at(crate::platform::wall_clock_ms());
        let highest = SlotId::all().map(|id| store.slots().with(id, |slot| slot.next_token(base))).max();
        writer.fact(TOKENS_FACT, highest.unwrap_or_default().to_string().as_bytes())?;
    }
    let (head, parts) = writer.finish()?;
    commands.write_all(&completing.take()?)?;
    Ok(File {
        point,
        head,
        parts: parts.file,
        commands: commands.file,
        checksum: Checksum::default(),
        given: 0,
    })
}

impl File {
    /// The length of the file alone, in bytes.
    pub fn length(&self) -> u64 {
        (self.head.len() + self.checksum.bytes().len()) as u64 + self.parts.length()
    }

    /// The stream position at which the commands from the log begin, after those that complete the file.
    pub fn place(&self) -> Place {
        Place { offset: self.commands.length(), lsn: self.point.lsn }
    }

    /// The next bytes of the file, and then of its commands; empty at the end.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        let from = self.given;
        let mut piece = match from.checked_sub(self.parts.length()) {
            Some(from) => self.commands.read(from, PIECE_BYTES)?,
            None => self.parts.read(from, PIECE_BYTES)?,
        };
        self.given += piece.len() as u64;
        if from < self.parts.length() {
            if from == 0 {
                piece = [&self.head[..], &piece].concat();
            }
            self.checksum.add(&piece);
            if self.given == self.parts.length() {
                piece.extend(self.checksum.bytes());
            }
        }
        Ok(piece)
    }
}
