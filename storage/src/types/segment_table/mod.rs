//! The elements of one segment of a [`Table`], stored as a hash table in lines of 64 bytes. A line holds the
//! tags of its elements, followed by the elements. So a lookup almost always reads one line of the table, and
//! then only the element that it looks for.
//!
//! ```text
//! table = line × n                    a table that needs less than a line has only part of one: 2, 4 or 6 words
//! line  = tag × PLACES | passed u8 | element × PLACES          7 elements of 8 bytes; 12 of 4, with three unused bytes
//! tag   = 0: the place is free; else 8 bits of the element's hash
//! ```
//!
//! The hash of an element determines its home line. When that line is full, the element jumps to another
//! line, which is determined by its tag. From that line it probes line by line, wrapping around at the end,
//! until it finds a line that is not full. (Without the jump, full lines would form clusters: a lookup of a
//! missing element would read 1.9 lines instead of 1.5, on average over tables of 10 to 200 elements.)
//! `passed` counts the elements that went past a full line. A lookup ends at a line where this count is 0.
//!
//! The number of lines need not be a power of two. A table with four or more lines grows by a quarter or less
//! at a time, following the size classes to which allocators round up.
//!
//! What the unsafe code relies on:
//! * `first` is the start of an allocation of `words` words of 8 bytes. When `words` is 0 it points to
//!   `NOTHING`, which is never written to. The allocation has `lines()` lines. All are whole, but a single
//!   one may be only part of a line, which always includes the tags.
//! * All tags and counts are initialised. Where a tag is not 0, its place is in the allocation and holds an
//!   initialised element; `len` is the number of such tags. An element goes to a line's lowest free place,
//!   and only when there are fewer elements than places. So in a partial line, too, its place is in the
//!   allocation.
//! * A table is the only owner of its allocation and elements. References to elements live no longer
//!   than the borrow of the table.
//!
//! A line is one cache line when the allocation starts at a multiple of 64. This alignment is not requested,
//! as it would waste half a line or more for each table. mimalloc gives it anyway for sizes that are
//! multiples of 64, and only speed depends on it.
//!
//! [`Table`]: crate::types::table::Table
#![expect(
    unsafe_code,
    reason = "measured against hashbrown: a cache line less for a lookup (GET in batches of 16: a tenth less processor time), and \
              11 bytes for an element of 8 where it took 18, at 61 keys a slot"
)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;

use super::prefetch::{LINE, prefetch};
use super::relocation::{Progress, Relocation};

const WORD: usize = 8;
const LINE_WORDS: usize = LINE / WORD;
/// A table of several lines grows at this load factor, in tenths.
const FULL_OF_10: usize = 9;
/// A table of several lines shrinks when it has room for this many times its elements, or more.
const SPARSE: usize = 4;

