//! FORMAT: the operations of a Bloom filter in the log, and the items of a stored filter. All numbers are
//! little endian.
//!
//! ```text
//! operation = 0 | settings | additions             creates the filter
//!           | 1 | additions
//!           | 2 | header                           creates a filter whose blocks are still to be loaded
//!           | 3 | block…                           loads the next blocks
//! additions = count u16 | shape… | hash u128…      new layers, then elements; each goes to the first layer with room
//!
//! items     = header, block…
//! header    = "holdfast-bloom-1" | settings | elements u64 | count u16 | shape…
//! block     = 4080 bytes of the bits of all layers, one layer after the other; only the last block may be shorter
//! settings  = error rate f64 | expansion u16, 0: the filter does not scale
//! shape     = capacity u32 | slices u8 | bytes of a slice u32
//! ```
//!
//! Clients keep headers that BF.SCANDUMP has returned. The header's first bytes distinguish it from the
//! header of another server, whose bits would mean something else.

use std::num::NonZeroU16;

use holdfast_extension::Invalid;

use crate::hash::ElementHash;
use crate::sizing::{ERROR_RATE_MIN, EXPANSION_MAX, LAYERS_MAX, Settings, Shape};

const CREATE: u8 = 0;
const ADD: u8 = 1;
const LOAD_HEADER: u8 = 2;
const LOAD_BLOCKS: u8 = 3;
const HEADER_START: &[u8] = b"holdfast-bloom-1";
pub(crate) const HASH_BYTES: usize = size_of::<u128>();

/// One change of a filter.
pub(crate) enum Operation<'o> {
    Create(Settings, Additions<'o>),
    Add(Additions<'o>),
    LoadHeader(&'o [u8]),
    LoadBlocks(&'o [u8]),
}

/// Layers and elements that are added to a filter.
pub(crate) struct Additions<'o> {
    pub(crate) shapes: Vec<Shape>,
    pub(crate) hashes: &'o [[u8; HASH_BYTES]],
}

/// Everything about a filter except its bits.
pub(crate) struct Header {
    pub(crate) settings: Settings,
    pub(crate) elements: u64,
    pub(crate) shapes: Vec<Shape>,
}

impl<'o> Operation<'o> {
    /// Whether the operation creates a filter; `None` if this version does not know the kind of operation.
    pub(crate) fn creates_filter(bytes: &[u8]) -> Option<bool> {
        match *bytes.first()? {
            CREATE | LOAD_HEADER => Some(true),
            ADD | LOAD_BLOCKS => Some(false),
            _ => None,
        }
    }

    pub(crate) fn read(mut bytes: &'o [u8]) -> Result<Self, Invalid> {
        match take(&mut bytes)? {
            [CREATE] => Ok(Self::Create(take_settings(&mut bytes)?, Additions::read(bytes)?)),
            [ADD] => Additions::read(bytes).map(Self::Add),
            [LOAD_HEADER] => Ok(Self::LoadHeader(bytes)),
            [LOAD_BLOCKS] => Ok(Self::LoadBlocks(bytes)),
            _ => Err(Invalid),
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Create(settings, additions) => {
                out.push(CREATE);
                put_settings(&mut out, *settings);
                additions.write(&mut out);
            }
            Self::Add(additions) => {
                out.push(ADD);
                additions.write(&mut out);
            }
            Self::LoadHeader(header) => out = [&[LOAD_HEADER], *header].concat(),
            Self::LoadBlocks(blocks) => out = [&[LOAD_BLOCKS], *blocks].concat(),
        }
        out
    }
}

impl<'o> Additions<'o> {
    fn read(mut bytes: &'o [u8]) -> Result<Self, Invalid> {
        let shapes = take_shapes(&mut bytes)?;
        let (hashes, []) = bytes.as_chunks() else { return Err(Invalid) };
        Ok(Self { shapes, hashes })
    }

    fn write(&self, out: &mut Vec<u8>) {
        put_shapes(out, &self.shapes);
        out.extend_from_slice(self.hashes.as_flattened());
    }

    pub(crate) fn hashes(&self) -> impl Iterator<Item = ElementHash> {
        self.hashes.iter().map(|bytes| ElementHash(u128::from_le_bytes(*bytes)))
    }
}

impl Header {
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, Invalid> {
        let mut bytes = bytes.strip_prefix(HEADER_START).ok_or(Invalid)?;
        let settings = take_settings(&mut bytes)?;
        let elements = u64::from_le_bytes(take(&mut bytes)?);
        let shapes = take_shapes(&mut bytes)?;
        if bytes.is_empty() { Ok(Self { settings, elements, shapes }) } else { Err(Invalid) }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = HEADER_START.to_vec();
        put_settings(&mut out, self.settings);
        out.extend(self.elements.to_le_bytes());
        put_shapes(&mut out, &self.shapes);
        out
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Invalid> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(Invalid)?;
    *bytes = rest;
    Ok(*taken)
}

fn put_settings(out: &mut Vec<u8>, settings: Settings) {
    out.extend(settings.error_rate.to_le_bytes());
    out.extend(settings.expansion.map_or(0, NonZeroU16::get).to_le_bytes());
}

fn take_settings(bytes: &mut &[u8]) -> Result<Settings, Invalid> {
    let error_rate = f64::from_le_bytes(take(bytes)?);
    let expansion = u16::from_le_bytes(take(bytes)?);
    if !(ERROR_RATE_MIN..1.0).contains(&error_rate) || expansion > EXPANSION_MAX {
        return Err(Invalid);
    }
    Ok(Settings { error_rate, expansion: NonZeroU16::new(expansion) })
}

fn put_shapes(out: &mut Vec<u8>, shapes: &[Shape]) {
    out.extend((shapes.len() as u16).to_le_bytes());
    for shape in shapes {
        out.extend(shape.capacity.to_le_bytes());
        out.push(shape.slices);
        out.extend(shape.slice_bytes.to_le_bytes());
    }
}

fn take_shapes(bytes: &mut &[u8]) -> Result<Vec<Shape>, Invalid> {
    let count = usize::from(u16::from_le_bytes(take(bytes)?));
    if count > LAYERS_MAX {
        return Err(Invalid);
    }
    let mut take_shape = || {
        let capacity = u32::from_le_bytes(take(bytes)?);
        let [slices] = take(bytes)?;
        let shape = Shape { capacity, slices, slice_bytes: u32::from_le_bytes(take(bytes)?) };
        if capacity > 0 && shape.bytes() > 0 { Ok(shape) } else { Err(Invalid) }
    };
    (0..count).map(|_| take_shape()).collect()
}
