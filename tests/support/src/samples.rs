//! Golden samples: bytes that earlier versions of holdfast wrote. The tests of the formats compare them with
//! what the code of today reads and writes. `tests/formats/README.md` says where the samples come from,
//! and what to do when a format changes.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::path::PathBuf;

use rmpv::Value;
use serde::Serialize;

/// With this variable in the environment, [`check`] adds samples that are missing. Its value names the
/// version that writes them.
const ADD: &str = "HOLDFAST_ADD_SAMPLES";

/// Bytes per line of a sample.
const LINE_BYTES: usize = 64;
/// A run of at least this many equal bytes is written as one byte and a count.
const EQUAL_BYTES: usize = 16;

/// A sample's name and its bytes.
pub type Sample = (String, Vec<u8>);

/// What today's code writes for each of these values. A sample has the name of its value's variant. If there
/// are several of a variant, the further ones have a number.
pub fn of_each<T: Debug>(values: &[T], mut encode: impl FnMut(&T) -> Vec<u8>) -> Vec<Sample> {
    let mut counts = BTreeMap::new();
    let sample = |value: &T| {
        let text = format!("{value:?}");
        let name = text.split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or_default();
        let count = counts.entry(name.to_owned()).and_modify(|count| *count += 1).or_insert(1);
        let name = if *count == 1 { name.to_owned() } else { format!("{name} {count}") };
        (name, encode(value))
    };
    values.iter().map(sample).collect()
}

