//! A heap block behind a pointer of eight bytes. A block contains a header, a small fixed-size field called
//! the *word*, and any number of bytes. Keys with small values, members of large collections and whole small
//! collections are stored in such blocks. A table of blocks needs eight bytes per entry.
//!
//! ```text
//! HeapBlock<H, W> → | header H | word W | length u32 or u16 | bytes … |
//! ```
//!
//! [`SmallOrLarge`] holds a block of one of two kinds in the same eight bytes; the pointer's lowest bit tells
//! which kind it is.
//!
//! What the unsafe code relies on:
//! * A block is allocated with the layout that `layout` gives for its length. The length changes only
//!   together with the allocation ([`HeapBlock::resize`]), so a block is freed with the layout with which it
//!   was allocated.
//! * [`HeapBlock::new`] initialises `header`, `word` and `length`. Bytes are initialised before anything can
//!   read them.
//! * A reference to a field is made from the block's own pointer, which is valid for the whole allocation. It
//!   is never made from a reference to `Prefix`, which would not be valid for the bytes.
//! * A `HeapBlock` is the only owner of its block. References into the block live no longer than the borrow
//!   of the `HeapBlock`.
//! * A `HeapBlock` always holds its block's address plus `TAG`, so the lowest bit tells which kind a
//!   `SmallOrLarge` holds. Both types consist of nothing but that address, so a reference to a `SmallOrLarge`
//!   can be used as one to the `HeapBlock`.
//!
//! [`SmallOrLarge`]: crate::types::heap_block::SmallOrLarge
//! [`HeapBlock::resize`]: crate::types::heap_block::HeapBlock::resize
//! [`HeapBlock::new`]: crate::types::heap_block::HeapBlock::new
#![expect(
    unsafe_code,
    reason = "measured by examples/memory, resident bytes per key before and after: 252 and 151 (16 bytes with a value of 100), \
              140 and 53 (an integer), 451 and 200 (a list of 10 members); no safe pointer to bytes of any number takes 8"
)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::cell::Cell;
use std::marker::PhantomData;
use std::mem::{ManuallyDrop, offset_of};
use std::ops::Range;
use std::ptr::NonNull;

use super::prefetch::prefetch;

/// The small fixed-size field that follows a block's header. Its type also determines the width of the
/// block's length field.
pub trait Word {
    /// The type of the length. It limits the number of bytes.
    type Length: Copy + Into<u32> + TryFrom<usize>;
}

impl Word for () {
    type Length = u32;
}

impl Word for u32 {
    type Length = u32;
}

impl Word for Cell<u32> {
    type Length = u32;
}

/// The word (small fixed-size field) of a block of less than 64 KiB. Such a block has a shorter length field,
/// which saves two bytes.
pub struct ShortBlockWord(pub Cell<u32>);

impl Word for ShortBlockWord {
    type Length = u16;
}

/// The fields before a block's bytes. The bytes follow `length` directly.
#[repr(C)]
struct Prefix<H, W: Word> {
    header: H,
    word: W,
    length: W::Length,
    bytes: [u8; 0],
}

/// Largest number of bytes in one block.
pub const HEAP_BLOCK_MAX: usize = (u32::MAX / 2) as usize;

/// An owned block. `TAG` says which variant of a [`SmallOrLarge`] the block can be stored as: 0 small, 1
/// large.
#[repr(transparent)]
pub struct HeapBlock<H = (), W: Word = (), const TAG: usize = 0> {
    /// The block's address plus `TAG`.
    tagged: NonNull<u8>,
    owns: PhantomData<(H, W)>,
}

// SAFETY: a `HeapBlock` owns its block as a `Box` would.
unsafe impl<H: Send, W: Word + Send, const TAG: usize> Send for HeapBlock<H, W, TAG> {}
// SAFETY: a `HeapBlock` owns its block as a `Box` would, and a `&HeapBlock` gives out only `&H`, `&W` and
// shared bytes.
unsafe impl<H: Sync, W: Word + Sync, const TAG: usize> Sync for HeapBlock<H, W, TAG> {}

