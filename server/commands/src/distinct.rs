//! Removes duplicates from a command's list of keys. A client needs only a few bytes to repeat a key, but the
//! server can need milliseconds to read the key again. So each key is read only once, unless that would
//! change the result.

use foldhash::{HashSet, HashSetExt};

/// Lists of at most this many keys are not deduplicated, because that would take longer than most such
/// commands do.
const FEW: usize = 4;

/// The keys in their original order, without duplicates. Up to `FEW` keys are returned unchanged.
pub fn distinct<'a>(keys: &[&'a [u8]]) -> Vec<&'a [u8]> {
    if keys.len() <= FEW {
        return keys.to_vec();
    }
    let mut seen = HashSet::with_capacity(keys.len());
    keys.iter().copied().filter(|key| seen.insert(*key)).collect()
}

/// The first key, followed by the other keys without duplicates. A repetition of the first key is kept,
/// because it matters: a set minus itself is empty.
pub fn first_and_distinct<'a>(keys: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let (first, others) = keys.split_at(keys.len().min(1));
    [first, &distinct(others)].concat()
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Protocol;

    use super::*;
    use crate::testing::CommandTester;

    #[test]
    fn keys_keep_their_order() {
        let keys: [&[u8]; 6] = [b"b", b"a", b"b", b"c", b"a", b"c"];
        assert_eq!(distinct(&keys), [b"b", b"a", b"c"]);
        assert_eq!(first_and_distinct(&keys), [b"b", b"a", b"b", b"c"]);
        assert!(first_and_distinct(&[]).is_empty());
    }

    #[test]
    fn a_key_that_is_named_a_hundred_times_is_read_a_few_times() {
        let mut tester = CommandTester::new(Protocol::Resp2);
        for command in ["SADD s a b c", "ZADD z 1 a 2 b", "PFADD p a b c", "SET t text"] {
            tester.run(command);
        }
        for command in [
            "SINTER s*",
            "SUNION s*",
            "SDIFF s*",
            "SINTERCARD # s*",
            "SINTERSTORE new s*",
            "SUNIONSTORE new s*",
            "SDIFFSTORE new s*",
            "ZDIFF # z*",
            "ZDIFFSTORE new # z*",
            "ZINTERCARD # z*",
            "PFCOUNT p*",
            "PFMERGE p p*",
            "BITOP AND new t*",
            "BITOP OR new t*",
            "BITOP XOR new t*",
        ] {
            let (start, key) = command.trim_end_matches('*').rsplit_once(' ').unwrap();
            let mut run = |count: usize| {
                let start = start.replace('#', &count.to_string());
                let reply = tester.run(&format!("{start}{}", format!(" {key}").repeat(count)));
                // The destination is looked up, too.
                assert!(tester.lookups.found <= FEW as u64 + 1, "{command}: {:?}", tester.lookups);
                (reply, tester.run("DUMP new"))
            };
            assert_eq!(run(100), run(2), "{command}");
        }
    }
}
