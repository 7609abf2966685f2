//! FORMAT: a file with all values of a server (RDB), as used for `dump.rdb` and for a Redis replica's full
//! sync. Lengths, strings, types and contents are as in `mod.rs`.
//!
//! ```text
//! file  = "REDIS" and 4 digits, or "VALKEY" and 3: the version | part… | 255 | CRC-64 u64, or 0 for none
//! part  = type u8 | key string | contents
//!       | 252 expiry u64 in ms | 253 expiry u32 in s | 248 idle seconds | 249 frequency u8      about the next key
//!       | 254 database | 250 name string | value string | 245 string: a library of functions
//!       | 251 two lengths | 244 three lengths                                    sizes of a database, of a slot
//!       | 247 module | items                                                     a module's own data
//! contents of type 7 = module | items
//! contents of type 28 = count | (0 | 1 length) | (index length | (0 string | 1 i64 | 2 f64 | 3 string))…      an array
//! module = length: nine letters of 6 bits, and a version of 10
//! items  = (1 length | 2 length | 3 f32 | 4 f64 | 5 string)… | 0
//! ```

use std::io::{self, BufWriter, Read, Write};

use super::bytes::{Reader, Writer};
use super::checksum::{crc64_after, seal};
use super::kinds::{
    ARRAY, JSON_MODULE, LIST, LIST_LISTPACKS, LIST_ZIPLISTS, MODULE_END, MODULE_STRING, MODULE_VALUE,
    VERSION, VERSION_7_0, VERSION_MAX, VERSION_OF_VALKEY, first_version,
};
use super::read;
use super::write::{Dialect, Head};
use crate::types::{List, Value, ValueRef};

const SLOT_SIZES: u8 = 244;
const LIBRARY: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const FACT: u8 = 250;
const DATABASE_SIZES: u8 = 251;
const EXPIRY_MS: u8 = 252;
const EXPIRY_S: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// The name of the auxiliary field in which holdfast states a number that none of its fencing tokens exceeds.
pub const TOKENS_FACT: &[u8] = b"holdfast-tokens";
/// Length of an RDB file's header, which contains the format version.
pub const HEAD_BYTES: usize = 9;
/// Minimum number of bytes to request in one read.
const READ_BYTES: usize = 256 << 10;
/// A list that takes more bytes than this in the file is read node by node.
const LONG_LIST_BYTES: usize = 4 << 20;
/// Bytes that are written at once.
const WRITE_BYTES: usize = 512 << 10;

/// Whether a file that begins with these bytes is an RDB file.
pub fn has_head(bytes: &[u8]) -> bool {
    bytes.starts_with(b"REDIS") || bytes.starts_with(b"VALKEY")
}

/// Why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum FileFault {
    /// Reading has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file's header does not name a known RDB version.
    #[error("the file begins with {0:?}, so it is not an RDB file of Redis up to 8.8 or Valkey up to 9.1")]
    Head(String),
    /// The file ends too early.
    #[error("the RDB file is cut short: it ends within the entry that begins at byte {0}")]
    Short(u64),
    /// A part is damaged or unknown.
    #[error(
        "the RDB entry at byte {at}, of type {kind}{key}, is damaged or has a type that holdfast does not \
         support"
    )]
    Part {
        /// Where the part begins.
        at: u64,
        /// The part's first byte, which is its type.
        kind: u8,
        /// Text that names the damaged part's key, if the part has one.
        key: String,
    },
    /// The CRC is wrong.
    #[error("the RDB file is damaged: its checksum is wrong")]
    Checksum,
}

/// A key that was read from an RDB file, with its value.
pub struct Key {
    /// Its database.
    pub database: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// When it expires, milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    /// Its value.
    pub value: Value,
    /// The value as RESTORE takes it; empty for a string, and for a list of several MB.
    pub payload: Vec<u8>,
}

