//! The trait that an extension type implements, and the facts that the type states about itself.

use std::borrow::Cow;

use holdfast_ids::FormatLevel;

/// A data type that is stored, logged, replicated and dumped without any code of its own outside its folder.
///
/// The type defines two formats, which are frozen like all others:
/// * An *operation* is one change of a value, as the log records it.
/// * The *items* of a value are its contents, in slot snapshots, copies and DUMP payloads. Digests are
///   computed from the items, so equal values must have equal items, whatever their history.
///
/// Operations and items also come from damaged disks and from clients, so no bytes may cause a panic.
///
/// [`Default`] gives a value without items. Such a value is never stored: an operation on a missing key is
/// applied to the default value, and a value that loses its last item is removed with its key.
///
/// [`Clone`] must be cheap even for a large value, because a checkpoint clones the value while it holds the
/// slot's lock. So keep the contents in shared blocks, and copy a block only when it is changed.
pub trait ExtensionType: Clone + Default + Send + Sync + 'static {
    /// The type's names and numbers.
    const INFO: TypeInfo;

    /// Applies an operation. The result must be the same on every machine, so anything that depends on the
    /// time, on random numbers, on settings or on functions such as `f64::ln` belongs into the operation.
    ///
    /// # Errors
    /// When the operation is malformed or contradicts the value. The value must be unchanged then.
    fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid>;

    /// Classifies an operation without reading all of it. Returns `None` for a kind of operation that this
    /// version does not know, which is then attributed to a newer version instead of to damage.
    fn inspect(operation: &[u8]) -> Option<OperationInfo>;

    /// The operation in a few words, for `holdfast wal dump`.
    ///
    /// # Errors
    /// When the operation is malformed.
    fn describe(operation: &[u8]) -> Result<String, Invalid>;

    /// An upper bound for the bytes that applying the operation copies, if a clone shares all of the value.
    /// That much memory counts as retained by a checkpoint that is in progress.
    fn copied_bytes_max(&self, operation: &[u8]) -> usize;

    /// The number of items.
    fn item_count(&self) -> usize;

    /// The item at `index`, which is below [`Self::item_count`]. An item is never divided, so it should have
    /// at most some tens of kilobytes.
    fn item(&self, index: usize) -> Cow<'_, [u8]>;

    /// Appends the next item. A large value arrives in several parts, and may be saved between two of them.
    /// So the first items of a value must be a valid value with exactly these items. The memory may grow only
    /// in proportion to the item's length, whatever sizes the item announces.
    ///
    /// # Errors
    /// When the item is malformed, or cannot follow the previous items.
    fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid>;

    /// Moves the memory that holds the item at `index` to a new allocation, for defragmentation, and returns
    /// the number of copied bytes. Calling this for all items must move every block that the value owns.
    /// Shared blocks stay where they are, because moving them would keep them in memory twice.
    fn relocate_item(&mut self, index: usize) -> usize;

    /// The value's memory in bytes, including shared blocks. It is called for every change, so it must not
    /// iterate over the value.
    fn memory_bytes(&self) -> usize;

    /// Operations that succeed in this order on the default value, and that leave a small value of several
    /// items. Every kind of operation should occur. The tests of all types and the fuzzer start from them.
    fn sample_operations() -> Vec<Vec<u8>>;
}

/// The names and numbers of an extension type.
#[derive(PartialEq, Eq, Debug)]
pub struct TypeInfo {
    /// The name that the command TYPE returns.
    pub name: &'static str,
    /// The type's folder in `types/`. It is also the name of its commands' group and ACL category.
    pub folder: &'static str,
    /// The number that identifies the type in the log and in encoded values. It is at least
    /// [`Self::FIRST_NUMBER`], and is never reused.
    pub number: u8,
    /// The lowest format level at which values of this type may be written.
    pub format_level: FormatLevel,
    /// The Redis module whose commands the type provides, if clients look for that module.
    pub module: Option<Module>,
}

impl TypeInfo {
    /// Lower numbers are reserved for the built-in types.
    pub const FIRST_NUMBER: u8 = 64;
}

/// An entry of MODULE LIST.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Module {
    /// The module's name.
    pub name: &'static str,
    /// The version whose commands holdfast supports, such as 20803 for 2.8.3.
    pub version: i64,
}

/// What the log and the tools must know about an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperationInfo {
    /// The lowest format level at which the operation may be written.
    pub format_level: FormatLevel,
    /// Whether the operation creates the value, and so depends on no earlier operation.
    pub creates_value: bool,
    /// Whether applying the operation can take far longer than its length suggests.
    pub may_take_long: bool,
}

/// An operation or an item is malformed, or does not fit the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Invalid;
