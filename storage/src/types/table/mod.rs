//! A hash table that grows without a pause, and whose scans stay valid while it grows (extendible hashing).
//! Elements are kept in segments of bounded size, each of which covers a range of hashes. A full segment
//! splits in two, and two nearly empty segments are merged, so no step moves more elements than one segment
//! holds. A scan visits elements by their *order*, which is a part of their hash (`scan_position`). The
//! scan's cursor is such an order value, so the cursor means the same before and after a split.
//!
//! ```text
//! small: one segment
//! large: directory[first `depth` bits of the order] → segment (depth, start) → elements whose first bits are its own
//! ```

use super::chunked_vec::ChunkedVec;
use super::key_hash::{CURSOR_BITS, hash_of, scan_position};
use super::prefetch::prefetch;
use super::relocation::{Progress, Relocation};
use super::segment_table::SegmentTable;

/// Maximum number of elements in a segment before it splits, and so the most that one insertion moves. A
/// segment of 32 cache lines with seven elements each holds this many before it would grow, so a full segment
/// has no unused lines.
const SEGMENT_MAX: usize = 201;
/// Two neighbouring segments are merged when they have no more elements than this together.
const MERGE_MAX: usize = SEGMENT_MAX / 2;

/// An element that holds its own key.
pub trait Keyed {
    /// The key.
    fn key(&self) -> &[u8];

    /// Prefetches the memory that [`Keyed::key`] will read.
    fn prefetch(&self);
}

/// Gives the keys of a table's elements. A key is in the element itself ([`KeyInElement`]), or in something
/// that the element refers to.
pub trait KeySource<T> {
    /// The key of an element.
    fn key<'k>(&'k self, element: &'k T) -> &'k [u8];

    /// Prefetches the memory that [`KeySource::key`] will read. If the key is behind two pointers, follows
    /// only the first.
    fn prefetch(&self, element: &T);

    /// If a key is reached through two pointers, prefetches the target of the second pointer. This reads the
    /// memory that `prefetch` has requested, so call `prefetch` first.
    fn prefetch_behind(&self, _element: &T) {}
}

/// The [`KeySource`] for elements that contain their own keys.
pub struct KeyInElement;

impl<T: Keyed> KeySource<T> for KeyInElement {
    fn key<'k>(&'k self, element: &'k T) -> &'k [u8] {
        element.key()
    }

    fn prefetch(&self, element: &T) {
        element.prefetch();
    }
}

/// A hash table. Its methods get keys through `keys`, which must return the same key for an element as long
/// as the element is in the table.
pub struct Table<T>(Form<T>);

enum Form<T> {
    One(SegmentTable<T>),
    Many(Box<Many<T>>),
}

struct Segment<T> {
    elements: SegmentTable<T>,
    /// The segment holds the elements whose scan position begins with the same `depth` bits as `start`.
    depth: u32,
    start: u64,
}

struct Many<T> {
    /// Maps the first `depth` bits of a scan position to the index of its segment.
    directory: Vec<u32>,
    depth: u32,
    segments: ChunkedVec<Segment<T>>,
    /// The number of segments whose depth equals the directory's depth. When there are none left, the
    /// directory is halved.
    deepest: usize,
    length: usize,
    /// Memory of the segments' tables in bytes, without what the elements own.
    bytes: usize,
}

/// A placeholder without segments, which is not a valid table.
impl<T> Default for Many<T> {
    fn default() -> Self {
        Self {
            directory: Vec::new(),
            depth: 0,
            segments: ChunkedVec::default(),
            deepest: 0,
            length: 0,
            bytes: 0,
        }
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self(Form::One(SegmentTable::default()))
    }
}

impl<T> Table<T> {
    /// Number of elements.
    pub fn len(&self) -> usize {
        match &self.0 {
            Form::One(elements) => elements.len(),
            Form::Many(many) => many.length,
        }
    }

