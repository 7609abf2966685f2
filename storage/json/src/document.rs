//! A document in memory. A value of up to 4 KB is one block of text, and so is a string of any length. A
//! larger object or array (a *container*) is a list of parts. A part is a run of small items, or one large
//! item.
//!
//! A clone shares all of this memory. A later change copies only the affected block and the containers on the
//! path to it.

use std::hash::BuildHasher as _;
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::edit::{Edit, Misfit, Place, Step};
use crate::scan::{Items, inner, is_container, joined, name_at, value_end};
use crate::text::{Text, TextError};

/// The maximum size in bytes of a new run (a block of small items). On average, a read or a change scans half
/// of a run.
const RUN_BYTES: usize = if cfg!(test) { 24 } else { 2048 };
/// An array or object with more bytes than this is divided into parts.
const BLOCK_BYTES: usize = 2 * RUN_BYTES;

/// A JSON document. Cloning it takes constant time.
#[derive(Clone)]
pub struct Json(pub(crate) Arc<Node>);

#[derive(Clone)]
pub(crate) enum Node {
    Block(String),
    Wide(Box<Wide>),
}

/// A large array or object.
#[derive(Clone, Default)]
pub(crate) struct Wide {
    pub is_object: bool,
    pub parts: Vec<Part>,
    /// For each member: the hash of its name, and its part's number.
    pub names: HashTable<(u32, u32)>,
    hasher: RandomState,
    /// The position in `parts` of the part with each number.
    pub positions: Vec<u32>,
    pub free_numbers: Vec<u32>,
    /// The sums of the text sizes and of the memory sizes of all parts; see [`Part::sizes`].
    sizes: [usize; 2],
}

#[derive(Clone)]
pub(crate) struct Part {
    /// If the part is one large item, this is the item's name, which is empty in an array. `None` means that
    /// the part is a run of small items, which `json` holds as an array or object.
    pub name: Option<Box<str>>,
    pub json: Json,
    /// The part's number, which stays the same while other parts are added and removed.
    number: u32,
    /// The index of the part's first item in the whole container, and the number of items in the part.
    pub first: usize,
    count: usize,
}

impl Default for Json {
    fn default() -> Self {
        Self::block("null".to_owned())
    }
}

impl Json {
    /// The document with this text.
    pub fn of(text: &Text) -> Self {
        Self::read(text.as_str())
    }

    /// Parses a stored text into a document, as [`Text::parse_stored`] does. To save memory, the temporary
    /// copy that validating a large text produces is freed before the document's blocks are built.
    ///
    /// # Errors
    /// As [`Text::parse_stored`].
    pub fn parse_stored(bytes: &[u8]) -> Result<Self, TextError> {
        let text = Text::parse_stored(bytes)?;
        match str::from_utf8(bytes) {
            Ok(stored) if stored == text.as_str() => {
                drop(text);
                Ok(Self::read(stored))
            }
            _ => Ok(Self::of(&text)),
        }
    }

    fn block(text: String) -> Self {
        Self(Arc::new(Node::Block(text)))
    }

    fn read(text: &str) -> Self {
        let wide = if text.len() > BLOCK_BYTES { read_wide(text, 0).1 } else { None };
        wide.unwrap_or_else(|| Self::block(text.to_owned()))
    }

    /// The length of the document's text in bytes.
    pub fn text_bytes(&self) -> usize {
        match &*self.0 {
            Node::Block(text) => text.len(),
            Node::Wide(wide) => wide.text_bytes(),
        }
    }

    /// The approximate memory usage of the document in bytes, which is known without traversing the document.
    pub fn memory_bytes(&self) -> usize {
        const NAME_BYTES: usize = 16;
        let of_node = match &*self.0 {
            Node::Block(text) => text.len(),
            Node::Wide(wide) => size_of::<Wide>() + wide.sizes[1] + wide.names.len() * NAME_BYTES,
        };
        2 * size_of::<usize>() + size_of::<Node>() + of_node
    }

    /// Applies an edit to the value at `place`.
    ///
    /// # Errors
    /// When the edit cannot be applied to this document. The document is then unchanged.
    pub fn edit(&mut self, place: &Place, edit: &Edit<'_>) -> Result<(), Misfit> {
        let mut steps = Vec::from_iter(place.steps());
        if edit.fits_at_depth(steps.len()) { self.edit_at(&mut steps, edit) } else { Err(Misfit) }
    }