/// One item that was read from an RDB file.
pub enum Item {
    /// A key of one of Redis's own types.
    Key(Key),
    /// A key whose type holdfast does not support, such as a module's type. The fields are the type's name
    /// and the key.
    ForeignKey(String, Vec<u8>),
    /// The name of a module that has stored data besides keys.
    ModuleData(String),
    /// The number of indexes that the search module has defined. The definitions themselves are in the
    /// module's private format.
    SearchIndexes(u64),
    /// The text of a library of functions.
    Library(Vec<u8>),
    /// An auxiliary field (name, value), in which the server describes itself.
    Fact(Vec<u8>, Vec<u8>),
}

/// One record of an RDB file, such as a key with its value, or an expiry time.
enum Part {
    Item(Item),
    Database(u64),
    Expiry(u64),
    Ignored,
    End,
}

/// Reads a file from its beginning. It keeps one value in memory.
pub struct FileReader<R> {
    input: R,
    buffer: Vec<u8>,
    /// Bytes of `buffer` that were parsed. `position` is the corresponding offset in the file.
    used: usize,
    position: u64,
    crc: u64,
    version: u16,
    database: u64,
}

impl<R: Read> FileReader<R> {
    /// Creates a reader, and reads the file's header.
    ///
    /// # Errors
    /// When the header does not name a known RDB version.
    pub fn new(mut input: R) -> Result<Self, FileFault> {
        let mut head = Vec::new();
        input.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head)?;
        let text = String::from_utf8_lossy(&head).into_owned();
        let number = |name| text.strip_prefix(name).and_then(|digits: &str| digits.parse::<u16>().ok());
        // Versions before 5 have no CRC.
        let of_redis = number("REDIS").filter(|version| (5..=VERSION_MAX).contains(version));
        let version = of_redis.or(number("VALKEY").filter(|version| *version == VERSION_OF_VALKEY));
        let version = version.ok_or(FileFault::Head(text))?;
        let (crc, position) = (crc64_after(0, &head), HEAD_BYTES as u64);
        Ok(Self { input, buffer: Vec::new(), used: 0, position, crc, version, database: 0 })
    }

    /// The next item; `None` at the end, when the CRC was checked.
    ///
    /// # Errors
    /// When the file cannot be read, or is damaged.
    pub fn next_item(&mut self) -> Result<Option<Item>, FileFault> {
        let mut expires_at_ms = None;
        loop {
            match self.next_part()? {
                Part::Item(Item::Key(key)) => return Ok(Some(Item::Key(Key { expires_at_ms, ..key }))),
                Part::Item(item) => return Ok(Some(item)),
                Part::Database(number) => self.database = number,
                Part::Expiry(at_ms) => expires_at_ms = Some(at_ms),
                Part::Ignored => {}
                Part::End => break,
            }
        }
        loop {
            if let Some(crc) = self.buffer[self.used..].first_chunk().map(|crc| u64::from_le_bytes(*crc)) {
                self.used += size_of::<u64>();
                return if crc == 0 || crc == self.crc { Ok(None) } else { Err(FileFault::Checksum) };
            }
            self.read_more()?;
        }
    }

    /// Returns a reader for the input that follows the end of the RDB file.
    pub fn into_rest(mut self) -> impl Read {
        self.buffer.drain(..self.used);
        io::Cursor::new(self.buffer).chain(self.input)
    }

    /// Parses the next part. Parts have no length prefix, so the buffer is doubled until one fits.
    fn next_part(&mut self) -> Result<Part, FileFault> {
        loop {
            let bytes = &self.buffer[self.used..];
            let mut reader = Reader::from_file(bytes);
            if let Some(part) = self.part(bytes, &mut reader) {
                self.consume(bytes.len() - reader.left());
                return Ok(part);
            }
            if !reader.is_short() {
                let key = Reader::new(&bytes[1..]).string().filter(|_| bytes[0] < 128);
                return Err(damaged(self.position, bytes[0], key.as_deref()));
            }
            if let [kind @ (LIST | LIST_ZIPLISTS | LIST_LISTPACKS), ..] = *bytes
                && bytes.len() >= LONG_LIST_BYTES
            {
                return self.long_list(kind).map(|key| Part::Item(Item::Key(key)));
            }
            self.read_more()?;
        }
    }

    /// Reads a list node by node, because its bytes may not fit into memory.
    fn long_list(&mut self, kind: u8) -> Result<Key, FileFault> {
        let at = self.position;
        let head = |reader: &mut Reader<'_>| {
            reader.byte()?;
            Some((reader.string()?.into_owned(), reader.number()?))
        };
        let (name, nodes) = self.parse(head)?.ok_or_else(|| damaged(at, kind, None))?;
        let mut list = List::default();
        for _ in 0..nodes {
            let read = self.parse(|reader| read::list_node(kind, reader, &mut list))?;
            read.ok_or_else(|| damaged(at, kind, Some(&name)))?;
        }
        if list.is_empty() {
            return Err(damaged(at, kind, Some(&name)));
        }
        Ok(Key {
            database: self.database,
            name,
            expires_at_ms: None,
            value: Value::List(list),
            payload: Vec::new(),
        })
    }

    /// Calls `read` with more and more of the input until that is enough. `None` if the input is invalid.
    fn parse<T>(
        &mut self,
        mut read: impl FnMut(&mut Reader<'_>) -> Option<T>,
    ) -> Result<Option<T>, FileFault> {
        loop {
            let bytes = &self.buffer[self.used..];
            let mut reader = Reader::from_file(bytes);
            match read(&mut reader) {
                None if reader.is_short() => self.read_more()?,
                parsed => {
                    self.consume(bytes.len() - reader.left());
                    return Ok(parsed);
                }
            }
        }
    }

    fn consume(&mut self, length: usize) {
        self.crc = crc64_after(self.crc, &self.buffer[self.used..][..length]);
        self.used += length;
        self.position += length as u64;
    }

    fn read_more(&mut self) -> Result<(), FileFault> {
        self.buffer.drain(..std::mem::take(&mut self.used));
        let wanted = self.buffer.len().max(READ_BYTES);
        self.buffer.shrink_to(4 * wanted);
        match self.input.by_ref().take(wanted as u64).read_to_end(&mut self.buffer)? {
            0 => Err(FileFault::Short(self.position)),
            _ => Ok(()),
        }
    }

    /// Parses one part with `reader`, which is at the start of `bytes`. `None` if it is short or invalid.
    fn part(&self, bytes: &[u8], reader: &mut Reader<'_>) -> Option<Part> {
        let ignore = |reader: &mut Reader<'_>, lengths| {
            (0..lengths).try_for_each(|_| reader.number().map(drop)).map(|()| Part::Ignored)
        };
        let item = match reader.byte()? {
            END => return Some(Part::End),
            DATABASE => return reader.number().map(Part::Database),
            EXPIRY_MS => return Some(Part::Expiry(i64::from_le_bytes(reader.word()?).max(1) as u64)),
            EXPIRY_S => return Some(Part::Expiry(u64::from(u32::from_le_bytes(reader.array()?)) * 1000)),
            FREQUENCY => return reader.byte().map(|_| Part::Ignored),
            IDLE => return ignore(reader, 1),
            DATABASE_SIZES => return ignore(reader, 2),
            SLOT_SIZES => return ignore(reader, 3),
            FACT => Item::Fact(reader.string()?.into_owned(), reader.string()?.into_owned()),
            LIBRARY => Item::Library(reader.string()?.into_owned()),
            MODULE_DATA => match skip_module(reader)? {
                module if module == "ft_index0" => {
                    Item::SearchIndexes(first_number(&bytes[1..]).unwrap_or(0))
                }
                module => Item::ModuleData(module),
            },
            MODULE_VALUE if !is_known_module(Reader::from_file(&bytes[1..])) => {
                let name = reader.string()?.into_owned();
                Item::ForeignKey(skip_module(reader)?, name)
            }
            ARRAY if self.version != VERSION_OF_VALKEY => {
                let name = reader.string()?.into_owned();
                skip_array(reader)?;
                Item::ForeignKey("array".to_owned(), name)
            }
            128.. => return None,
            kind => {
                let name = reader.string()?.into_owned();
                let start = bytes.len() - reader.left();
                let value = read::contents(kind, reader, self.version == VERSION_OF_VALKEY)?;
                let payload = if matches!(value.as_ref(), ValueRef::String(_)) {
                    Vec::new()
                } else {
                    seal([&[kind], &bytes[start..bytes.len() - reader.left()]].concat(), self.version)
                };
                Item::Key(Key { database: self.database, name, expires_at_ms: None, value, payload })
            }
        };
        Some(Part::Item(item))
    }
}