    /// Whether the table has no element.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes room for about `count` elements in total, but for no more than one segment holds.
    pub fn reserve(&mut self, keys: &impl KeySource<T>, count: usize) {
        if let Form::One(elements) = &mut self.0 {
            elements.reserve(count.min(SEGMENT_MAX), |element| hash_of(keys.key(element)));
        }
    }

    /// The element with this hash for which `is_it` returns true.
    pub fn find(&self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&T> {
        self.segment_of(hash).find(hash, is_it)
    }

    fn segment_of(&self, hash: u64) -> &SegmentTable<T> {
        match &self.0 {
            Form::One(elements) => elements,
            Form::Many(many) => &many.segments[many.segment_index(scan_position(hash))].elements,
        }
    }

    /// Prefetches the cache line that most likely holds the element with `hash`. In a large table this first
    /// reads the directory and the segment, which may miss the cache.
    pub fn prefetch_home(&self, hash: u64) {
        self.segment_of(hash).prefetch_home(hash);
    }

    /// Prefetches the keys that [`Table::get`] will compare in a lookup of `hash`. Reads the cache line that
    /// [`Table::prefetch_home`] requests.
    pub fn prefetch_elements(&self, keys: &impl KeySource<T>, hash: u64) {
        self.segment_of(hash).for_each_candidate(hash, |element| keys.prefetch(element));
    }

    /// Prefetches the memory that lookups of these hashes will read. A lookup is a chain of reads, each of
    /// which depends on the one before. Memory answers many independent reads as quickly as one, so this does
    /// the first read of all lookups, then the second read of all lookups, and so on.
    pub(crate) fn prefetch(&self, keys: &impl KeySource<T>, hashes: &[u64]) {
        if let Form::Many(many) = &self.0 {
            hashes.iter().for_each(|&hash| prefetch(&many.segments[many.segment_index(scan_position(hash))]));
        }
        hashes.iter().for_each(|&hash| self.prefetch_home(hash));
        hashes.iter().for_each(|&hash| self.prefetch_elements(keys, hash));
        for &hash in hashes {
            self.segment_of(hash).for_each_candidate(hash, |element| keys.prefetch_behind(element));
        }
    }

    /// The element with this hash for which `is_it` returns true. The caller must not change its key.
    pub fn find_mut(&mut self, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<&mut T> {
        match &mut self.0 {
            Form::One(elements) => elements.find_mut(hash, is_it),
            Form::Many(many) => {
                let index = many.segment_index(scan_position(hash));
                many.segments[index].elements.find_mut(hash, is_it)
            }
        }
    }

    /// The element with this key.
    pub fn get(&self, keys: &impl KeySource<T>, key: &[u8]) -> Option<&T> {
        self.find(hash_of(key), |element| keys.key(element) == key)
    }

    /// Inserts an element. `hash` is the hash of its key, which must not be in the table yet.
    pub fn insert(&mut self, keys: &impl KeySource<T>, hash: u64, element: T) {
        match &mut self.0 {
            Form::One(elements) if elements.len() < SEGMENT_MAX => insert_into(elements, keys, hash, element),
            Form::One(elements) => {
                let mut many = Box::new(Many::of(std::mem::take(elements)));
                many.insert(keys, hash, element);
                self.0 = Form::Many(many);
            }
            Form::Many(many) => many.insert(keys, hash, element),
        }
    }

    /// Removes and returns the element with this hash for which `is_it` returns true.
    pub fn remove(
        &mut self,
        keys: &impl KeySource<T>,
        hash: u64,
        is_it: impl FnMut(&T) -> bool,
    ) -> Option<T> {
        let rehash = |element: &T| hash_of(keys.key(element));
        match &mut self.0 {
            Form::One(elements) => elements.remove(hash, is_it, rehash),
            Form::Many(many) => {
                let removed = many.remove(keys, hash, is_it)?;
                if many.segments.len() == 1
                    && let Some(last) = many.segments.pop()
                {
                    self.0 = Form::One(last.elements);
                }
                Some(removed)
            }
        }
    }

    fn segments(&self) -> impl Iterator<Item = &SegmentTable<T>> {
        let (one, many) = match &self.0 {
            Form::One(elements) => (Some(elements), None),
            Form::Many(many) => (None, Some(many.segments.iter().map(|segment| &segment.elements))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// All elements, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.segments().flat_map(|elements| elements.iter())
    }

    /// As [`Self::iter`], for a caller that reads all keys. The keys of each segment are fetched at once.
    pub fn iter_prefetching(&self) -> impl Iterator<Item = &T>
    where
        T: Keyed,
    {
        self.segments().flat_map(|elements| {
            elements.iter().for_each(Keyed::prefetch);
            elements.iter()
        })
    }

    /// A random element, each equally likely; `None` when the table is empty.
    pub fn random(&self, rng: &mut fastrand::Rng) -> Option<&T> {
        if self.is_empty() {
            return None;
        }
        loop {
            let elements = match &self.0 {
                Form::One(elements) => elements,
                Form::Many(many) => {
                    // A segment with more directory entries is drawn more often. Rejection sampling corrects
                    // this, and weights each segment by its number of elements.
                    let drawn = many.directory[rng.usize(..many.directory.len())] as usize;
                    let segment = &many.segments[drawn];
                    let named = 1usize << (many.depth - segment.depth);
                    let fullest = SEGMENT_MAX.max(segment.elements.len());
                    if rng.usize(..fullest * named) >= segment.elements.len() {
                        continue;
                    }
                    &segment.elements
                }
            };
            // The segment has at least one element, so the loop ends. All positions in the segment are
            // equally likely, so all its elements are, too.
            loop {
                if let Some(element) = elements.at_random_place(rng) {
                    return Some(element);
                }
            }
        }
    }

    /// Calls `show` with about `count` elements from `cursor` on (0: from the beginning). Returns the cursor
    /// with which to go on, or 0 when all were shown. An element that is in the table during a whole scan is
    /// shown at least once, whatever is added or removed meanwhile.
    pub fn scan<'t>(
        &'t self,
        keys: &impl KeySource<T>,
        cursor: u64,
        count: usize,
        mut show: impl FnMut(&'t T),
    ) -> u64 {
        let mut cursor = cursor & ((1 << CURSOR_BITS) - 1);
        if cursor == 0 && self.len() <= count {
            // Fast path: most slots have so few keys that all are returned at once, and then their order does
            // not matter.
            self.iter().for_each(|element| keys.prefetch(element));
            self.iter().for_each(show);
            return 0;
        }
        let mut shown = 0;
        loop {
            let (elements, depth) = match &self.0 {
                Form::One(elements) => (elements, 0),
                Form::Many(many) => {
                    let segment = &many.segments[many.segment_index(cursor)];
                    (&segment.elements, segment.depth)
                }
            };
            elements.iter().for_each(|element| keys.prefetch(element));
            let order = |element: &T| scan_position(hash_of(keys.key(element)));
            let mut ahead: Vec<(u64, &T)> = elements
                .iter()
                .map(|element| (order(element), element))
                .filter(|(order, _)| *order >= cursor)
                .collect();
            // `next` is the next cursor: the end of this segment, or the scan position of the first element
            // that exceeds `count`. Elements before `next` are shown unsorted. Elements with the same scan
            // position are shown together, because a cursor cannot point between them.
            let bits = CURSOR_BITS - depth;
            let mut next = ((cursor >> bits) + 1) << bits;
            let room = count.max(1) - shown;
            if ahead.len() > room {
                let (before, (cut, _), _) = ahead.select_nth_unstable_by_key(room, |(order, _)| *order);
                next = if before.iter().any(|(order, _)| order < cut) { *cut } else { *cut + 1 };
            }
            for (_, element) in ahead.into_iter().filter(|(order, _)| *order < next) {
                show(element);
                shown += 1;
            }
            if next >= 1 << CURSOR_BITS {
                return 0;
            }
            cursor = next;
            if shown >= count.max(1) {
                return cursor;
            }
        }
    }

    /// Moves what the elements own with `visit`, and the table, to newly allocated memory. `visit` must not
    /// change an element's key.
    pub(crate) fn relocate(
        &mut self,
        relocation: &mut Relocation,
        mut visit: impl FnMut(&mut Relocation, &mut T),
    ) -> Progress {
        match &mut self.0 {
            Form::One(elements) => elements.relocate(relocation, visit),
            Form::Many(many) => {
                many.segments
                    .relocate(relocation, |it, segment| segment.elements.relocate(it, &mut visit))?;
                relocation.vec(&mut many.directory);
                relocation.boxed(many);
                Ok(())
            }
        }
    }

    /// Memory of the table in bytes, without the memory that its elements own. It is computed without
    /// iterating over the elements.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Form::One(elements) => elements.memory_bytes(),
            Form::Many(many) => {
                let directory = many.directory.len() * size_of::<u32>();
                size_of::<Many<T>>() + directory + many.segments.memory_bytes() + many.bytes
            }
        }
    }
}

/// Adds an element to a segment. If the segment has to grow, all its elements are rehashed, so their keys are
/// prefetched together first.
fn insert_into<T>(elements: &mut SegmentTable<T>, keys: &impl KeySource<T>, hash: u64, element: T) {
    if elements.is_full() {
        elements.iter().for_each(|element| keys.prefetch(element));
    }
    elements.insert(hash, element, |element| hash_of(keys.key(element)));
}

impl<T> Many<T> {
    fn of(elements: SegmentTable<T>) -> Self {
        let length = elements.len();
        let bytes = elements.memory_bytes();
        let mut segments = ChunkedVec::default();
        segments.push(Segment { elements, depth: 0, start: 0 });
        Self { directory: vec![0], depth: 0, segments, deepest: 1, length, bytes }
    }

    fn segment_index(&self, order: u64) -> usize {
        let entry = if self.depth == 0 { 0 } else { order >> (CURSOR_BITS - self.depth) };
        self.directory[entry as usize] as usize
    }

    /// The directory's entries for a segment with this depth and start.
    fn entries(&self, depth: u32, start: u64) -> std::ops::Range<usize> {
        let first = if self.depth == 0 { 0 } else { (start >> (CURSOR_BITS - self.depth)) as usize };
        first..first + (1 << (self.depth - depth))
    }

    fn insert(&mut self, keys: &impl KeySource<T>, hash: u64, element: T) {
        let order = scan_position(hash);
        let mut index = self.segment_index(order);
        while self.segments[index].elements.len() >= SEGMENT_MAX && self.segments[index].depth < CURSOR_BITS {
            self.split(keys, index);
            index = self.segment_index(order);
        }
        self.change(index, |elements| insert_into(elements, keys, hash, element));
        self.length += 1;
    }

    fn remove(&mut self, keys: &impl KeySource<T>, hash: u64, is_it: impl FnMut(&T) -> bool) -> Option<T> {
        let order = scan_position(hash);
        let rehash = |element: &T| hash_of(keys.key(element));
        let removed =
            self.change(self.segment_index(order), |elements| elements.remove(hash, is_it, rehash))?;
        self.length -= 1;
        self.merge(keys, order);
        Some(removed)
    }

    /// Changes a segment's elements and updates the memory count.
    fn change<R>(&mut self, index: usize, change: impl FnOnce(&mut SegmentTable<T>) -> R) -> R {
        let elements = &mut self.segments[index].elements;
        let before = elements.memory_bytes();
        let result = change(elements);
        self.bytes = self.bytes + elements.memory_bytes() - before;
        result
    }

    /// Splits a segment in two by the next bit of the elements' scan positions.
    fn split(&mut self, keys: &impl KeySource<T>, index: usize) {
        let depth = self.segments[index].depth + 1;
        if depth > self.depth {
            let mut directory = Vec::with_capacity(self.directory.len() * 2);
            self.directory.iter().for_each(|&segment| directory.extend([segment, segment]));
            self.directory = directory;
            self.depth = depth;
            self.deepest = 0;
        }
        let upper = 1 << (CURSOR_BITS - depth);
        let segment = &mut self.segments[index];
        segment.depth = depth;
        let start = segment.start | upper;
        let whole = std::mem::take(&mut segment.elements);
        self.bytes -= whole.memory_bytes();
        let (stay, go) = split_elements(whole, keys, upper);
        self.bytes += stay.memory_bytes() + go.memory_bytes();
        self.segments[index].elements = stay;
        let entries = self.entries(depth, start);
        self.directory[entries].fill(self.segments.len() as u32);
        self.segments.push(Segment { elements: go, depth, start });
        self.deepest += if depth == self.depth { 2 } else { 0 };
    }

    /// Merges the segment of `order` with its neighbour, as long as both together are small.
    fn merge(&mut self, keys: &impl KeySource<T>, order: u64) {
        loop {
            let index = self.segment_index(order);
            let Segment { depth, start, .. } = self.segments[index];
            if depth == 0 {
                return;
            }
            let upper = 1 << (CURSOR_BITS - depth);
            let neighbour = self.segment_index(start ^ upper);
            let together = self.segments[index].elements.len() + self.segments[neighbour].elements.len();
            if self.segments[neighbour].depth != depth || together > MERGE_MAX {
                return;
            }
            let (kept, gone) = if start & upper == 0 { (index, neighbour) } else { (neighbour, index) };
            self.merge_segments(keys, kept, gone);
        }
    }

    fn merge_segments(&mut self, keys: &impl KeySource<T>, kept: usize, gone: usize) {
        let depth = self.segments[gone].depth;
        let entries = self.entries(depth, self.segments[gone].start);
        self.directory[entries].fill(kept as u32);
        let moving = std::mem::take(&mut self.segments[gone].elements);
        self.bytes -= moving.memory_bytes();
        self.change(kept, |elements| {
            elements.reserve(elements.len() + moving.len(), |element| hash_of(keys.key(element)));
            for element in moving {
                insert_into(elements, keys, hash_of(keys.key(&element)), element);
            }
        });
        self.segments[kept].depth = depth - 1;
        // `swap_remove` moves the last segment to the index `gone`, so its directory entries must be updated.
        self.segments.swap_remove(gone);
        if let Some(moved) = self.segments.get(gone) {
            let entries = self.entries(moved.depth, moved.start);
            self.directory[entries].fill(gone as u32);
        }
        if depth == self.depth {
            self.deepest -= 2;
            if self.deepest == 0 {
                self.directory = self.directory.iter().copied().step_by(2).collect();
                self.depth -= 1;
                self.deepest = self.segments.iter().filter(|segment| segment.depth == self.depth).count();
            }
        }
    }
}

/// Splits a segment's elements by one bit of their scan position. Returns first those without the bit, and
/// then those with it. Both halves get room for a full segment at once. If they grew in steps, a large set
/// would take more memory, not less, because blocks of all the smaller sizes would be left over. (A set of 5
/// million members took 34 bytes per member instead of 31.) Growing in steps would also take a fifth longer.
fn split_elements<T>(
    elements: SegmentTable<T>,
    keys: &impl KeySource<T>,
    upper: u64,
) -> (SegmentTable<T>, SegmentTable<T>) {
    elements.iter().for_each(|element| keys.prefetch(element));
    let mut stay = SegmentTable::with_capacity(SEGMENT_MAX);
    let mut go = SegmentTable::with_capacity(SEGMENT_MAX);
    for element in elements {
        let hash = hash_of(keys.key(&element));
        let half = if scan_position(hash) & upper != 0 { &mut go } else { &mut stay };
        insert_into(half, keys, hash, element);
    }
    (stay, go)
}

#[cfg(test)]
mod tests;
