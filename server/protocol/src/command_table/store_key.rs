//! Finds the key that SORT and GEORADIUS store into. The key follows the word STORE (or STOREDIST), which may
//! appear anywhere among the options. If the option is repeated, the last one wins.

use super::arguments::is;
use crate::resp::Arguments;

/// For a command with a STORE option: the index of its first option, and the name and argument count of each
/// other option that takes arguments. `None` for a command whose keys the table finds.
fn options(name: &str) -> Option<(usize, &'static [(&'static str, usize)])> {
    match name {
        "sort" => Some((2, &[("BY", 1), ("GET", 1), ("LIMIT", 2)])),
        "georadius" => Some((6, &[("COUNT", 1)])),
        "georadiusbymember" => Some((5, &[("COUNT", 1)])),
        _ => None,
    }
}

/// Whether the command `name` has a STORE option.
pub fn has_store_option(name: &str) -> bool {
    options(name).is_some()
}

/// Index of the destination key among the arguments, if there is one. Options are skipped as the commands
/// themselves skip them, so that the slot of the key that the command will write is locked.
pub fn find(name: &str, arguments: Arguments<'_>) -> Option<usize> {
    let (mut index, options) = options(name)?;
    let mut found = None;
    while let Some(word) = arguments.get(index) {
        let skipped = options.iter().find(|(option, _)| is(word, option)).map_or(0, |(_, count)| *count);
        let stores = is(word, "STORE") || is(word, "STOREDIST") && name != "sort";
        if stores && index + 1 < arguments.len() {
            found = Some(index + 1);
        }
        index += 1 + skipped + usize::from(stores);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_follows_the_last_store_option() {
        for (text, found) in [
            ("sort a", None),
            ("sort a STORE", None),
            ("sort a store b", Some(3)),
            ("sort a BY store GET store STORE b", Some(7)),
            ("sort a LIMIT store store DESC STORE store STORE c", Some(9)),
            ("sort a storedist b", None),
            ("georadius k 1 2 3 km", None),
            ("georadius k 1 2 3 km STORE STOREDIST STORE b", Some(9)),
            ("georadius k 1 2 3 km COUNT STORE STOREDIST b", Some(9)),
            ("georadiusbymember k m 3 km STORE b", Some(6)),
            ("georadius_ro k 1 2 3 km STORE b", None),
        ] {
            let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            let name = text.split(' ').next().unwrap();
            assert_eq!(find(name, &words), found, "{text}");
        }
    }
}