/// The samples in this text file of the folder `tests/formats`, by their names.
///
/// # Panics
/// When the file cannot be read.
pub fn read(file: &str) -> BTreeMap<String, Vec<u8>> {
    let path = path_of(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    parse(&text).unwrap_or_else(|line| panic!("{}: this is no line of a sample: {line}", path.display()))
}

/// Checks that today's code writes all samples in this text file as they are there. `today` is what it
/// writes.
///
/// # Panics
/// When it writes other bytes, or when a sample is missing, or is not among those of `today`. The message
/// says what to do.
pub fn check(file: &str, today: &[Sample]) {
    let (path, place) = (path_of(file), format!("tests/formats/{file}.txt"));
    let mut known = if path.exists() { read(file) } else { BTreeMap::new() };
    let mut missing = String::new();
    for (name, bytes) in today {
        match known.remove(name) {
            None => write!(missing, "{name}\n{}", lines(bytes)).expect("text can be appended"),
            Some(sample) if sample == *bytes => {}
            Some(sample) => {
                let same = sample.iter().zip(bytes).take_while(|(old, new)| old == new).count();
                panic!(
                    "\n\n{place}: the bytes of `{name}` have changed, from byte {same} on. Today's code writes:\n{}\
                     Nodes and directories of earlier versions have the bytes of the sample. Either undo the change, or make it a \
                     new version of the format, as tests/formats/README.md describes.\n",
                    lines(bytes)
                );
            }
        }
    }
    let unused: Vec<_> = known.into_keys().collect();
    assert!(
        unused.is_empty(),
        "\n\n{place}: no test reads the samples {unused:?}. Earlier versions wrote them, so today's code must still read them: test \
         it, as tests/formats/README.md describes.\n"
    );
    match std::env::var(ADD) {
        _ if missing.is_empty() => {}
        Ok(version) => {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let written = std::fs::write(&path, format!("{text}# Written by {version}:\n{missing}"));
            written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
        Err(_) => panic!(
            "\n\n{place} lacks these samples:\n{missing}If their bytes are as they will stay, add them: run this test with {ADD}=VERSION \
             in the environment, where VERSION is the first version that writes them.\n"
        ),
    }
}

/// Checks that `decode` gives `message` again when a later version has appended a field to each of its
/// structs.
///
/// # Panics
/// When it does not.
#[track_caller]
pub fn check_growth<T: Serialize, E: Debug>(message: &T, decode: impl FnOnce(&'static [u8]) -> Result<T, E>) {
    let bytes = rmp_serde::to_vec(message).expect("it can be encoded");
    let grown = grown(&bytes, &rmp_serde::to_vec_named(message).expect("it can be encoded"));
    let read = decode(grown.leak()).expect("further fields are skipped");
    assert_eq!(rmp_serde::to_vec(&read).expect("it can be encoded"), bytes);
}

/// What today's code writes for `message`, after [`check_growth`].
#[track_caller]
pub fn of_growing<T: Serialize, E: Debug>(
    name: &str,
    message: &T,
    decode: impl FnOnce(&'static [u8]) -> Result<T, E>,
) -> Sample {
    check_growth(message, decode);
    (name.to_owned(), rmp_serde::to_vec(message).expect("it can be encoded"))
}

/// Structs and lists are both arrays in `bytes`. In `with_names`, the same message, structs are maps.
fn grown(bytes: &[u8], with_names: &[u8]) -> Vec<u8> {
    fn grow(value: &mut Value, with_names: &Value) {
        match (value, with_names) {
            (Value::Array(fields), Value::Map(named)) => {
                fields.iter_mut().zip(named).for_each(|(field, named)| grow(field, &named.1));
                fields.push(Value::Array(vec!["new".into()]));
            }
            (Value::Array(items), Value::Array(named)) => {
                items.iter_mut().zip(named).for_each(|(it, named)| grow(it, named))
            }
            (Value::Map(entries), Value::Map(named)) => {
                entries.iter_mut().zip(named).for_each(|(it, named)| grow(&mut it.1, &named.1))
            }
            _ => {}
        }
    }
    let [mut value, with_names] =
        [bytes, with_names].map(|mut it| rmpv::decode::read_value(&mut it).expect("it is MessagePack"));
    let mut grown = Vec::new();
    grow(&mut value, &with_names);
    rmpv::encode::write_value(&mut grown, &value).expect("memory can be written");
    grown
}

fn path_of(file: &str) -> PathBuf {
    let mut folders =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|root| root.join("tests/formats"));
    folders
        .find(|folder| folder.is_dir())
        .expect("the package is in the repository")
        .join(format!("{file}.txt"))
}

/// The bytes as indented lines of hexadecimal digits. `00x40` stands for 40 zeros.
fn lines(bytes: &[u8]) -> String {
    let (mut text, mut plain) = (String::new(), Vec::new());
    let mut write_plain = |plain: &mut Vec<u8>, more: &str| {
        for line in plain.chunks(LINE_BYTES) {
            let digits: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(text, "  {digits}").expect("text can be appended");
        }
        plain.clear();
        text.push_str(more);
    };
    for run in bytes.chunk_by(|byte, next| byte == next) {
        if run.len() >= EQUAL_BYTES {
            write_plain(&mut plain, &format!("  {:02x}x{}\n", run[0], run.len()));
        } else {
            plain.extend_from_slice(run);
        }
    }
    write_plain(&mut plain, "");
    text
}

/// Reads the samples of a file. The error is a line that cannot be read.
fn parse(text: &str) -> Result<BTreeMap<String, Vec<u8>>, &str> {
    let (mut samples, mut name) = (BTreeMap::<_, Vec<u8>>::new(), "");
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        match line.strip_prefix("  ") {
            None => {
                name = line;
                if samples.insert(name.to_owned(), Vec::new()).is_some() {
                    return Err(line);
                }
            }
            Some(bytes) => {
                let sample = samples.get_mut(name).ok_or(line)?;
                sample.extend(bytes_of(bytes).ok_or(line)?);
            }
        }
    }
    Ok(samples)
}

fn bytes_of(line: &str) -> Option<Vec<u8>> {
    if let Some((byte, count)) = line.split_once('x') {
        return Some(vec![u8::from_str_radix(byte, 16).ok()?; count.parse().ok()?]);
    }
    let pairs = line.as_bytes().chunks(2);
    pairs.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}
