//! Keeps large results within the memory that a node may use above `maxmemory` (the memory margin). A command
//! that stores its result first collects the result in a compact form, because the command is still reading
//! its sources and may still be rejected. Each piece of the result is freed as soon as it is stored.

use std::ops::Range;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::{Bin, DeleteReason, ListEnd, Mutation};
use holdfast_storage::platform::heap;
use holdfast_storage::platform::memory::available_memory_bytes;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::key_hash::hash_of;
use holdfast_storage::types::{List, cold};

/// A large result is stored in pieces of this many bytes, with one mutation for each piece.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// The memory limit is checked against the size of the process each time a result has grown by this much.
const STEP_BYTES: usize = 8 << 20;

/// Checks that the command may allocate this many bytes.
///
/// # Errors
/// OOM when these bytes would take the node above its memory margin.
pub fn check_memory(data: &LockedSlots<'_>, bytes: usize) -> CommandResult {
    if data.has_memory_for(bytes) && data.may_grow_by(bytes) { Ok(()) } else { Err(CommandError::Oom) }
}

/// Checks that the command may bring this many bytes from cold files into memory, for example for its reply.
///
/// # Errors
/// OOM when these bytes would take the node above its memory margin, or the machine does not have them.
/// This error rolls back a transaction or script, whose next command may delete what was not read.
#[inline]
pub fn check_cold_read(data: &LockedSlots<'_>, bytes: usize) -> CommandResult {
    // A buffer that grows is briefly in memory twice.
    let fits = |bytes| check_memory(data, bytes).is_ok() && bytes as u64 <= available_memory_bytes();
    if bytes <= STEP_BYTES || fits(2 * bytes) {
        return Ok(());
    }
    let text = format!(
        "OOM the command would need {bytes} bytes for data from disk, which do not fit into memory: read the value in smaller parts"
    );
    Err(CommandError::OwnLimit(text.into()))
}

/// Checks that this many bytes from cold files may be added to `reply`. Earlier output counts too, because a
/// transaction keeps the replies of all its commands in memory until it ends.
///
/// # Errors
/// As [`check_cold_read`].
#[inline]
pub fn check_cold_reply(data: &LockedSlots<'_>, reply: &ReplyWriter<'_>, bytes: usize) -> CommandResult {
    if bytes == 0 { Ok(()) } else { check_cold_read(data, reply.position() + bytes) }
}

/// Checks a result that has just grown from `before` to `after` bytes by values that may have been cold. It
/// is for commands that cannot know in advance which values they will read.
///
/// # Errors
/// As [`check_cold_read`].
#[inline]
pub fn check_cold_growth(data: &LockedSlots<'_>, before: usize, after: usize) -> CommandResult {
    let is_due = before / STEP_BYTES != after / STEP_BYTES && cold::store().data_bytes() > 0;
    if is_due { check_cold_read(data, after) } else { Ok(()) }
}

/// As [`check_cold_reply`], for the elements of `list` with these indexes.
#[inline]
pub(crate) fn check_cold_elements(
    data: &LockedSlots<'_>,
    reply: &ReplyWriter<'_>,
    list: &List,
    range: Range<usize>,
) -> CommandResult {
    /// An element takes about this many bytes more in a reply than in a list.
    const FRAMING_BYTES: usize = 6;
    match list.cold_bytes_in(range.clone()) {
        0 => Ok(()),
        bytes => check_cold_reply(data, reply, bytes + range.len() * FRAMING_BYTES),
    }
}

/// Checks that a string of `length` bytes may grow to `end`.
///
/// # Errors
/// As [`check_memory`].
pub(crate) fn check_growth(data: &LockedSlots<'_>, length: usize, end: u64) -> CommandResult {
    check_memory(data, (end as usize).saturating_sub(length))
}

/// Yields pieces that the caller frees, and returns their memory to the operating system. The allocator would
/// do that only after a delay, and would not reuse the memory for blocks of other sizes in the meantime.
pub(crate) fn releasing<T>(pieces: Vec<T>) -> impl Iterator<Item = T> {
    const PIECES_PER_PURGE: usize = 32;
    pieces.into_iter().zip(1..).map(|(piece, number)| {
        if usize::is_multiple_of(number, PIECES_PER_PURGE) {
            heap::purge();
        }
        piece
    })
}

/// A subset of the members, selected by their hashes. Hash tables of all members can take more memory than
/// the sets themselves, so when memory is short, sets are combined one such share at a time.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    number: u64,
    /// The total number of shares into which the members are divided. It is a power of two.
    count: u64,
}

