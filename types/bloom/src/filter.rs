//! The filter, and how operations and items change it.

use std::borrow::Cow;
use std::num::NonZeroU16;

use holdfast_extension::{ExtensionType, FormatLevel, Invalid, Module, OperationInfo, TypeInfo};

use crate::bits::{self, BLOCK_BYTES, Bits, COPIED_BYTES_MAX};
use crate::format::{Additions, HASH_BYTES, Header, Operation};
use crate::hash::ElementHash;
use crate::sizing::{BYTES_MAX, LAYERS_MAX, Settings, Shape};

/// Each added element can copy several blocks, so a longer operation may take milliseconds.
const QUICK_OPERATION_BYTES: usize = 100 * HASH_BYTES;

/// A scalable Bloom filter. The default value has no layers, and stands for a missing key.
#[derive(Clone)]
pub struct Filter {
    settings: Settings,
    layers: Vec<Layer>,
    /// The number of added elements. They fill the layers in order.
    elements: u64,
    /// The bits of all layers. While the filter is being loaded, the last bits are still missing.
    bits: Bits,
}

/// A layer, with its position in the filter.
#[derive(Clone, Copy)]
pub struct Layer {
    /// The layer's dimensions.
    pub shape: Shape,
    /// The capacity of all earlier layers.
    first_element: u64,
    first_byte: usize,
}

impl Layer {
    fn end_element(self) -> u64 {
        self.first_element + u64::from(self.shape.capacity)
    }

    fn bits_of(self, hash: ElementHash) -> impl Iterator<Item = u64> {
        hash.bits(self.shape.slices, self.shape.slice_bytes).map(move |bit| 8 * self.first_byte as u64 + bit)
    }
}

impl Default for Filter {
    fn default() -> Self {
        Self::without_layers(Settings { error_rate: 0.5, expansion: None })
    }
}

/// The memory of a filter with this many layers and bytes of bits.
pub(crate) fn memory_of(layers: usize, bytes: usize) -> usize {
    size_of::<Filter>() + layers * size_of::<Layer>() + bits::memory_of(bytes)
}

impl Filter {
    pub(crate) fn without_layers(settings: Settings) -> Self {
        Self { settings, layers: Vec::new(), elements: 0, bits: Bits::default() }
    }

    /// The settings with which the filter was created.
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// The layers, oldest first.
    pub fn layers(&self) -> &[Layer] {
        &self.layers
    }

    /// The number of added elements.
    pub fn elements(&self) -> u64 {
        self.elements
    }

    /// The number of elements in one of the layers.
    pub fn elements_in(&self, layer: Layer) -> u64 {
        self.elements.min(layer.end_element()).saturating_sub(layer.first_element)
    }

    /// The number of elements that the present layers take.
    pub fn capacity(&self) -> u64 {
        self.layers.last().map_or(0, |layer| layer.end_element())
    }

    /// The size of the bits of all layers.
    pub(crate) fn bytes(&self) -> usize {
        self.layers.last().map_or(0, |layer| layer.first_byte + layer.shape.bytes())
    }

    /// The number of bytes that still have to be loaded.
    pub(crate) fn missing_bytes(&self) -> usize {
        self.bytes() - self.bits.bytes()
    }

    /// Whether all blocks have been loaded. An incomplete filter cannot answer, and takes no elements.
    pub fn is_complete(&self) -> bool {
        self.missing_bytes() == 0
    }

    /// Whether the element was added, or is a false positive.
    ///
    /// # Panics
    /// When the filter is not [complete](Self::is_complete).
    pub fn contains(&self, element: &[u8]) -> bool {
        self.contains_hash(ElementHash::of(element))
    }

    pub(crate) fn contains_hash(&self, hash: ElementHash) -> bool {
        // The newest layer is the largest, so it is the most likely to contain the element.
        self.layers.iter().rev().any(|layer| layer.bits_of(hash).all(|bit| self.bits.is_set(bit)))
    }

    /// Appends layers without their bits, if the filter then has room for `elements` more elements and stays
    /// within its limits.
    fn push_layers(&mut self, shapes: &[Shape], elements: u64) -> Result<(), Invalid> {
        let layers_max = if self.settings.expansion.is_some() { LAYERS_MAX } else { 1 };
        let bytes = self.bytes() + shapes.iter().map(|shape| shape.bytes()).sum::<usize>();
        let capacity = self.capacity() + shapes.iter().map(|shape| u64::from(shape.capacity)).sum::<u64>();
        let is_within_limits =
            (1..=layers_max).contains(&(self.layers.len() + shapes.len())) && bytes <= BYTES_MAX;
        if !is_within_limits || elements > capacity - self.elements {
            return Err(Invalid);
        }
        self.layers.reserve_exact(shapes.len());
        for &shape in shapes {
            self.layers.push(Layer { shape, first_element: self.capacity(), first_byte: self.bytes() });
        }
        Ok(())
    }

    fn add(&mut self, additions: &Additions<'_>) -> Result<(), Invalid> {
        self.push_layers(&additions.shapes, additions.hashes.len() as u64)?;
        self.bits.grow_to(self.bytes());
        for hash in additions.hashes() {
            let layer = self.layers[self.layers.partition_point(|it| it.end_element() <= self.elements)];
            layer.bits_of(hash).for_each(|bit| self.bits.set(bit));
            self.elements += 1;
        }
        Ok(())
    }