#[repr(align(64))]
struct Line(#[expect(dead_code, reason = "read through pointers")] [u8; LINE]);

/// The cache line that lookups read when the table has no allocation. All its tags are 0, so it holds no
/// element.
static NOTHING: Line = Line([0; LINE]);

/// The lowest bit of each byte.
const ONES: u64 = u64::from_le_bytes([1; 8]);
/// The seven lowest bits of each byte.
const LOW_7: u64 = u64::from_le_bytes([0x7f; 8]);

/// The highest bit of each byte that is 0, and no other bit.
fn zero_bytes(bytes: u64) -> u64 {
    !(((bytes & LOW_7) + LOW_7) | bytes | LOW_7)
}

/// The tag of a hash: its highest 8 bits, with 0 replaced by 1. Neither the order of a scan nor the choice of
/// an element's home line uses these bits.
fn tag_of(hash: u64) -> u8 {
    ((hash >> 56) as u8).max(1)
}

/// The elements of one segment.
pub(crate) struct SegmentTable<T> {
    first: NonNull<u8>,
    words: u32,
    len: u32,
    owns: PhantomData<T>,
}

// SAFETY: the table owns its elements as a `Vec` would.
unsafe impl<T: Send> Send for SegmentTable<T> {}
// SAFETY: the table owns its elements as a `Vec` would, and a `&SegmentTable` gives out only `&T`.
unsafe impl<T: Sync> Sync for SegmentTable<T> {}

impl<T> Default for SegmentTable<T> {
    fn default() -> Self {
        Self { first: NonNull::from(&NOTHING).cast(), words: 0, len: 0, owns: PhantomData }
    }
}

fn layout(words: u32) -> Layout {
    Layout::from_size_align(words as usize * WORD, WORD).expect("far below the address space")
}

/// The location of an element: its cache line, the number of full lines that its probe sequence has skipped,
/// and its place in the line.
struct Found {
    line: usize,
    passed: usize,
    place: usize,
}

impl<T> SegmentTable<T> {
    /// The number of elements that fit into one cache line.
    pub(crate) const PLACES: usize = (LINE - 1) / (size_of::<T>() + 1);
    /// Size of a cache line's front, which precedes the line's elements and holds their tags. The front's
    /// last byte counts the elements that have skipped the line because it was full.
    const FRONT: usize = (Self::PLACES + 1).next_multiple_of(WORD);
    /// The number of 8-byte words that hold the tags of one cache line.
    const GROUPS: usize = Self::FRONT / WORD;
    const PASSED_AT: usize = Self::FRONT - 1;

    const VALID: () = {
        assert!(size_of::<T>() == 8 || size_of::<T>() == 4, "other sizes would need other fronts");
        assert!(Self::FRONT + Self::PLACES * size_of::<T>() <= LINE && align_of::<T>() <= WORD);
    };

    /// A mask for the word `group` of a line: the highest bit of each byte that holds a tag.
    const fn tags(group: usize) -> u64 {
        let places = Self::PLACES - group * 8;
        let all = u64::from_le_bytes([0x80; 8]);
        if places >= 8 { all } else { all >> (8 * (8 - places)) }
    }

    /// Number of lines; 0 when the table has no allocation.
    fn lines(&self) -> usize {
        (self.words as usize).div_ceil(LINE_WORDS)
    }

    /// The number of elements that a table of `words` words holds before it grows.
    fn capacity_of(words: u32) -> usize {
        match words as usize / LINE_WORDS {
            0 | 1 => (words as usize * WORD).saturating_sub(Self::FRONT) / size_of::<T>(),
            lines => lines * Self::PLACES * FULL_OF_10 / 10,
        }
    }

    /// The next larger size, in words.
    fn words_after(words: u32) -> u32 {
        const WORDS: u32 = LINE_WORDS as u32;
        match words / WORDS {
            0 => (words + 2).max(2 * Self::GROUPS as u32),
            lines => (lines + ((1 << lines.ilog2()) / 4).max(1)) * WORDS,
        }
    }

    /// The smallest size, in words, with room for `count` elements.
    fn words_for(count: usize) -> u32 {
        let mut words = 0;
        while Self::capacity_of(words) < count {
            words = Self::words_after(words);
        }
        words
    }

    /// An empty table of `words` words.
    fn with_words(words: u32) -> Self {
        const { Self::VALID };
        if words == 0 {
            return Self::default();
        }
        let layout = layout(words);
        // SAFETY: the layout's size is not zero.
        let Some(first) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        let made = Self { first, words, len: 0, owns: PhantomData };
        for line in 0..made.lines() {
            // SAFETY: the front (the tag bytes) of every line lies within the allocation, even if the table
            // consists of only part of a line.
            unsafe { made.line(line).write_bytes(0, Self::FRONT) };
        }
        made
    }

    /// An empty table that takes `count` elements without growing.
    pub(crate) fn with_capacity(count: usize) -> Self {
        Self::with_words(Self::words_for(count))
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether the table has no element.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether one more element makes the table grow, which moves all elements.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= Self::capacity_of(self.words)
    }

    /// Size of the allocation in bytes, without the memory that the elements own.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.words as usize * WORD
    }

    /// Returns the home line of an element with this hash, which is the first cache line that is probed. The
    /// choice depends mostly on the lowest byte of the hash, because in a table with many segments the higher
    /// bytes are the same for all elements of one segment.
    fn home(&self, hash: u64) -> usize {
        ((u64::from((hash as u32).swap_bytes()) * self.lines() as u64) >> 32) as usize
    }

    fn line(&self, line: usize) -> *mut u8 {
        debug_assert!(line < self.lines().max(1));
        // SAFETY: callers pass a number below `lines()`, or 0, and every line starts in the allocation.
        unsafe { self.first.as_ptr().add(line * LINE) }
    }

    /// The next line to probe for `hash` after the full line `line`; `step` counts the full lines probed
    /// earlier. Step 0 jumps by a distance derived from the tag. Later steps probe linearly, and so reach all
    /// lines.
    fn line_after(&self, line: usize, hash: u64, step: usize) -> usize {
        let lines = self.lines();
        let ahead = if step == 0 { 1 + ((usize::from(tag_of(hash)) * (lines - 1)) >> 8) } else { 1 };
        if line + ahead < lines { line + ahead } else { line + ahead - lines }
    }

    /// Eight tags as one word, the first tag in its lowest byte.
    fn group(line: *const u8, group: usize) -> u64 {
        // SAFETY: `line` points to a line of a table, and the line's front (its tag bytes) is initialised and
        // aligned to words.
        u64::from_le(unsafe { line.add(group * WORD).cast::<u64>().read() })
    }

    fn passed(line: *mut u8) -> *mut u8 {
        // SAFETY: the offset `PASSED_AT` lies within the front of the line, which is always allocated.
        unsafe { line.add(Self::PASSED_AT) }
    }

    fn element(line: *mut u8, place: usize) -> *mut T {
        // SAFETY: callers pass only places that lie within the allocation.
        unsafe { line.add(Self::FRONT + place * size_of::<T>()).cast() }
    }

    /// Calls `visit` with each element of the line that has this tag, until it returns true; returns
    /// the place of that element.
    fn matching(line: *mut u8, tag: u8, mut visit: impl FnMut(&T) -> bool) -> Option<usize> {
        let wanted = ONES * u64::from(tag);
        for group in 0..Self::GROUPS {
            let mut hits = zero_bytes(Self::group(line, group) ^ wanted) & Self::tags(group);
            while hits != 0 {
                let place = group * 8 + hits.trailing_zeros() as usize / 8;
                // SAFETY: the place's tag equals `wanted`, which is not 0, so the place holds an element.
                if visit(unsafe { &*Self::element(line, place) }) {
                    return Some(place);
                }
                hits &= hits - 1;
            }
        }
        None
    }

    fn locate(&self, hash: u64, mut is_it: impl FnMut(&T) -> bool) -> Option<Found> {
        let tag = tag_of(hash);
        let mut line = self.home(hash);
        for passed in 0..=self.lines() {
            let at = self.line(line);
            if let Some(place) = Self::matching(at, tag, &mut is_it) {
                return Some(Found { line, passed, place });
            }
            // SAFETY: the counter is in the front of a line, and the fronts of all lines are initialised.
            if unsafe { Self::passed(at).read() } == 0 {
                return None;
            }
            line = self.line_after(line, hash, passed);
        }
        None
    }

    /// The element with this hash for which `is_it` returns true.
    pub(crate) fn find(&self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        let found = self.locate(hash, is_it)?;
        // SAFETY: `locate` found an element at this place, and the reference lives no longer than the borrow
        // of the table.
        Some(unsafe { &*Self::element(self.line(found.line), found.place) })
    }

    /// The element with this hash for which `is_it` returns true. The caller must not change its hash.
    pub(crate) fn find_mut(&mut self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&mut T> {
        let found = self.locate(hash, is_it)?;
        // SAFETY: as for `find`.
        Some(unsafe { &mut *Self::element(self.line(found.line), found.place) })
    }

    /// Prefetches the home line of this hash, which is the cache line that most likely holds its element.
    pub(crate) fn prefetch_home(&self, hash: u64) {
        prefetch(self.line(self.home(hash)));
    }

    /// Calls `show` with the elements of the home line that have the tag of this hash. It reads only the line
    /// that [`SegmentTable::prefetch_home`] fetches.
    pub(crate) fn for_each_candidate(&self, hash: u64, mut show: impl FnMut(&T)) {
        Self::matching(self.line(self.home(hash)), tag_of(hash), |element| {
            show(element);
            false
        });
    }

    /// Adds an element. When the table [`is_full`](Self::is_full) it grows first, and may call `rehash` for
    /// every element.
    pub(crate) fn insert(&mut self, hash: u64, element: T, rehash: impl Fn(&T) -> u64) {
        if self.is_full() {
            self.grow(rehash);
        }
        self.place(hash, element);
    }

    fn grow(&mut self, rehash: impl Fn(&T) -> u64) {
        let words = Self::words_after(self.words);
        if words as usize > LINE_WORDS {
            return self.rebuild(words, rehash);
        }
        // The table has only one line both before and after growing, so the elements keep their places.
        self.copy_to(words);
    }

    /// Moves the table to a new allocation of `words` words, in which the elements keep their places.
    fn copy_to(&mut self, words: u32) {
        let mut copy = Self::with_words(words);
        assert!(words >= self.words && copy.lines() == self.lines().max(1), "the same lines");
        let bytes = self.words as usize * WORD;
        // SAFETY: both allocations have at least this many bytes. The copy has the initialised tags, and all
        // places, filled or not. The elements now belong to `copy`. `self` does not drop them, because its
        // `len` is 0.
        unsafe { copy.first.as_ptr().copy_from_nonoverlapping(self.first.as_ptr(), bytes) };
        copy.len = std::mem::take(&mut self.len);
        self.forget_elements();
        *self = copy;
    }

    /// Moves what the elements own with `visit`, and the table, to newly allocated memory. `visit` must not
    /// change an element's hash.
    pub(crate) fn relocate(
        &mut self,
        relocation: &mut Relocation,
        mut visit: impl FnMut(&mut Relocation, &mut T),
    ) -> Progress {
        let mut walk = self.walk();
        // SAFETY: the walk returns each live element once, and the table is borrowed exclusively.
        let elements = std::iter::from_fn(|| walk.next().map(|element| unsafe { &mut *element }));
        let mut elements = smallvec::SmallVec::<_, 32>::from_iter(elements);
        relocation.each(&mut elements, |relocation, element| visit(relocation, element))?;
        drop(elements);
        if relocation.admits(self.memory_bytes()) {
            self.copy_to(self.words);
        }
        Ok(())
    }

    /// Makes room for `count` elements in total.
    pub(crate) fn reserve(&mut self, count: usize, rehash: impl Fn(&T) -> u64) {
        if count > Self::capacity_of(self.words) {
            self.rebuild(Self::words_for(count), rehash);
        }
    }

    /// Moves all elements to a table of another size.
    fn rebuild(&mut self, words: u32, rehash: impl Fn(&T) -> u64) {
        assert!(Self::capacity_of(words) >= self.len(), "room for all");
        let elements = std::mem::replace(self, Self::with_words(words));
        for element in elements {
            self.place(rehash(&element), element);
        }
    }

    /// Puts an element into the first line of its probe sequence that has a free place.
    fn place(&mut self, hash: u64, element: T) {
        assert!(!self.is_full(), "room for another");
        let mut line = self.home(hash);
        let mut step = 0;
        let (at, place) = loop {
            let at = self.line(line);
            if let Some(place) = Self::free_place(at) {
                break (at, place);
            }
            // SAFETY: the counter is in the front of a line of this table. The line is full, so it is not the
            // shared static `NOTHING`.
            unsafe {
                let passed = Self::passed(at);
                passed.write(passed.read().saturating_add(1));
            }
            line = self.line_after(line, hash, step);
            step += 1;
        };
        // SAFETY: the table is not full. So if the table consists of only part of a line, the lowest free
        // place lies within that part. A whole line has all `PLACES` places.
        unsafe {
            Self::element(at, place).write(element);
            at.add(place).write(tag_of(hash));
        }
        self.len += 1;
    }

    fn free_place(line: *const u8) -> Option<usize> {
        (0..Self::GROUPS).find_map(|group| {
            let free = zero_bytes(Self::group(line, group)) & Self::tags(group);
            (free != 0).then(|| group * 8 + free.trailing_zeros() as usize / 8)
        })
    }

    /// Removes and returns the element with this hash for which `is_it` returns true. When few elements are
    /// left the table shrinks, and calls `rehash` for each of them.
    pub(crate) fn remove(
        &mut self,
        hash: u64,
        is_it: impl FnMut(&T) -> bool,
        rehash: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let found = self.locate(hash, is_it)?;
        let mut line = self.home(hash);
        for step in 0..found.passed {
            let passed = Self::passed(self.line(line));
            // SAFETY: the counter is in the front of a line of this table. Once it has reached 255, it may
            // have missed elements, so it is never lowered again.
            unsafe {
                match passed.read() {
                    u8::MAX => {}
                    count => passed.write(count - 1),
                }
            }
            line = self.line_after(line, hash, step);
        }
        let at = self.line(found.line);
        // SAFETY: `locate` found an element at this place. The place's tag is set to 0, so the element is
        // moved out, not copied.
        let element = unsafe {
            at.add(found.place).write(0);
            Self::element(at, found.place).read()
        };
        self.len -= 1;
        if self.is_empty() {
            *self = Self::default();
        } else if self.lines() > 1 && self.len() * SPARSE <= Self::capacity_of(self.words) {
            self.rebuild(Self::words_for(self.len() * 2), rehash);
        }
        Some(element)
    }

    /// Picks a position in the table uniformly at random, and returns its element. Returns `None` if the
    /// position is free.
    pub(crate) fn at_random_place(&self, rng: &mut fastrand::Rng) -> Option<&T> {
        let line = self.line(rng.usize(..self.lines().max(1)));
        let place = rng.usize(..Self::PLACES);
        // SAFETY: the tag is in the front of a line. When it is not 0 its place holds an element, and the
        // reference lives no longer than the borrow of the table.
        unsafe { (line.add(place).read() != 0).then(|| &*Self::element(line, place)) }
    }

    fn walk(&self) -> Walk<T> {
        let line = self.first.as_ptr();
        Walk {
            line,
            after: self.lines().saturating_sub(1),
            group: 0,
            taken: Walk::<T>::taken(line, 0),
            of: PhantomData,
        }
    }

    /// All elements.
    pub(crate) fn iter(&self) -> Iter<'_, T> {
        Iter(self.walk(), PhantomData)
    }

    /// Frees the allocation without dropping elements. They must have been moved out or dropped before.
    fn forget_elements(&mut self) {
        let words = std::mem::take(&mut self.words);
        let first = std::mem::replace(&mut self.first, NonNull::from(&NOTHING).cast());
        self.len = 0;
        if words > 0 {
            // SAFETY: the memory was allocated with this layout, and nothing refers to it any more.
            unsafe { dealloc(first.as_ptr(), layout(words)) };
        }
    }
}