fn as_length<W: Word>(length: usize) -> W::Length {
    let fitting = W::Length::try_from(length).ok().filter(|_| length <= HEAP_BLOCK_MAX);
    fitting.unwrap_or_else(|| panic!("a block of {length} bytes is too large"))
}

fn layout<H, W: Word>(length: usize) -> Layout {
    let length = as_length::<W>(length).into() as usize;
    let size = offset_of!(Prefix<H, W>, bytes) + length;
    Layout::from_size_align(size, align_of::<Prefix<H, W>>()).expect("far below the address space")
}

impl<H, W: Word, const TAG: usize> HeapBlock<H, W, TAG> {
    const BYTES: usize = offset_of!(Prefix<H, W>, bytes);

    /// A new block whose bytes are these pieces, one after the other.
    ///
    /// # Panics
    /// When the total length of the pieces exceeds [`HEAP_BLOCK_MAX`], or does not fit into [`Word::Length`].
    pub fn new(header: H, word: W, pieces: &[&[u8]]) -> Self {
        const { assert!(TAG < align_of::<Prefix<H, W>>()) };
        let length = pieces.iter().fold(0, |sum: usize, piece| sum.saturating_add(piece.len()));
        let layout = layout::<H, W>(length);
        // SAFETY: the layout's size is not zero: `length` is part of it.
        let Some(block) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        let prefix = block.cast::<Prefix<H, W>>().as_ptr();
        // SAFETY: the block is large enough and aligned for the prefix. `length` bytes follow the prefix, and
        // the pieces fill all of them. `TAG` is less than the alignment, so the tagged address is within the
        // block.
        unsafe {
            (&raw mut (*prefix).header).write(header);
            (&raw mut (*prefix).word).write(word);
            (&raw mut (*prefix).length).write(as_length::<W>(length));
            let mut to = block.as_ptr().add(Self::BYTES);
            for piece in pieces {
                to.copy_from_nonoverlapping(piece.as_ptr(), piece.len());
                to = to.add(piece.len());
            }
            Self { tagged: block.byte_add(TAG), owns: PhantomData }
        }
    }

    fn block(&self) -> *mut u8 {
        // SAFETY: `tagged` is `TAG` bytes into the block.
        unsafe { self.tagged.as_ptr().byte_sub(TAG) }
    }

    fn prefix(&self) -> *mut Prefix<H, W> {
        self.block().cast()
    }

    /// Prefetches the beginning of the block.
    pub fn prefetch(&self) {
        prefetch(self.tagged.as_ptr());
    }