    /// A filter whose blocks are still to be loaded.
    pub(crate) fn from_header(header: &[u8]) -> Result<Self, Invalid> {
        let Header { settings, elements, shapes } = Header::read(header)?;
        let mut filter = Self::without_layers(settings);
        filter.push_layers(&shapes, elements)?;
        Ok(Self { elements, ..filter })
    }

    /// Whether the next blocks to be loaded can have this total length.
    pub(crate) fn takes_blocks_of(&self, bytes: usize) -> bool {
        let missing = self.missing_bytes();
        bytes > 0 && (bytes == missing || bytes < missing && bytes.is_multiple_of(BLOCK_BYTES))
    }

    fn load_blocks(&mut self, blocks: &[u8]) -> Result<(), Invalid> {
        if !self.takes_blocks_of(blocks.len()) {
            return Err(Invalid);
        }
        blocks.chunks(BLOCK_BYTES).for_each(|block| self.bits.push_block(block.into()));
        Ok(())
    }
}

impl ExtensionType for Filter {
    const INFO: TypeInfo = TypeInfo {
        name: "MBbloom--",
        folder: "bloom",
        number: 64,
        format_level: FormatLevel::EXTENSION_TYPES,
        module: Some(Module { name: "bf", version: 20800 }),
    };

    fn apply(&mut self, operation: &[u8]) -> Result<(), Invalid> {
        let exists = !self.layers.is_empty();
        match Operation::read(operation)? {
            Operation::Create(settings, additions) if !exists => {
                let mut filter = Self::without_layers(settings);
                filter.add(&additions).map(|()| *self = filter)
            }
            Operation::Add(additions) if exists && self.is_complete() => self.add(&additions),
            Operation::LoadHeader(header) if !exists => self.push_item(header),
            Operation::LoadBlocks(blocks) => self.load_blocks(blocks),
            Operation::Create(..) | Operation::Add(_) | Operation::LoadHeader(_) => Err(Invalid),
        }
    }

    fn inspect(operation: &[u8]) -> Option<OperationInfo> {
        Some(OperationInfo {
            format_level: Self::INFO.format_level,
            creates_value: Operation::creates_filter(operation)?,
            may_take_long: operation.len() > QUICK_OPERATION_BYTES,
        })
    }

    fn describe(operation: &[u8]) -> Result<String, Invalid> {
        let added = |additions: &Additions<'_>| {
            let layers = additions.shapes.iter().map(|shape| format!(", new layer for {}", shape.capacity));
            format!("elements added: {}{}", additions.hashes.len(), String::from_iter(layers))
        };
        Ok(match Operation::read(operation)? {
            Operation::Create(Settings { error_rate, expansion }, additions) => {
                let expansion = expansion.map_or(0, NonZeroU16::get);
                format!(
                    "created with error rate {error_rate} and expansion {expansion}, {}",
                    added(&additions)
                )
            }
            Operation::Add(additions) => added(&additions),
            Operation::LoadHeader(header) => {
                format!("header loaded, elements: {}", Header::read(header)?.elements)
            }
            Operation::LoadBlocks(blocks) => format!("bytes loaded: {}", blocks.len()),
        })
    }

    fn copied_bytes_max(&self, operation: &[u8]) -> usize {
        // Of the existing layers, only the last one gets bits, and it has the most slices. Growing and
        // loading copy at most one more block.
        let slices = self.layers.last().map_or(0, |layer| usize::from(layer.shape.slices));
        (1 + operation.len() / HASH_BYTES * slices) * COPIED_BYTES_MAX
    }

    fn item_count(&self) -> usize {
        usize::from(!self.layers.is_empty()) + self.bits.block_count()
    }

    fn item(&self, index: usize) -> Cow<'_, [u8]> {
        if index > 0 {
            return self.bits.block(index - 1).into();
        }
        let shapes = self.layers.iter().map(|layer| layer.shape).collect();
        Header { settings: self.settings, elements: self.elements, shapes }.to_bytes().into()
    }

    fn push_item(&mut self, item: &[u8]) -> Result<(), Invalid> {
        if self.layers.is_empty() {
            return Self::from_header(item).map(|filter| *self = filter);
        }
        if item.len() > BLOCK_BYTES { Err(Invalid) } else { self.load_blocks(item) }
    }

    fn relocate_item(&mut self, index: usize) -> usize {
        if index > 0 {
            return self.bits.relocate_block(index - 1);
        }
        // Cloning the bits copies only the pointers to their groups.
        *self = self.clone();
        size_of_val(&self.layers[..])
    }

    /// Blocks that are still all zeros count in full, so that filling a layer never needs more memory than
    /// was granted when the layer was added.
    fn memory_bytes(&self) -> usize {
        memory_of(self.layers.len(), self.bits.bytes())
    }

    fn sample_operations() -> Vec<Vec<u8>> {
        let settings = Settings { error_rate: 0.25, expansion: NonZeroU16::new(2) };
        let first = Shape { capacity: 2, slices: 3, slice_bytes: 1 };
        let second = Shape { capacity: 4, slices: 5, slice_bytes: 900 };
        let header = Header { settings, elements: 0, shapes: vec![first] }.to_bytes();
        let hashes = [b"a", b"b", b"c"].map(|element| ElementHash::of(element).0.to_le_bytes());
        let operations = [
            Operation::LoadHeader(&header),
            Operation::LoadBlocks(&[0; 3]),
            Operation::Add(Additions { shapes: Vec::new(), hashes: &hashes[..1] }),
            Operation::Add(Additions { shapes: vec![second], hashes: &hashes[1..] }),
        ];
        operations.iter().map(Operation::to_bytes).collect()
    }
}