    fn edit_at(&mut self, steps: &mut [Step<'_>], edit: &Edit<'_>) -> Result<(), Misfit> {
        if let ([], Edit::Put(text)) = (&*steps, edit) {
            *self = Self::of(text);
            return Ok(());
        }
        match Arc::make_mut(&mut self.0) {
            Node::Block(text) => {
                edit.apply_to(text, steps)?;
                if text.len() > BLOCK_BYTES && is_container(text) {
                    *self = Self::read(text);
                }
            }
            Node::Wide(wide) => {
                wide.edit(steps, edit)?;
                if wide.text_bytes() <= RUN_BYTES {
                    let mut text = String::with_capacity(wide.text_bytes());
                    wide.write(&mut |piece| text.push_str(piece));
                    *self = Self::block(text);
                }
            }
        }
        Ok(())
    }

    /// Calls `each` with consecutive pieces of the document's text.
    pub fn write(&self, each: &mut dyn FnMut(&str)) {
        match &*self.0 {
            Node::Block(text) => each(text),
            Node::Wide(wide) => wide.write(each),
        }
    }
}

/// Reads the value that begins at `start`, in one pass. Returns the value's end, and also the value itself if
/// it is large enough to be divided into parts.
fn read_wide(text: &str, start: usize) -> (usize, Option<Json>) {
    if !is_container(&text[start..]) {
        return (value_end(text, start), None);
    }
    let (end, parts) = read_parts(text, start, BLOCK_BYTES);
    let wide = |parts| {
        let mut wide = Wide { is_object: text[start..].starts_with('{'), ..Wide::default() };
        wide.replace_parts(0..0, parts);
        Json(Arc::new(Node::Wide(Box::new(wide))))
    };
    (end, parts.map(wide))
}

/// Divides the array or object that begins at `start` into parts, if it has more than `bytes_min` bytes.
/// Returns the offset of its end, and the parts.
fn read_parts(text: &str, start: usize, bytes_min: usize) -> (usize, Option<Vec<Part>>) {
    let is_object = text[start..].starts_with('{');
    let mut parts = Vec::new();
    let mut at = start + 1;
    let mut run = 0..0;
    let mut count = 0;
    let end_run = |parts: &mut Vec<Part>, run: Range<usize>, count: usize| {
        if count > 0 {
            let json = Json::block(joined(is_object, &[&text[run]]));
            parts.push(Part { name: None, json, number: 0, first: 0, count });
        }
    };
    while !text[at..].starts_with([']', '}']) {
        let (name, value_start) = name_at(text, at, is_object);
        let (end, wide) = read_wide(text, value_start);
        if count == 0 || end - run.start > RUN_BYTES {
            end_run(&mut parts, run, count);
            run = at..at;
            count = 0;
        }
        if end - at > RUN_BYTES {
            let json = wide.unwrap_or_else(|| Json::block(text[value_start..end].to_owned()));
            parts.push(Part { name: Some(name.into()), json, number: 0, first: 0, count: 1 });
        } else {
            run.end = end;
            count += 1;
        }
        at = end + usize::from(text[end..].starts_with(','));
    }
    let is_divided = at + 1 - start > bytes_min;
    end_run(&mut parts, run, if is_divided { count } else { 0 });
    (at + 1, is_divided.then_some(parts))
}

impl Part {
    /// If the part is a run of small items, returns the text of an array or object with these items.
    pub fn run(&self) -> Option<&str> {
        match (&self.name, &*self.json.0) {
            (None, Node::Block(text)) => Some(text),
            _ => None,
        }
    }

    /// The length of the part's items as text, including one extra comma, and the part's memory usage. Both
    /// are in bytes.
    fn sizes(&self) -> [usize; 2] {
        let name = self.name.as_deref().unwrap_or_default();
        let json = &self.json;
        let text = match self.name {
            None => json.text_bytes() - 1,
            Some(_) => name.len() + usize::from(!name.is_empty()) + json.text_bytes() + 1,
        };
        [text, size_of::<Self>() + name.len() + json.memory_bytes()]
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        Items::of(self.run().unwrap_or_default()).map(|item| item.name).chain(self.name.as_deref())
    }
}

/// Spreads the 32 stored bits of a hash over the 64 bits that the hash table uses.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Wide {
    pub fn text_bytes(&self) -> usize {
        2.max(1 + self.sizes[0])
    }