impl Share {
    /// Divides the work of combining this many members into as many shares as the free memory requires.
    pub fn all(data: &LockedSlots<'_>, members: usize) -> impl Iterator<Item = Self> + use<> {
        /// A member takes up to 128 bytes in a growing hash table. The factor of 4 leaves most of the free
        /// memory for the result.
        const MEMBER_BYTES: usize = 4 * 128;
        let fits = |count: &u64| check_memory(data, members / *count as usize * MEMBER_BYTES).is_ok();
        Self::each_of([1, 2, 4, 8, 16].into_iter().find(fits).unwrap_or(32))
    }

    /// Divides the members into `count` shares, and iterates over these shares.
    pub fn each_of(count: u64) -> impl Iterator<Item = Self> {
        (0..count).map(move |number| Self { number, count })
    }

    /// Whether the member belongs to this share.
    pub fn has(self, member: &[u8]) -> bool {
        // The hash tables of sets hardly use these bits of the hash, so the members of one share still spread
        // evenly over a table.
        self.count == 1 || hash_of(member) >> 48 & (self.count - 1) == self.number
    }
}

/// The type of a result.
#[derive(Clone, Copy)]
pub(crate) enum Collection {
    List,
    Set,
    SortedSet,
}

/// The elements of a result, in order.
pub(crate) struct Gathered {
    collection: Collection,
    /// The encoded elements. Each element is a length as `u32`, followed by that many bytes. The bytes of a
    /// sorted set's element begin with the score.
    pieces: Vec<Vec<u8>>,
    count: usize,
    bytes: usize,
    /// The number of bytes that the allocator will add by rounding up the members' allocations.
    rounding_bytes: usize,
    /// The result may grow without another memory check until `bytes` reaches this value.
    granted_bytes: usize,
}

fn elements_of(mut piece: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = piece.split_first_chunk()?;
        let element;
        (element, piece) = rest.split_at(u32::from_le_bytes(*length) as usize);
        Some(element)
    })
}

impl Gathered {
    /// An empty result.
    pub fn new(collection: Collection) -> Self {
        Self {
            collection,
            pieces: Vec::new(),
            count: 0,
            bytes: 0,
            rounding_bytes: 0,
            granted_bytes: STEP_BYTES,
        }
    }