fn damaged(at: u64, kind: u8, key: Option<&[u8]>) -> FileFault {
    let key = key.map_or(String::new(), |key| format!(" (key \"{}\")", key.escape_ascii()));
    FileFault::Part { at, kind, key }
}

/// Whether the key and the module id that come next belong to a JSON document or to an extension type. If the
/// input ends before that is known, this returns `false`, and [`skip_module`] then detects the end too.
fn is_known_module(mut reader: Reader<'_>) -> bool {
    let module = reader.string().and_then(|_key| reader.number());
    module.is_some_and(|module| module == JSON_MODULE || read::extension_type(module).is_some())
}

/// The first number in a module's data. The data follows the module's id and a number that says when the data
/// is to be loaded.
fn first_number(bytes: &[u8]) -> Option<u64> {
    let mut reader = Reader::from_file(bytes);
    let [_id, _, _when, kind, number] = [(); 5].map(|()| reader.number());
    number.filter(|_| kind == Some(2))
}

/// Skips a module's data, and returns the name stored with them.
fn skip_module(reader: &mut Reader<'_>) -> Option<String> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = reader.number()?;
    loop {
        match reader.number()? {
            MODULE_END => break,
            1 | 2 => drop(reader.number()?),
            3 => drop(reader.take(4)?),
            4 => drop(reader.take(8)?),
            MODULE_STRING => drop(reader.string()?),
            _ => return None,
        }
    }
    Some((0..9).map(|index| char::from(LETTERS[(id >> (58 - 6 * index)) as usize & 63])).collect())
}