    /// Number of items.
    pub fn count(&self) -> usize {
        self.parts.last().map_or(0, |last| last.first + last.count)
    }

    pub fn write(&self, each: &mut dyn FnMut(&str)) {
        each(if self.is_object { "{" } else { "[" });
        for part in &self.parts {
            each(if part.first == 0 { "" } else { "," });
            match (&part.name, part.run()) {
                (_, Some(run)) => each(inner(run)),
                (name, None) => {
                    name.iter().filter(|_| self.is_object).flat_map(|name| [name, ":"]).for_each(&mut *each);
                    part.json.write(each);
                }
            }
        }
        each(if self.is_object { "}" } else { "]" });
    }

    /// The position of the first part that contains an item with this index or a higher one.
    pub fn position_of(&self, index: usize) -> usize {
        self.parts.partition_point(|part| part.first + part.count <= index)
    }

    /// Finds the item that `step` selects. Returns the position of the part that contains the item, and the
    /// step that selects the item within that part.
    pub fn locate<'n>(&self, step: Step<'n>) -> Option<(usize, Step<'n>)> {
        match step {
            Step::Index(index) if !self.is_object => {
                let position = self.position_of(index);
                Some((position, Step::Index(index - self.parts.get(position)?.first)))
            }
            Step::Index(_) => None,
            Step::Name(name) => {
                let hash = self.hasher.hash_one(name) as u32;
                let position_of = |number: u32| self.positions[number as usize] as usize;
                let has_it = |&(known, number): &(u32, u32)| {
                    known == hash && self.parts[position_of(number)].names().any(|own| own == name)
                };
                self.names.find(spread(hash), has_it).map(|(_, number)| (position_of(*number), step))
            }
        }
    }

    fn edit(&mut self, steps: &mut [Step<'_>], edit: &Edit<'_>) -> Result<(), Misfit> {
        let (Some(&step), is_last) = (steps.first(), steps.len() == 1) else { return self.splice(edit) };
        let is_object = self.is_object;
        let item =
            |name: &str, value: &Text| [name, if is_object { ":" } else { "" }, value.as_str()].concat();
        let Some((position, inner_step)) = self.locate(step).or_else(|| self.admit(steps, edit)) else {
            let (Step::Name(name), Edit::Put(value), true) = (step, edit, is_object && is_last) else {
                return Err(Misfit);
            };
            self.replace(self.parts.len()..self.parts.len(), &item(name, value));
            return Ok(());
        };
        steps[0] = inner_step;
        let part = &mut self.parts[position];
        let own = position..position + 1;
        let before = part.sizes();
        match (&part.name, edit) {
            // Dividing the run again would hash all its names, so the item is removed in place until the run
            // has become short.
            (None, Edit::Remove) if is_last && part.count > 1 && before[0] > RUN_BYTES / 4 => {
                let Node::Block(run) = Arc::make_mut(&mut part.json.0) else { unreachable!("it is a run") };
                edit.apply_to(run, steps)?;
                let number = part.number;
                let after = part.sizes();
                part.count -= 1;
                if let Step::Name(name) = step {
                    let hash = self.hasher.hash_one(name) as u32;
                    let entry = self.names.find_entry(spread(hash), |known| *known == (hash, number));
                    entry.expect("every name is in the table").remove();
                }
                self.parts[own.end..].iter_mut().for_each(|later| later.first -= 1);
                self.sizes = [0, 1].map(|index| self.sizes[index] + after[index] - before[index]);
                return Ok(());
            }
            (_, Edit::Remove) if is_last => {
                let mut run = part.run().unwrap_or("[]").to_owned();
                if part.name.is_none() {
                    edit.apply_to(&mut run, steps)?;
                }
                self.replace(own, inner(&run));
                return Ok(());
            }
            (Some(name), Edit::Put(value)) if is_last && value.as_str().len() < RUN_BYTES / 2 => {
                let item = item(name, value);
                self.replace(own, &item);
                return Ok(());
            }
            (Some(_), _) => part.json.edit_at(&mut steps[1..], edit)?,
            (None, _) => match Arc::make_mut(&mut part.json.0) {
                Node::Block(run) => edit.apply_to(run, steps)?,
                Node::Wide(_) => unreachable!("a run is a block"),
            },
        }
        let after = part.sizes();
        let long_run = part.run().filter(|run| run.len() > BLOCK_BYTES);
        self.sizes = [0, 1].map(|index| self.sizes[index] + after[index] - before[index]);
        if let Some(run) = long_run.map(str::to_owned) {
            self.replace(own, inner(&run));
        }
        Ok(())
    }

    /// Counts a new member as part of the last run of small items, if that run has room. The caller has to
    /// add the member to the run. This avoids dividing the run again, which would hash all its names for each
    /// new member.
    fn admit<'n>(&mut self, steps: &[Step<'n>], edit: &Edit<'_>) -> Option<(usize, Step<'n>)> {
        let (&[Step::Name(name)], Edit::Put(value), true) = (steps, edit, self.is_object) else {
            return None;
        };
        let last = self.parts.last_mut()?;
        last.run().filter(|run| run.len() + name.len() + value.as_str().len() < RUN_BYTES)?;
        let hash = self.hasher.hash_one(name) as u32;
        self.names.insert_unique(spread(hash), (hash, last.number), |(hash, _)| spread(*hash));
        last.count += 1;
        Some((self.parts.len() - 1, Step::Name(name)))
    }

    fn splice(&mut self, edit: &Edit<'_>) -> Result<(), Misfit> {
        let Edit::Splice { start, removed, values } = edit else { return Err(Misfit) };
        let is_array = !self.is_object && values.as_str().starts_with('[');
        let end = start.checked_add(*removed).filter(|end| is_array && *end <= self.count()).ok_or(Misfit)?;
        let range = self.position_of(*start)..self.parts.partition_point(|part| part.first < end);
        // A bound of the range can fall inside a part only if that part is a run of small items.
        let cut = |part: Option<&Part>, index: usize| {
            let mut items = Items::of(part?.run()?);
            Some([items.take_text(index - part?.first)?, items.rest()].map(str::to_owned))
        };
        let [front, _] = cut(self.parts[range.clone()].first(), *start).unwrap_or_default();
        let [_, back] = cut(self.parts[range.clone()].last(), end).unwrap_or_default();
        self.replace(range, inner(&joined(false, &[&front, inner(values.as_str()), &back])));
        Ok(())
    }

    /// Replaces these parts by the items in `items`. Short neighbouring runs are merged with the new items
    /// and divided again, so that runs do not become ever smaller.
    fn replace(&mut self, range: Range<usize>, items: &str) {
        let short =
            |part: Option<&'_ Part>| part.and_then(Part::run).is_some_and(|run| run.len() < RUN_BYTES);
        let before = self.parts[..range.start].last();
        let after = self.parts.get(range.end);
        let [front, back] =
            [before, after].map(|part| part.filter(|_| short(part)).and_then(Part::run).map(inner));
        let text = joined(self.is_object, &[front.unwrap_or_default(), items, back.unwrap_or_default()]);
        let range = range.start - usize::from(front.is_some())..range.end + usize::from(back.is_some());
        self.replace_parts(range, read_parts(&text, 0, 0).1.unwrap_or_default());
    }

    fn replace_parts(&mut self, range: Range<usize>, mut new: Vec<Part>) {
        let Self { is_object, parts, names, hasher, positions, free_numbers, sizes } = self;
        let is_object = *is_object;
        for part in &parts[range.clone()] {
            for hash in part.names().take_while(|_| is_object).map(|name| hasher.hash_one(name) as u32) {
                let entry = names.find_entry(spread(hash), |known| *known == (hash, part.number));
                entry.expect("every name is in the table").remove();
            }
            free_numbers.push(part.number);
            *sizes = [0, 1].map(|index| sizes[index] - part.sizes()[index]);
        }
        for part in &mut new {
            part.number = free_numbers.pop().unwrap_or(positions.len() as u32);
            positions.resize(positions.len().max(part.number as usize + 1), 0);
            for hash in part.names().take_while(|_| is_object).map(|name| hasher.hash_one(name) as u32) {
                names.insert_unique(spread(hash), (hash, part.number), |(hash, _)| spread(*hash));
            }
            *sizes = [0, 1].map(|index| sizes[index] + part.sizes()[index]);
        }
        if names.len() < names.capacity() / 8 {
            names.shrink_to_fit(|(hash, _)| spread(*hash));
        }
        let mut first = parts[..range.start].last().map_or(0, |last| last.first + last.count);
        parts.splice(range.clone(), new);
        for (position, part) in parts.iter_mut().enumerate().skip(range.start) {
            positions[part.number as usize] = position as u32;
            part.first = first;
            first += part.count;
        }
    }
}