    /// Number of bytes, without header and word.
    pub fn len(&self) -> usize {
        // SAFETY: initialised by `new`.
        unsafe { (&raw const (*self.prefix()).length).read().into() as usize }
    }

    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the block has `len` initialised bytes at this offset, and the slice lives no longer than
        // the borrow of the `HeapBlock`.
        unsafe { std::slice::from_raw_parts(self.block().add(Self::BYTES), self.len()) }
    }

    /// Mutable access to the bytes.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `bytes`.
        unsafe { std::slice::from_raw_parts_mut(self.block().add(Self::BYTES), self.len()) }
    }

    /// The header.
    pub fn header(&self) -> &H {
        // SAFETY: `new` has initialised the header, and the reference lives no longer than the borrow of the
        // `HeapBlock`.
        unsafe { &(*self.prefix()).header }
    }

    /// Mutable access to the header.
    pub fn header_mut(&mut self) -> &mut H {
        // SAFETY: as for `header`.
        unsafe { &mut (*self.prefix()).header }
    }

    /// The word after the header.
    pub fn word(&self) -> &W {
        // SAFETY: as for `header`.
        unsafe { &(*self.prefix()).word }
    }

    /// Mutable access to the word.
    pub fn word_mut(&mut self) -> &mut W {
        // SAFETY: as for `header`.
        unsafe { &mut (*self.prefix()).word }
    }

    /// Changes the number of bytes. Added bytes are zeros.
    ///
    /// # Panics
    /// As [`Self::new`].
    pub fn resize(&mut self, length: usize) {
        let before = self.len();
        if length == before {
            return;
        }
        let (old, new) = (layout::<H, W>(before), layout::<H, W>(length));
        // SAFETY: the block was allocated with the layout for its current length, and the new size is neither
        // zero nor greater than `isize::MAX`.
        let block = unsafe { realloc(self.block(), old, new.size()) };
        let Some(block) = NonNull::new(block) else { handle_alloc_error(new) };
        // SAFETY: `realloc` has moved the prefix with the bytes. The added bytes are within the new block,
        // and they are zeroed before `length` makes them readable. `TAG` is within the block.
        unsafe {
            self.tagged = block.byte_add(TAG);
            if length > before {
                block.as_ptr().add(Self::BYTES + before).write_bytes(0, length - before);
            }
            (&raw mut (*self.prefix()).length).write(as_length::<W>(length));
        }
    }

    /// Replaces a range of the bytes by these pieces.
    ///
    /// # Panics
    /// When the range is not within the bytes, and as [`Self::new`].
    pub fn splice(&mut self, range: Range<usize>, pieces: &[&[u8]]) {
        let before = self.len();
        assert!(range.start <= range.end && range.end <= before, "{range:?} of {before} bytes");
        let added: usize = pieces.iter().map(|piece| piece.len()).sum();
        let tail_at = range.start + added;
        let after = before - range.len() + added;
        if after > before {
            self.resize(after);
        }
        let bytes = self.bytes_mut();
        if tail_at != range.end {
            bytes.copy_within(range.end..before, tail_at);
        }
        let mut at = range.start;
        for piece in pieces {
            bytes[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
        if after < before {
            self.resize(after);
        }
    }

    /// Moves the block to newly allocated memory.
    pub fn relocate(&mut self) {
        let (old, layout) = (self.block(), layout::<H, W>(self.len()));
        // SAFETY: the layout's size is not zero.
        let Some(block) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        // SAFETY: both blocks have this layout. Header and word are moved, because the old block is freed
        // without dropping them.
        unsafe {
            block.as_ptr().copy_from_nonoverlapping(old, layout.size());
            dealloc(old, layout);
            self.tagged = block.byte_add(TAG);
        }
    }

    /// Takes the header out and frees the block.
    pub fn into_header(self) -> H {
        let this = ManuallyDrop::new(self);
        let layout = layout::<H, W>(this.len());
        // SAFETY: the header is read once. The rest of the block is dropped and freed here, and `this` is
        // never dropped.
        unsafe {
            let header = (&raw mut (*this.prefix()).header).read();
            (&raw mut (*this.prefix()).word).drop_in_place();
            dealloc(this.block(), layout);
            header
        }
    }

    /// Size of the block in memory, bytes.
    pub fn memory_bytes(&self) -> usize {
        Self::BYTES + self.len()
    }
}

impl<H, W: Word, const TAG: usize> Drop for HeapBlock<H, W, TAG> {
    fn drop(&mut self) {
        let layout = layout::<H, W>(self.len());
        // SAFETY: `new` has initialised the block's prefix, and it is dropped only here. The block was
        // allocated with this layout.
        unsafe {
            (&raw mut (*self.prefix()).header).drop_in_place();
            (&raw mut (*self.prefix()).word).drop_in_place();
            dealloc(self.block(), layout);
        }
    }
}

/// A block of one of two kinds, in eight bytes. `A` and `B` are the header types, `WA` and `WB` the word
/// types.
#[repr(transparent)]
pub struct SmallOrLarge<A, B, WA: Word = (), WB: Word = ()> {
    /// The tagged address of a `HeapBlock<A, WA, 0>` or of a `HeapBlock<B, WB, 1>`.
    tagged: NonNull<u8>,
    owns: PhantomData<(HeapBlock<A, WA, 0>, HeapBlock<B, WB, 1>)>,
}

// SAFETY: a `SmallOrLarge` owns its block as `HeapBlock` does.
unsafe impl<A: Send, B: Send, WA: Word + Send, WB: Word + Send> Send for SmallOrLarge<A, B, WA, WB> {}
// SAFETY: as above.
unsafe impl<A: Sync, B: Sync, WA: Word + Sync, WB: Word + Sync> Sync for SmallOrLarge<A, B, WA, WB> {}

/// The block of a [`SmallOrLarge`], by its kind.
pub enum Kind<X, Y> {
    /// The small form.
    Small(X),
    /// The large form.
    Large(Y),
}

impl<A, B, WA: Word, WB: Word> SmallOrLarge<A, B, WA, WB> {
    /// Wraps a block of the small kind.
    pub fn small(block: HeapBlock<A, WA, 0>) -> Self {
        Self { tagged: ManuallyDrop::new(block).tagged, owns: PhantomData }
    }

    /// Wraps a block of the large kind.
    pub fn large(block: HeapBlock<B, WB, 1>) -> Self {
        Self { tagged: ManuallyDrop::new(block).tagged, owns: PhantomData }
    }

    /// Prefetches the beginning of the block.
    pub fn prefetch(&self) {
        prefetch(self.tagged.as_ptr());
    }

    fn is_small(&self) -> bool {
        self.tagged.addr().get() & 1 == 0
    }

    /// Borrows the block.
    pub fn view(&self) -> Kind<&HeapBlock<A, WA, 0>, &HeapBlock<B, WB, 1>> {
        let this: *const Self = self;
        // SAFETY: `SmallOrLarge` and both kinds of `HeapBlock` consist of one `NonNull<u8>`. Blocks are
        // aligned to more than one byte, so a tag of 0 means that `small` made this value, and 1 that `large`
        // did. The reference lives no longer than the borrow of `self`.
        unsafe {
            if self.is_small() {
                Kind::Small(&*this.cast::<HeapBlock<A, WA, 0>>())
            } else {
                Kind::Large(&*this.cast::<HeapBlock<B, WB, 1>>())
            }
        }
    }

    /// Borrows the block mutably.
    pub fn view_mut(&mut self) -> Kind<&mut HeapBlock<A, WA, 0>, &mut HeapBlock<B, WB, 1>> {
        let is_small = self.is_small();
        let this: *mut Self = self;
        // SAFETY: as for `view`. A `HeapBlock` that a caller puts in place of this one has the same `TAG`,
        // so the kind stays the same.
        unsafe {
            if is_small {
                Kind::Small(&mut *this.cast::<HeapBlock<A, WA, 0>>())
            } else {
                Kind::Large(&mut *this.cast::<HeapBlock<B, WB, 1>>())
            }
        }
    }

    /// Takes the block out.
    pub fn take(self) -> Kind<HeapBlock<A, WA, 0>, HeapBlock<B, WB, 1>> {
        let this = ManuallyDrop::new(self);
        if this.is_small() {
            Kind::Small(HeapBlock { tagged: this.tagged, owns: PhantomData })
        } else {
            Kind::Large(HeapBlock { tagged: this.tagged, owns: PhantomData })
        }
    }
}

impl<A, B, WA: Word, WB: Word> Drop for SmallOrLarge<A, B, WA, WB> {
    fn drop(&mut self) {
        if self.is_small() {
            drop(HeapBlock::<A, WA, 0> { tagged: self.tagged, owns: PhantomData });
        } else {
            drop(HeapBlock::<B, WB, 1> { tagged: self.tagged, owns: PhantomData });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    #[test]
    fn a_block_takes_eight_bytes_in_a_table_and_little_before_its_bytes() {
        assert_eq!(size_of::<Option<HeapBlock<String, u32>>>(), 8);
        assert_eq!(size_of::<SmallOrLarge<(), String, Cell<u32>, Cell<u32>>>(), 8);
        assert_eq!(HeapBlock::<(), ()>::new((), (), &[b"ten bytes!"]).memory_bytes(), 14);
        assert_eq!(HeapBlock::<(), Cell<u32>>::new((), Cell::new(1), &[b"ten bytes!"]).memory_bytes(), 18);
        let with_header =
            HeapBlock::<(u8, Box<u8>), Cell<u32>, 1>::new((1, Box::new(2)), Cell::new(3), &[b"ten bytes!"]);
        assert_eq!(with_header.memory_bytes(), 34);
    }

    #[test]
    fn bytes_behave_like_a_vector() {
        let (mut block, mut model) =
            (HeapBlock::<_, _, 1>::new((), 7u32, &[b"ab", b"", b"cdef"]), b"abcdef".to_vec());
        let mut rng = fastrand::Rng::with_seed(2);
        for step in 0..if cfg!(miri) { 60 } else { 2_000 } {
            let start = rng.usize(..=model.len());
            let end = rng.usize(start..=model.len().min(start + 40));
            let piece = vec![step as u8; rng.usize(..60)];
            block.splice(start..end, &[&piece, b"-"]);
            model.splice(start..end, piece.into_iter().chain(*b"-"));
            assert_eq!((block.bytes(), *block.word()), (&model[..], 7));
        }
        block.resize(3);
        block.resize(6);
        assert_eq!(block.bytes(), [&model[..3], &[0, 0, 0]].concat());
        block.bytes_mut()[5] = 9;
        *block.word_mut() = 8;
        assert_eq!((block.bytes()[5], *block.word(), block.memory_bytes()), (9, 8, 8 + 6));
    }

    #[test]
    fn headers_are_dropped_exactly_once() {
        let counted = Rc::new(());
        drop(HeapBlock::<_, (), 0>::new(counted.clone(), (), &[b"x"]));
        drop(HeapBlock::<_, (), 1>::new(counted.clone(), (), &[b"x"]).into_header());
        let mut value: SmallOrLarge<Rc<()>, Rc<()>> =
            SmallOrLarge::small(HeapBlock::new(counted.clone(), (), &[b"x"]));
        assert!(matches!(value.view(), Kind::Small(block) if block.bytes() == b"x"));
        value = SmallOrLarge::large(HeapBlock::new(counted.clone(), (), &[b"abc"]));
        if let Kind::Large(block) = value.view_mut() {
            block.splice(1..2, &[&[b'y'; 500]]);
            *block.header_mut() = counted.clone();
            block.relocate();
        }
        assert_eq!(Rc::strong_count(&counted), 2);
        assert!(
            matches!(value.view(), Kind::Large(block) if block.len() == 502 && block.bytes()[501] == b'c')
        );
        match value.take() {
            Kind::Large(block) => assert_eq!(block.len(), 502),
            Kind::Small(_) => unreachable!("it was large"),
        }
        drop(SmallOrLarge::<Rc<()>, Rc<()>>::large(HeapBlock::new(counted.clone(), (), &[])));
        assert_eq!(Rc::strong_count(&counted), 1);
    }

    #[test]
    fn a_block_may_be_swapped_or_resized_in_place() {
        let mut value: SmallOrLarge<(), Vec<u8>> = SmallOrLarge::small(HeapBlock::new((), (), &[b"abc"]));
        let mut other = HeapBlock::new((), (), &[b"defg"]);
        if let Kind::Small(block) = value.view_mut() {
            block.resize(5_000);
            std::mem::swap(block, &mut other);
        }
        assert!(matches!(value.view(), Kind::Small(block) if block.bytes() == b"defg"));
        assert_eq!(other.len(), 5_000);
    }
}
