//! FORMAT: libraries of functions, as a slot stores each of them, and as FUNCTION DUMP returns all of them.
//!
//! ```text
//! stored     version u8 = 1 | MessagePack [functions, text]      a value of the system's database; its key is the library's name
//!            functions = [name, description or nil, flags]…      so no node must run the text to know them
//!            flags     = [no-writes, allow-oom, allow-stale, no-cluster, allow-cross-slot-keys]
//!
//! dump       (length u32 | text)… | version u8 = 1 | crc32 u32 of everything before it      numbers are little-endian
//! ```

use holdfast_storage::message_pack;
use serde::{Deserialize, Serialize};

/// Version of a stored library. A library of another version is not read.
const STORED_VERSION: u8 = 1;
/// Version of a dump. A dump of another version is refused.
const DUMP_VERSION: u8 = 1;

/// Flags of a script (`#!lua flags=…`) or of a registered function.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScriptFlags {
    /// The script does not write.
    pub no_writes: bool,
    /// The script may run when `maxmemory` is used up.
    pub allow_oom: bool,
    /// The script may run on a replica that has lost its master.
    pub allow_stale: bool,
    /// The script cannot run in a cluster.
    pub no_cluster: bool,
    /// The script's keys may be in several slots.
    pub allow_cross_slot_keys: bool,
}

/// A function, as FUNCTION LIST shows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FunctionInfo {
    /// Its name.
    pub name: String,
    /// The description that its library gives, if any.
    pub description: Option<String>,
    /// Its flags.
    pub flags: ScriptFlags,
}

/// Encodes a library, given its functions and its source code, in the form in which it is stored.
pub fn encode(functions: &[FunctionInfo], code: &[u8]) -> Vec<u8> {
    let mut bytes = vec![STORED_VERSION];
    let contents = (functions, serde_bytes::Bytes::new(code));
    rmp_serde::encode::write(&mut bytes, &contents).expect("writing to memory cannot fail");
    bytes
}

/// Decodes a stored library into its functions and its source code. Returns `None` if this version of
/// holdfast does not support the format.
pub fn decode(bytes: &[u8]) -> Option<(Vec<FunctionInfo>, Vec<u8>)> {
    let (&STORED_VERSION, contents) = bytes.split_first()? else { return None };
    let (functions, code): (_, serde_bytes::ByteBuf) = message_pack::decode(contents).ok()?;
    Some((functions, code.into_vec()))
}

/// Builds the payload of FUNCTION DUMP from the source code of each library.
pub fn encode_dump<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for code in codes {
        bytes.extend_from_slice(&(code.len() as u32).to_le_bytes());
        bytes.extend_from_slice(code);
    }
    bytes.push(DUMP_VERSION);
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the source code of each library in a payload of FUNCTION DUMP. Returns `None` if the payload is
/// damaged, or has a different format version.
pub fn decode_dump(payload: &[u8]) -> Option<Vec<&[u8]>> {
    let (contents, crc) = payload.split_last_chunk::<4>()?;
    let (version, mut left) = contents.split_last()?;
    if crc32fast::hash(contents) != u32::from_le_bytes(*crc) || *version != DUMP_VERSION {
        return None;
    }
    let mut codes = Vec::new();
    while let Some((length, rest)) = left.split_first_chunk::<4>() {
        let (code, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        codes.push(code);
        left = rest;
    }
    left.is_empty().then_some(codes)
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;

    #[test]
    fn stored_and_dumped_libraries_have_the_bytes_of_the_samples() {
        let flags = ScriptFlags { no_writes: true, allow_cross_slot_keys: true, ..ScriptFlags::default() };
        let functions = [
            FunctionInfo { name: "f".into(), description: Some("what it does".into()), flags },
            FunctionInfo { name: "g".into(), description: None, flags: ScriptFlags::default() },
        ];
        let codes: [&[u8]; 2] = [
            b"#!lua name=x\n\
            redis.register_function{function_name='f', callback=function() return 1 end, description='what it does',\n    \
            flags={'no-writes', 'allow-cross-slot-keys'}}\n\
            redis.register_function('g', function() return 2 end)\n",
            b"#!lua name=y\nredis.register_function('h', function() return 3 end)\n",
        ];
        let (stored, dump) = (encode(&functions, codes[0]), encode_dump(codes));
        assert_eq!(decode(&stored), Some((functions.to_vec(), codes[0].to_vec())));
        assert_eq!(decode_dump(&dump), Some(codes.to_vec()));
        samples::check_growth(&(functions.to_vec(), serde_bytes::ByteBuf::from(codes[0])), |grown| {
            let (functions, code) = decode(&[&[STORED_VERSION], grown].concat()).ok_or("it is not read")?;
            Ok::<_, &str>((functions, code.into()))
        });
        samples::check("function-libraries", &[("stored".to_owned(), stored), ("dump".to_owned(), dump)]);
    }

    #[test]
    fn other_versions_and_damaged_dumps_are_refused() {
        let mut stored = encode(&[], b"code");
        stored[0] += 1;
        assert_eq!(decode(&stored), None);
        let dump = encode_dump([&b"code"[..]]);
        for byte in 0..dump.len() {
            let mut damaged = dump.clone();
            damaged[byte] ^= 1;
            assert_eq!(decode_dump(&damaged), None, "byte {byte}");
        }
    }
}