    /// Gathers a list or a set.
    ///
    /// # Errors
    /// The same errors as [`check_memory`]. This also applies to the other methods.
    pub fn of(
        data: &LockedSlots<'_>,
        collection: Collection,
        mut elements: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> CommandResult<Self> {
        let mut all = Self::new(collection);
        elements.try_for_each(|element| all.push(data, &[element.as_ref()]))?;
        Ok(all)
    }

    /// Adds the element that consists of these parts.
    pub fn push(&mut self, data: &LockedSlots<'_>, parts: &[&[u8]]) -> CommandResult {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let bytes = size_of::<u32>() + length;
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
        if self.pieces.len() > 1 && !matches!(self.collection, Collection::List) {
            self.rounding_bytes += heap::block_bytes(bytes) - bytes;
        }
        if self.pieces.last().is_none_or(|last| last.len() + bytes > PIECE_BYTES) {
            self.check_memory(data, bytes)?;
            // Reserve a full piece only if it is likely to be filled. Most results are small, and long
            // elements would leave much of a piece empty.
            let is_filled = !self.pieces.is_empty() && bytes < PIECE_BYTES / 16;
            self.pieces.push(Vec::with_capacity(if is_filled { PIECE_BYTES } else { bytes }));
        }
        let piece = self.pieces.last_mut().expect("there is one now");
        piece.extend_from_slice(&(length as u32).to_le_bytes());
        parts.iter().for_each(|part| piece.extend_from_slice(part));
        Ok(())
    }

    /// Checks that there is enough memory for the result, including the `new_bytes` of its last element,
    /// which are not allocated yet.
    fn check_memory(&mut self, data: &LockedSlots<'_>, new_bytes: usize) -> CommandResult {
        let mut fits = data.has_memory_for(self.stored_bytes());
        if fits && self.bytes > self.granted_bytes {
            self.granted_bytes = self.bytes + STEP_BYTES;
            // Count only the additional memory. The buffers of the collected elements are already allocated,
            // and are freed while the stored collection grows.
            let as_collection = self.stored_bytes() - self.bytes + self.rounding_bytes;
            fits = data.may_grow_by(new_bytes + STEP_BYTES + as_collection);
        }
        if fits { Ok(()) } else { Err(CommandError::Oom) }
    }

    /// Estimates the memory that the result will take as a stored collection, including the overhead of each
    /// element.
    fn stored_bytes(&self) -> usize {
        let overhead = match self.collection {
            Collection::List => 0,
            Collection::Set => 16,
            Collection::SortedSet => 28,
        };
        self.bytes + self.count * overhead
    }

    /// Number of elements.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The elements of a list or a set.
    pub fn elements(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces.iter().flat_map(|piece| elements_of(piece))
    }

    /// Calls `each` with the elements, and frees them meanwhile.
    pub fn consume(self, mut each: impl FnMut(&[u8]) -> CommandResult) -> CommandResult {
        releasing(self.pieces).try_for_each(|piece| elements_of(&piece).try_for_each(&mut each))
    }

    /// Replaces whatever `key` holds by the result, and returns its number of elements. An empty result
    /// deletes the key.
    pub fn store(self, data: &mut LockedSlots<'_>, key: &[u8]) -> Result<usize, Refusal> {
        data.has_room_for(self.bytes + 2 * self.count + (self.pieces.len() + 1) * (key.len() + 16))?;
        let mut frequency = None;
        if data.touch(key).is_some() {
            frequency = data.keyspace(key).frequency(key, data.now_ms());
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        }
        for piece in releasing(self.pieces) {
            let key = key.into();
            let elements = elements_of(&piece);
            data.mutate(&match self.collection {
                Collection::List => {
                    Mutation::ListPush { key, end: ListEnd::Right, values: elements.map(Bin::from).collect() }
                }
                Collection::Set => Mutation::SetAdd { key, members: elements.map(Bin::from).collect() },
                Collection::SortedSet => {
                    let entries = elements.filter_map(<[u8]>::split_first_chunk);
                    let entries = entries.map(|(score, member)| (f64::from_le_bytes(*score), member.into()));
                    Mutation::SortedSetAdd { key, entries: entries.collect() }
                }
            })?;
        }
        // As in Redis, a result that is often read and sometimes refreshed stays a frequently used key.
        if let Some(frequency) = frequency {
            data.keyspace(key).set_frequency(key, frequency);
        }
        data.make_pops_final(key)?;
        Ok(self.count)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Protocol;

    use crate::testing::CommandTester;

    /// The sorted set `z`, the set `s` and the list `l` take several pieces each.
    fn filled() -> CommandTester {
        let mut tester = CommandTester::new(Protocol::Resp2);
        let all = |each: fn(u32) -> String| (0..3000).map(each).collect::<Vec<_>>().join(" ");
        tester.run(&format!("ZADD z {}", all(|number| format!("{number} {number:0200}"))));
        tester.run(&format!("SADD s {}", all(|number| format!("{number:0200}"))));
        tester.run(&format!("RPUSH l {}", all(|number| format!("x {number:0200}"))));
        tester
    }

    fn assert_count(tester: &mut CommandTester, command: &str, count: usize) {
        let words: Vec<_> = command.split(' ').map(Vec::from).collect();
        assert_eq!(String::from_utf8(tester.encoded(&words)).unwrap(), format!(":{count}\r\n"), "{command}");
    }

    #[test]
    fn a_result_of_several_pieces_may_replace_its_source() {
        let mut tester = filled();
        for command in
            ["ZUNIONSTORE z 2 z s", "ZRANGESTORE z z 0 -1", "SDIFFSTORE s s none", "SORT s STORE l"]
        {
            assert_count(&mut tester, command, 3000);
        }
        tester.run("SPOP s 2900");
        let mut tester = tester.restarted();
        assert_eq!(tester.run("LRANGE l 0 -1"), tester.run("ZRANGE z 0 -1"));
        assert_count(&mut tester, "ZINTERCARD 2 z s", 100);
    }

    #[test]
    fn a_limit_selects_from_all_elements_of_a_long_list() {
        let mut tester = filled();
        assert_eq!(tester.run("SORT l ALPHA LIMIT 5 10"), tester.run("ZRANGE z 5 14"));
        tester.run("LMOVE l l LEFT RIGHT");
        tester.run("LMOVE l l LEFT RIGHT");
        assert_eq!(tester.run("SORT l ALPHA LIMIT 0 3"), tester.run("ZRANGE z 0 2"));
    }

    #[test]
    fn a_removal_is_logged_as_its_range() {
        let mut tester = filled();
        (1..=500).for_each(|number| drop(tester.run(&format!("XADD x {number} f v"))));
        tester.run("XGROUP CREATE x g 0");
        tester.run("XREADGROUP GROUP g c STREAMS x >");
        let (start, kept) = (tester.log_end(), tester.run("ZRANGE z 2500 2599"));
        for command in [
            "ZREMRANGEBYSCORE z 500 2499",
            "ZPOPMIN z 500",
            "ZMPOP 1 z MAX COUNT 400",
            "LREM l 1000 x",
            "LREM l -1999 x",
            "XTRIM x MAXLEN 7 DELREF",
        ] {
            tester.run(command);
        }
        assert!(tester.log_end().since(start) < 1000);
        let mut tester = tester.restarted();
        assert_eq!(tester.run("ZRANGE z 0 -1"), kept);
        assert_count(&mut tester, "LPOS l x", 1000);
        assert_count(&mut tester, "LLEN l", 3001);
        assert_count(&mut tester, "XGROUP DELCONSUMER x g c", 7);
    }
}
