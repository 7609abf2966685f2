//! The rows of the command table, and the lookup of a row by command name. `build.rs` generates the rows from
//! the files in `rows/`.

use super::spec::{
    ArgumentSpec, Begin, Category, CommandSpec, Documentation, Find, Flag, KeyFlag, KeySpec, categories,
    flags,
};
use crate::resp::Arguments;

// Defines the enum `CommandId`, the list of its variants `IDS`, and their rows `COMMANDS`.
include!(concat!(env!("OUT_DIR"), "/commands.rs"));

impl CommandId {
    /// Number of commands.
    pub const COUNT: usize = COMMANDS.len();

    /// All commands, sorted by name. Each one's position is its number.
    pub fn all() -> impl ExactSizeIterator<Item = Self> {
        IDS.iter().copied()
    }

    /// Finds a command by its name in upper or lower case.
    pub fn lookup(name: &[u8]) -> Option<Self> {
        let index = usize::from(LOOKUP.buckets[bucket(name, LOOKUP.seed)]).checked_sub(1)?;
        COMMANDS[index].name.as_bytes().eq_ignore_ascii_case(name).then(|| IDS[index])
    }

    /// The command's row.
    pub fn spec(self) -> &'static CommandSpec {
        &COMMANDS[self as usize]
    }

    /// The row of the subcommand that `arguments` name, if there is one; otherwise the command's own row.
    pub fn spec_for(self, arguments: Arguments<'_>) -> &'static CommandSpec {
        let spec = self.spec();
        match arguments.get(1) {
            Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name).unwrap_or(spec),
            _ => spec,
        }
    }
}

/// The number of buckets. It is large enough that a seed without collisions is found quickly. With 4096
/// buckets, 260 names would need thousands of attempts.
const BUCKETS: usize = 16_384;

/// A perfect hash table from name to row. At compile time, seeds are tried until no two names collide.
struct Lookup {
    seed: u32,
    /// Index of a row + 1, or 0 for an empty bucket.
    buckets: [u16; BUCKETS],
}

static LOOKUP: Lookup = {
    let mut seed = 0;
    loop {
        if let Some(buckets) = fill_buckets(seed) {
            break Lookup { seed, buckets };
        }
        seed += 1;
    }
};

const fn fill_buckets(seed: u32) -> Option<[u16; BUCKETS]> {
    let mut buckets = [0; BUCKETS];
    let mut index = 0;
    while index < COMMANDS.len() {
        let bucket = bucket(COMMANDS[index].name.as_bytes(), seed);
        if buckets[bucket] != 0 {
            return None;
        }
        index += 1;
        buckets[bucket] = index as u16;
    }
    Some(buckets)
}

/// FNV-1a over the name in lower case.
const fn bucket(name: &[u8], seed: u32) -> usize {
    let mut hash = seed.wrapping_mul(0x9e37_79b9) ^ 0x811c_9dc5;
    let mut index = 0;
    while index < name.len() {
        hash = (hash ^ (name[index] | 0x20) as u32).wrapping_mul(0x0100_0193);
        index += 1;
    }
    (hash ^ (hash >> 15)) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        for (number, id) in CommandId::all().enumerate() {
            let name = id.spec().name;
            assert_eq!(id as usize, number);
            assert_eq!(CommandId::lookup(name.as_bytes()), Some(id));
            assert_eq!(CommandId::lookup(name.to_uppercase().as_bytes()), Some(id));
            assert_eq!(CommandId::lookup(&name.as_bytes()[1..]).filter(|&other| other == id), None);
        }
        assert_eq!(CommandId::lookup(b""), None);
        assert_eq!(CommandId::lookup(b"get\0"), None);
        assert_eq!(CommandId::lookup(b"ge\x54 "), None);
    }

    #[test]
    fn names_are_sorted_so_that_the_table_reads_well() {
        let names: Vec<&str> = CommandId::all().map(|id| id.spec().name).collect();
        assert!(names.is_sorted());
    }

    #[test]
    fn arity_counts_the_name_and_is_a_minimum_when_negative() {
        let get = CommandId::Get.spec();
        assert!(get.accepts_arity(2) && !get.accepts_arity(1) && !get.accepts_arity(3));
        let set = CommandId::Set.spec();
        assert!(set.accepts_arity(3) && set.accepts_arity(9) && !set.accepts_arity(2));
    }
}