/// Skips an array of Redis 8.8.
fn skip_array(reader: &mut Reader<'_>) -> Option<()> {
    let count = reader.number()?;
    if reader.number()? == 1 {
        let _next_index = reader.number()?;
    }
    for _ in 0..count {
        let _index = reader.number()?;
        match reader.number()? {
            0 | 3 => drop(reader.string()?),
            1 | 2 => drop(reader.word()?),
            _ => return None,
        }
    }
    Some(())
}

/// The libraries in the payload of Redis's FUNCTION DUMP; `None` when it is not one.
pub fn libraries_of_dump(payload: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (contents, _version_and_crc) = payload.split_last_chunk::<10>()?;
    let (mut reader, mut libraries) = (Reader::new(contents), Vec::new());
    while !reader.is_at_end() {
        (reader.byte()? == LIBRARY).then_some(())?;
        libraries.push(reader.string()?.into_owned());
    }
    Some(libraries)
}

/// Writes the parts of an RDB file. The file's header is produced last, because it names the oldest RDB
/// version that can express all parts.
pub struct PartWriter<W: Write> {
    out: BufWriter<W>,
    form: Dialect,
    version: u16,
    database: Option<u8>,
}

/// A callback that receives the next part of a value. A part is a value of the same type that contains some
/// of the items.
pub type EachPart<'e> = &'e mut dyn FnMut(ValueRef<'_>) -> io::Result<()>;

impl<W: Write> PartWriter<W> {
    /// A writer for the servers that read this dialect.
    pub fn new(out: W, form: Dialect) -> Self {
        Self { out: BufWriter::with_capacity(WRITE_BYTES, out), form, version: VERSION, database: None }
    }

    fn put(&mut self, write: impl FnOnce(&mut Writer<'_>)) -> io::Result<()> {
        let mut done = Ok(());
        write(&mut Writer(&mut |bytes| {
            if done.is_ok() {
                done = self.out.write_all(bytes);
            }
        }));
        done
    }

    /// Adds a key, even if it has expired.
    ///
    /// # Errors
    /// When writing to the output fails. The other methods fail in the same case.
    pub fn key(
        &mut self,
        database: u8,
        name: &[u8],
        value: ValueRef<'_>,
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        self.key_in_parts(database, name, |each| each(value), expires_at_ms)
    }

    /// As [`Self::key`], for a value that is given in parts. Each call of `parts` must iterate over the whole
    /// value. A stream, and a value of an extension type, has only one part.
    pub fn key_in_parts(
        &mut self,
        database: u8,
        name: &[u8],
        parts: impl Fn(EachPart<'_>) -> io::Result<()>,
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        let mut head = Head::new(0, self.form);
        parts(&mut |part| {
            head.add(part);
            Ok(())
        })?;
        let Some(kind) = head.kind else { return Ok(()) };
        self.version = self.version.max(first_version(kind));
        let is_selected = self.database.replace(database) == Some(database);
        self.put(|out| {
            if !is_selected {
                out.raw(&[DATABASE]);
                out.number(database.into());
            }
            if let Some(at_ms) = expires_at_ms {
                out.raw(&[EXPIRY_MS]);
                out.word(at_ms);
            }
            out.raw(&[kind]);
            out.string(name);
            head.write(out);
        })?;
        parts(&mut |part| self.put(|out| head.write_items(part, out)))
    }

    /// Adds a library of functions.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.version = self.version.max(VERSION_7_0);
        self.out.write_all(&[LIBRARY])?;
        self.put(|out| out.string(code))
    }

    /// Adds an auxiliary field. Servers skip the fields that they do not know.
    pub fn fact(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.put(|out| {
            out.raw(&[FACT]);
            out.string(name);
            out.string(value);
        })
    }

    /// Writes the last part of the file. Returns the file's header and the output.
    pub fn finish(mut self) -> io::Result<(Vec<u8>, W)> {
        self.out.write_all(&[END])?;
        let head = match self.version {
            VERSION_OF_VALKEY => format!("VALKEY{VERSION_OF_VALKEY:03}"),
            version => format!("REDIS{version:04}"),
        };
        Ok((head.into_bytes(), self.out.into_inner()?))
    }
}

/// The CRC with which a file ends.
#[derive(Default)]
pub struct Checksum(u64);

impl Checksum {
    /// Takes the file's next bytes into account.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0 = crc64_after(self.0, bytes);
    }

    /// The file's last bytes.
    pub fn bytes(&self) -> [u8; 8] {
        self.0.to_le_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Hash, digest};

    fn items(file: &[u8]) -> Result<Vec<Item>, FileFault> {
        let mut reader = FileReader::new(file)?;
        std::iter::from_fn(|| reader.next_item().transpose()).collect()
    }

    fn file_of(parts: PartWriter<Vec<u8>>) -> Vec<u8> {
        let (head, parts) = parts.finish().unwrap();
        let (file, mut checksum) = ([head, parts].concat(), Checksum::default());
        checksum.add(&file);
        [&file[..], &checksum.bytes()].concat()
    }

    #[test]
    fn a_long_list_is_read_without_holding_its_bytes() {
        let (mut list, mut rng) = (List::default(), fastrand::Rng::with_seed(1));
        let mut element = [0; 9000];
        for _ in 0..2500 {
            rng.fill(&mut element);
            list.push(crate::mutation::ListEnd::Right, &element);
        }
        let mut parts = PartWriter::new(Vec::new(), Dialect::Redis);
        parts.key(0, b"jobs", ValueRef::List(&list), Some(9)).unwrap();
        let file = file_of(parts);
        let mut reader = FileReader::new(&file[..]).unwrap();
        let Ok(Some(Item::Key(key))) = reader.next_item() else { panic!("the list is missing") };
        assert_eq!(digest::of_value(key.value.as_ref()), digest::of_value(ValueRef::List(&list)));
        assert!(key.expires_at_ms == Some(9) && reader.buffer.capacity() < LONG_LIST_BYTES);
        assert!(reader.next_item().unwrap().is_none());
        assert!(matches!(items(&file[..file.len() - 100_000]), Err(FileFault::Short(_))));
    }

    #[test]
    fn a_hash_in_parts_is_written_like_the_whole_hash() {
        let (mut whole, mut parts) = (Hash::default(), Vec::new());
        for (field, at_ms) in [(b"a", Some(9)), (b"b", Some(5)), (b"c", None)] {
            let mut part = Hash::default();
            for hash in [&mut whole, &mut part] {
                hash.set(field, b"v");
                hash.set_expiry(field, at_ms);
            }
            parts.push(part);
        }
        let mut file = PartWriter::new(Vec::new(), Dialect::Redis);
        file.key_in_parts(0, b"k", |each| parts.iter().map(ValueRef::Hash).try_for_each(each), None).unwrap();
        let Some(Item::Key(key)) = items(&file_of(file)).unwrap().pop() else { panic!("another item") };
        assert_eq!(digest::of_value(key.value.as_ref()), digest::of_value(ValueRef::Hash(&whole)));
    }

    #[test]
    fn files_are_read_as_they_were_written_and_have_the_oldest_version_that_will_do() {
        let mut hash = Hash::default();
        hash.set(b"f", &vec![7; 3 * READ_BYTES]);
        hash.set_expiry(b"f", Some(5));
        let hash = ValueRef::Hash(&hash);
        for (form, head) in
            [(Dialect::Redis, "REDIS0012"), (Dialect::Valkey, "VALKEY080"), (Dialect::Oldest, "REDIS0010")]
        {
            let mut parts = PartWriter::new(Vec::new(), form);
            parts.library(b"code").unwrap();
            parts.key(3, b"k", hash, Some(9)).unwrap();
            let file = file_of(parts);
            assert!(file.starts_with(head.as_bytes()));
            let Ok([Item::Library(code), Item::Key(key)]) = <[Item; 2]>::try_from(items(&file).unwrap())
            else {
                panic!("other items");
            };
            assert_eq!(
                (&code[..], key.database, &key.name[..], key.expires_at_ms),
                (&b"code"[..], 3, &b"k"[..], Some(9))
            );
            let restored = digest::of_value(super::super::read(&key.payload).unwrap().as_ref());
            assert_eq!(restored == digest::of_value(hash), form != Dialect::Oldest);
        }
    }

    #[test]
    fn a_file_that_is_cut_short_or_has_a_wrong_bit_is_refused() {
        let mut parts = PartWriter::new(Vec::new(), Dialect::Redis);
        parts.key(0, b"key", Value::string(b"value").as_ref(), Some(9)).unwrap();
        let file = file_of(parts);
        assert!(file.starts_with(b"REDIS0009") && items(&file).is_ok());
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(items(&file[..at]).is_err() && items(&damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_key_of_a_module_is_named_and_passed_over() {
        // As RedisJSON writes `{}`, but with another last letter in the name.
        let value = b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x30\x03\x05\x02{}\x00";
        let file = [b"REDIS0011", &value[..], &[END], &[0; 8]].concat();
        assert!(
            matches!(&items(&file).unwrap()[..], [Item::ForeignKey(kind, key)] if kind == "ReJSON-RM" && key == b"j")
        );
    }
}
