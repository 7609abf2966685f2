//! Values and types whose Rust type is not known at compile time. The storage layer uses only these.

use std::any::Any;
use std::borrow::Cow;

use crate::contract::{ExtensionType, Invalid, OperationInfo, TypeInfo};

/// An entry in the list of extension types. Its functions are those of [`ExtensionType`] that need no value.
pub struct Registration {
    /// [`ExtensionType::INFO`].
    pub info: &'static TypeInfo,
    /// Makes a value without items.
    pub empty: fn() -> Extension,
    /// [`ExtensionType::inspect`].
    pub inspect: fn(&[u8]) -> Option<OperationInfo>,
    /// [`ExtensionType::describe`].
    pub describe: fn(&[u8]) -> Result<String, Invalid>,
    /// [`ExtensionType::sample_operations`].
    pub sample_operations: fn() -> Vec<Vec<u8>>,
}

impl Registration {
    /// The entry for the type `T`.
    pub const fn of<T: ExtensionType>() -> Self {
        Self {
            info: &T::INFO,
            empty: || Extension::new(T::default()),
            inspect: T::inspect,
            describe: T::describe,
            sample_operations: T::sample_operations,
        }
    }
}

/// The methods of [`ExtensionType`] in a form that can be called through a pointer.
trait AnyValue: Any + Send + Sync {
    fn info(&self) -> &'static TypeInfo;
    fn duplicate(&self) -> Extension;
    fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid>;
    fn copied_bytes_max(&self, operation: &[u8]) -> usize;
    fn item_count(&self) -> usize;
    fn item(&self, index: usize) -> Cow<'_, [u8]>;
    fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid>;
    fn relocate_item(&mut self, index: usize) -> usize;
    fn take(&mut self) -> Extension;
    fn memory_bytes(&self) -> usize;
}

impl<T: ExtensionType> AnyValue for T {
    fn info(&self) -> &'static TypeInfo {
        &T::INFO
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid> {
        ExtensionType::apply(self, operation)
    }

    fn copied_bytes_max(&self, operation: &[u8]) -> usize {
        ExtensionType::copied_bytes_max(self, operation)
    }

    fn item_count(&self) -> usize {
        ExtensionType::item_count(self)
    }

    fn item(&self, index: usize) -> Cow<'_, [u8]> {
        ExtensionType::item(self, index)
    }

    fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid> {
        ExtensionType::push_item(self, item)
    }

    fn relocate_item(&mut self, index: usize) -> usize {
        ExtensionType::relocate_item(self, index)
    }

    fn take(&mut self) -> Extension {
        Extension::new(std::mem::take(self))
    }

    fn memory_bytes(&self) -> usize {
        ExtensionType::memory_bytes(self)
    }
}

/// A value of any extension type. It is boxed twice, because a key's header has room for only one word.
pub struct Extension(Box<Box<dyn AnyValue>>);

impl Extension {
    /// Takes over a value.
    pub fn new(value: impl ExtensionType) -> Self {
        Self(Box::new(Box::new(value)))
    }

    /// The value, if its type is `T`.
    pub fn downcast<T: ExtensionType>(&self) -> Option<&T> {
        (&**self.0 as &dyn Any).downcast_ref()
    }

    /// The names and numbers of the value's type.
    pub fn info(&self) -> &'static TypeInfo {
        self.0.info()
    }

    /// Calls [`ExtensionType::apply`].
    ///
    /// # Errors
    /// When the operation is malformed or contradicts the value. The value is unchanged then.
    pub fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid> {
        self.0.apply(operation)
    }

    /// Calls [`ExtensionType::copied_bytes_max`].
    pub fn copied_bytes_max(&self, operation: &[u8]) -> usize {
        self.0.copied_bytes_max(operation)
    }

    /// The number of items.
    pub fn item_count(&self) -> usize {
        self.0.item_count()
    }

    /// The items, beginning with the item at index `first`.
    pub fn items_from(&self, first: usize) -> impl Iterator<Item = Cow<'_, [u8]>> {
        (first..self.item_count()).map(|index| self.0.item(index))
    }

    /// All items.
    pub fn items(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        self.items_from(0)
    }

    /// Calls [`ExtensionType::push_item`].
    ///
    /// # Errors
    /// When the item is malformed, or cannot follow the previous items.
    pub fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid> {
        self.0.push_item(item)
    }

    /// Calls [`ExtensionType::relocate_item`].
    pub fn relocate_item(&mut self, index: usize) -> usize {
        self.0.relocate_item(index)
    }

    /// Moves the two boxes around the value to newly allocated memory.
    pub fn relocate_boxes(&mut self) {
        *self = AnyValue::take(&mut **self.0);
    }

    /// The value's memory in bytes, including blocks that it shares with clones.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Box<dyn AnyValue>>() + self.0.memory_bytes()
    }
}

impl Clone for Extension {
    fn clone(&self) -> Self {
        self.0.duplicate()
    }
}