impl<T> Drop for SegmentTable<T> {
    fn drop(&mut self) {
        if std::mem::needs_drop::<T>() && self.len > 0 {
            let mut walk = self.walk();
            while let Some(element) = walk.next() {
                // SAFETY: the pointer refers to a live element, which is not used afterwards. If its drop
                // panics, the remaining elements are leaked.
                unsafe { element.drop_in_place() };
            }
        }
        self.forget_elements();
    }
}

/// Iterates over the occupied places of a table.
struct Walk<T> {
    line: *mut u8,
    /// Number of lines after this one.
    after: usize,
    group: usize,
    /// The places in the current word of eight tags that have not been visited yet. For each occupied place,
    /// the highest bit of its tag byte is set.
    taken: u64,
    of: PhantomData<T>,
}

impl<T> Walk<T> {
    fn taken(line: *const u8, group: usize) -> u64 {
        !zero_bytes(SegmentTable::<T>::group(line, group)) & SegmentTable::<T>::tags(group)
    }

    fn next(&mut self) -> Option<*mut T> {
        while self.taken == 0 {
            if self.group + 1 < SegmentTable::<T>::GROUPS {
                self.group += 1;
            } else {
                self.after = self.after.checked_sub(1)?;
                self.group = 0;
                // SAFETY: there is a line after this one.
                self.line = unsafe { self.line.add(LINE) };
            }
            self.taken = Self::taken(self.line, self.group);
        }
        let place = self.group * 8 + self.taken.trailing_zeros() as usize / 8;
        self.taken &= self.taken - 1;
        Some(SegmentTable::<T>::element(self.line, place))
    }
}

