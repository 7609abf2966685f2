//! Decides what adding elements will do, before anything changes. The command can then check the memory, and
//! either make the whole change or none of it.

use std::collections::HashSet;

use holdfast_extension::ExtensionType;

use crate::filter::{Filter, memory_of};
use crate::format::{Additions, HASH_BYTES, Operation};
use crate::hash::ElementHash;
use crate::sizing::{BYTES_MAX, LAYERS_MAX, Settings, Shape};

/// What adding one element does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The element is new, and is added.
    Added,
    /// The element was added before, or is a false positive.
    Present,
    /// The element is new, but the filter is full and does not scale.
    Full,
    /// The element is new, but another layer would exceed the limits of a filter.
    AtLimit,
}

/// The requested filter would exceed [`BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooLarge;

/// The effect of adding elements to a filter.
pub struct Plan {
    /// The answer for each element, in order.
    pub answers: Vec<Answer>,
    /// The operation that makes the change; `None` if nothing changes.
    pub operation: Option<Vec<u8>>,
    /// The number of bytes by which the filter's memory grows.
    pub growth_bytes: usize,
}

impl Plan {
    /// An upper bound for the memory that planning and logging need for each element.
    pub const ELEMENT_BYTES: usize = 8 * HASH_BYTES;

    /// Plans a new filter whose first layer takes `capacity` elements, at least one.
    ///
    /// # Errors
    /// When the first layer would be too large.
    pub fn create(settings: Settings, capacity: u64, elements: &[&[u8]]) -> Result<Self, TooLarge> {
        let first = settings.shape_of_layer(0, capacity).ok_or(TooLarge)?;
        let filter = Filter::without_layers(settings);
        let mut planner = Planner::new(&filter);
        planner.push_layer(first);
        let answers = planner.add_all(elements);
        let growth_bytes = planner.memory_bytes();
        let operation = Operation::Create(settings, planner.additions()).to_bytes();
        Ok(Self { answers, operation: Some(operation), growth_bytes })
    }

    /// Plans adding elements to an existing filter.
    ///
    /// # Panics
    /// When the filter is not [complete](Filter::is_complete).
    pub fn add(filter: &Filter, elements: &[&[u8]]) -> Self {
        let mut planner = Planner::new(filter);
        let answers = planner.add_all(elements);
        let growth_bytes = planner.memory_bytes() - filter.memory_bytes();
        let operation = (!planner.hashes.is_empty()).then(|| Operation::Add(planner.additions()).to_bytes());
        Self { answers, operation, growth_bytes }
    }
}

/// A filter, and the additions that are planned for it so far.
struct Planner<'f> {
    filter: &'f Filter,
    shapes: Vec<Shape>,
    hashes: Vec<[u8; HASH_BYTES]>,
    /// The capacity and the bytes of bits, including the planned layers.
    capacity: u64,
    bytes: usize,
}

impl<'f> Planner<'f> {
    fn new(filter: &'f Filter) -> Self {
        Self {
            filter,
            shapes: Vec::new(),
            hashes: Vec::new(),
            capacity: filter.capacity(),
            bytes: filter.bytes(),
        }
    }

    fn layer_count(&self) -> usize {
        self.filter.layers().len() + self.shapes.len()
    }

    fn memory_bytes(&self) -> usize {
        memory_of(self.layer_count(), self.bytes)
    }

    fn additions(&self) -> Additions<'_> {
        Additions { shapes: self.shapes.clone(), hashes: &self.hashes }
    }

    fn push_layer(&mut self, shape: Shape) {
        self.shapes.push(shape);
        self.capacity += u64::from(shape.capacity);
        self.bytes += shape.bytes();
    }

    /// The shape of one more layer, or the answer that says why there can be none.
    fn next_shape(&self) -> Result<Shape, Answer> {
        let settings = self.filter.settings();
        let expansion = settings.expansion.ok_or(Answer::Full)?;
        let last = self.shapes.last().or(self.filter.layers().last().map(|layer| &layer.shape));
        let capacity = u64::from(last.expect("a filter has a layer").capacity) * u64::from(expansion.get());
        let fits = |shape: &Shape| self.layer_count() < LAYERS_MAX && self.bytes + shape.bytes() <= BYTES_MAX;
        settings.shape_of_layer(self.layer_count(), capacity).filter(fits).ok_or(Answer::AtLimit)
    }

    fn add_all(&mut self, elements: &[&[u8]]) -> Vec<Answer> {
        // The filter does not contain the planned elements yet, so repetitions are recognised by this set.
        let mut planned = HashSet::new();
        let mut answer = |element: &[u8]| {
            let hash = ElementHash::of(element);
            if planned.contains(&hash) || self.filter.contains_hash(hash) {
                return Answer::Present;
            }
            if self.filter.elements() + self.hashes.len() as u64 == self.capacity {
                match self.next_shape() {
                    Ok(shape) => self.push_layer(shape),
                    Err(answer) => return answer,
                }
            }
            self.hashes.push(hash.0.to_le_bytes());
            if elements.len() > 1 {
                planned.insert(hash);
            }
            Answer::Added
        };
        elements.iter().map(|element| answer(element)).collect()
    }
}
