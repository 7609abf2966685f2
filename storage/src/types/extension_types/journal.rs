//! An extension type for this crate's tests: a list of lines. Unlike a type that only grows, it can lose
//! items, and its key with the last one.

use std::borrow::Cow;
use std::sync::Arc;

use holdfast_extension::{ExtensionType, FormatLevel, Invalid, OperationInfo, TypeInfo};

use crate::mutation::{Bin, Mutation};

/// An operation that begins with this byte appends its other bytes as a line.
pub(crate) const PUSH: u8 = b'+';
/// This operation removes the first line.
pub(crate) const POP: u8 = b'-';

#[derive(Clone, Default)]
pub(crate) struct Journal(Vec<Arc<[u8]>>);

/// The mutation that applies an operation to the journal at `key`.
pub(crate) fn mutation<'a>(key: Bin<'a>, operation: impl Into<Vec<u8>>) -> Mutation<'a> {
    Mutation::Extension { key, type_number: Journal::INFO.number.into(), operation: operation.into().into() }
}

impl ExtensionType for Journal {
    const INFO: TypeInfo = TypeInfo {
        name: "journal",
        folder: "journal",
        number: 255,
        format_level: FormatLevel::EXTENSION_TYPES,
        module: None,
    };

    fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid> {
        match operation {
            [PUSH, line @ ..] => self.0.push(line.into()),
            [POP] if !self.0.is_empty() => drop(self.0.remove(0)),
            _ => return Err(Invalid),
        }
        Ok(())
    }

    fn inspect(operation: &[u8]) -> Option<OperationInfo> {
        let format_level = Self::INFO.format_level;
        let info = OperationInfo { format_level, creates_value: false, may_take_long: operation == [POP] };
        matches!(operation, [PUSH | POP, ..]).then_some(info)
    }

    fn describe(operation: &[u8]) -> Result<String, Invalid> {
        Ok(operation.escape_ascii().to_string())
    }

    fn copied_bytes_max(&self, operation: &[u8]) -> usize {
        self.0.first().filter(|_| operation == [POP]).map_or(0, |line| line.len())
    }

    fn item_count(&self) -> usize {
        self.0.len()
    }

    fn item(&self, index: usize) -> Cow<'_, [u8]> {
        Cow::Borrowed(&self.0[index])
    }

    fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid> {
        self.0.push(item.into());
        Ok(())
    }

    fn relocate_item(&mut self, index: usize) -> usize {
        if index == 0 {
            self.0 = self.0.clone();
        }
        self.0[index] = Arc::from(&*self.0[index]);
        self.0[index].len()
    }

    fn memory_bytes(&self) -> usize {
        self.0.iter().map(|line| size_of::<Arc<[u8]>>() + line.len()).sum()
    }

    fn sample_operations() -> Vec<Vec<u8>> {
        ["+one", "+two", "-", "+three"].map(Vec::from).into()
    }
}