/// Iterator over references to the elements.
pub(crate) struct Iter<'c, T>(Walk<T>, PhantomData<&'c T>);

impl<'c, T> Iterator for Iter<'c, T> {
    type Item = &'c T;

    fn next(&mut self) -> Option<&'c T> {
        // SAFETY: the pointer refers to a live element of the table, and the table is borrowed for `'c`.
        self.0.next().map(|element| unsafe { &*element })
    }
}

// SAFETY: the iterator gives out only `&T`, as a `&SegmentTable` does.
unsafe impl<T: Sync> Send for Iter<'_, T> {}
// SAFETY: as above.
unsafe impl<T: Sync> Sync for Iter<'_, T> {}

/// Iterator that gives out the elements by value, and drops the rest when it is dropped.
pub(crate) struct IntoIter<T> {
    walk: Walk<T>,
    /// The table that owns the allocation. Its `len` is 0, so it does not drop the elements, which belong to
    /// `walk`.
    emptied: SegmentTable<T>,
}

impl<T> IntoIterator for SegmentTable<T> {
    type Item = T;
    type IntoIter = IntoIter<T>;

    fn into_iter(mut self) -> IntoIter<T> {
        let walk = self.walk();
        self.len = 0;
        IntoIter { walk, emptied: self }
    }
}

impl<T> Iterator for IntoIter<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        debug_assert!(self.emptied.is_empty());
        // SAFETY: the iteration visits each element once. The table does not drop the element, because the
        // table's `len` is 0.
        self.walk.next().map(|element| unsafe { element.read() })
    }
}

impl<T> Drop for IntoIter<T> {
    fn drop(&mut self) {
        self.for_each(drop);
    }
}

#[cfg(test)]
mod tests;
