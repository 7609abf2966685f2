//! Places in a document, and the edits that can be made at a place. The log stores places and edits, so a
//! replay does not evaluate any path or compute any number.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;

use crate::scan::{Item, Items, inner, joined};
use crate::text::{DEPTH_MAX, Text};

/// One step from an array or object to one of its items.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step<'n> {
    /// A step to a member of an object. The string is the compact text of the member's name, with the quotes.
    Name(&'n str),
    /// A step to the array element with this index.
    Index(usize),
}

impl Step<'_> {
    /// Finds the item that this step selects in the text of an array or object.
    pub(crate) fn find(self, text: &str) -> Option<Item<'_>> {
        match self {
            Self::Name(name) if text.starts_with('{') => Items::of(text).find(|item| item.name == name),
            Self::Index(index) if text.starts_with('[') => Items::of(text).nth(index),
            _ => None,
        }
    }
}

/// The steps from a document's root to one value, as a JSON array of names and indexes: `["a",0]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place(Cow<'static, str>);

impl Place {
    /// The whole document.
    pub const ROOT: Self = Self(Cow::Borrowed("[]"));

    /// The place that these steps lead to.
    pub fn of(steps: &[Step<'_>]) -> Self {
        let mut text = String::from("[");
        for step in steps {
            text.extend((text.len() > 1).then_some(','));
            match step {
                Step::Name(name) => text.push_str(name),
                Step::Index(index) => text.push_str(itoa::Buffer::new().format(*index)),
            }
        }
        Self((text + "]").into())
    }

    /// Reads what [`Self::as_str`] has returned.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let place = Self(Text::parse_stored(bytes).ok()?.as_str().to_owned().into());
        let is_valid = place.0.starts_with('[') && place.steps().count() == Items::of(&place.0).count();
        is_valid.then_some(place)
    }

    /// The place as the text of a JSON array.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        Items::of(&self.0).map_while(|item| match &self.0[item.value] {
            name if name.starts_with('"') => Some(Step::Name(name)),
            index => index.parse().ok().map(Step::Index),
        })
    }

    /// The JSONPath that names only this place.
    pub fn to_path(&self) -> String {
        let mut path = String::from("$");
        for item in Items::of(&self.0) {
            write!(path, "[{}]", &self.0[item.value]).expect("a string takes any text");
        }
        path
    }
}

/// A change at one place.
#[derive(Clone, PartialEq, Debug)]
pub enum Edit<'t> {
    /// Replaces the value. A member that is missing is added at the end of its object.
    Put(Cow<'t, Text>),
    /// Removes the member or element.
    Remove,
    /// Replaces some elements of the array.
    Splice {
        /// The index of the first element to replace. It may equal the array's length.
        start: usize,
        /// The number of elements to remove.
        removed: usize,
        /// An array with the new elements.
        values: Cow<'t, Text>,
    },
    /// Appends this string to the string at the place.
    Append(Cow<'t, Text>),
}

/// The error for an edit that cannot be applied: the place does not exist in the document, the value there
/// has a different type, or the result would be nested too deeply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Misfit;

impl Edit<'_> {
    /// Whether the document stays within [`DEPTH_MAX`], if the place has this many steps.
    pub fn fits_at_depth(&self, steps: usize) -> bool {
        match self {
            Self::Put(text) | Self::Splice { values: text, .. } => steps + text.depth() <= DEPTH_MAX,
            Self::Remove | Self::Append(_) => true,
        }
    }

    /// Makes the change in one block of text.
    pub(crate) fn apply_to(&self, text: &mut String, steps: &[Step<'_>]) -> Result<(), Misfit> {
        let mut span = 0..text.len();
        for (number, step) in steps.iter().enumerate() {
            let container = &text[span.clone()];
            let is_last = number + 1 == steps.len();
            let is_empty = container.len() == 2;
            let offset = span.start;
            match (step.find(container), self, step) {
                (Some(Item { start, value, .. }), Self::Remove, _) if is_last => {
                    // Remove one comma, too: the comma before the item, or for the first item the comma after
                    // it.
                    let before = start > 1;
                    let after = start == 1 && value.end + 1 < container.len();
                    let (from, to) = (start - usize::from(before), value.end + usize::from(after));
                    replace(text, offset + from..offset + to, "");
                    return Ok(());
                }
                (Some(item), ..) => span = offset + item.value.start..offset + item.value.end,
                (None, Self::Put(value), Step::Name(name)) if is_last && container.starts_with('{') => {
                    let member = [if is_empty { "" } else { "," }, name, ":", value.as_str()].concat();
                    replace(text, span.end - 1..span.end - 1, &member);
                    return Ok(());
                }
                (None, ..) => return Err(Misfit),
            }
        }
        let old = &text[span.clone()];
        match self {
            Self::Put(value) => replace(text, span, value.as_str()),
            Self::Append(more) if old.starts_with('"') && more.as_str().starts_with('"') => {
                replace(text, span.end - 1..span.end - 1, inner(more.as_str()));
            }
            Self::Splice { start, removed, values }
                if old.starts_with('[') && values.as_str().starts_with('[') =>
            {
                let mut items = Items::of(old);
                let front = items.take_text(*start).ok_or(Misfit)?;
                items.take_text(*removed).ok_or(Misfit)?;
                let array = joined(false, &[front, inner(values.as_str()), items.rest()]);
                replace(text, span, &array);
            }
            Self::Remove | Self::Append(_) | Self::Splice { .. } => return Err(Misfit),
        }
        Ok(())
    }
}

/// Replaces a range of the text. Keeps the spare capacity below an eighth, so that a document's length
/// approximates its memory usage.
fn replace(text: &mut String, range: Range<usize>, new: &str) {
    let length = text.len() - range.len() + new.len();
    if length > text.capacity() {
        text.reserve_exact(length + length / 16 - text.len());
    }
    text.replace_range(range, new);
    if text.capacity() > length + length / 8 {
        text.shrink_to_fit();
    }
}
