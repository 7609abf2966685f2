//! Finds the values that a path selects, in document order.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::syntax::{Filter, Operand, Path, PathError, Segment, Selector};
use crate::edit::Step;
use crate::text::Number;
use crate::view::{JsonRef, Kind};

/// Limits the time and memory that one command spends on paths. A short path can select each value millions
/// of times.
pub struct Budget {
    /// The remaining steps. A step is one value, or 16 scanned bytes, and takes about 10 ns.
    steps: usize,
    /// The remaining memory for storing matches, in bytes.
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps: 10_000_000, bytes: 64 << 20 }
    }
}

impl Budget {
    /// Adds enough budget for a few traversals of this document.
    pub fn grant(&mut self, root: JsonRef<'_>) {
        self.steps += 4 * root.text_bytes();
    }

    /// How many steps of about 10 ns are left.
    pub fn steps_left(&self) -> usize {
        self.steps
    }

    /// Deducts the cost of one traversal of each of these values.
    ///
    /// # Errors
    /// When the budget does not suffice.
    pub fn spend_on(&mut self, values: &[JsonRef<'_>]) -> Result<(), PathError> {
        self.spend(values.iter().map(|value| value.text_bytes() / 4).sum(), 0)
    }

    fn spend(&mut self, steps: usize, bytes: usize) -> Result<(), PathError> {
        let left = self.steps.checked_sub(steps).zip(self.bytes.checked_sub(bytes));
        (self.steps, self.bytes) = left.ok_or(PathError::TooCostly)?;
        Ok(())
    }
}

/// A value that a path selects, together with its location.
pub struct Match<'d> {
    /// The steps from the root to the value.
    pub steps: Vec<Step<'d>>,
    /// The selected value.
    pub value: JsonRef<'d>,
}

impl Path {
    /// The values that the path names.
    ///
    /// # Errors
    /// When the budget does not suffice.
    pub fn values<'d>(
        &'d self,
        root: JsonRef<'d>,
        budget: &mut Budget,
    ) -> Result<Vec<JsonRef<'d>>, PathError> {
        let mut found = Vec::new();
        self.for_each_value(root, budget, |value| found.push(value))?;
        Ok(found)
    }

    /// Passes each of the [`Self::values`] to `keep`. The budget is charged for storing them.
    ///
    /// # Errors
    /// When the budget does not suffice.
    pub fn for_each_value<'d>(
        &'d self,
        root: JsonRef<'d>,
        budget: &mut Budget,
        mut keep: impl FnMut(JsonRef<'d>),
    ) -> Result<(), PathError> {
        Walk { root, budget, steps: SmallVec::new() }.visit(&self.segments, root, &mut |_, value| {
            keep(value);
            size_of::<JsonRef<'_>>()
        })
    }

    /// As [`Self::values`], but also returns the location of each value.
    ///
    /// # Errors
    /// When the budget does not suffice.
    pub fn matches<'d>(
        &'d self,
        root: JsonRef<'d>,
        budget: &mut Budget,
    ) -> Result<Vec<Match<'d>>, PathError> {
        let mut found = Vec::new();
        Walk { root, budget, steps: SmallVec::new() }.visit(&self.segments, root, &mut |steps, value| {
            found.push(Match { steps: steps.to_vec(), value });
            // The caller will compare the member names in the locations of the matches. That work is deducted
            // from the budget only for very long names.
            let names =
                steps.iter().map(|step| if let Step::Name(name) = step { name.len() / 256 * 64 } else { 0 });
            size_of::<Match<'_>>() + size_of_val(steps) + names.sum::<usize>()
        })?;
        Ok(found)
    }
}

struct Walk<'d, 'b> {
    root: JsonRef<'d>,
    budget: &'b mut Budget,
    steps: SmallVec<Step<'d>, 4>,
}

/// A callback that receives a match, and returns how many bytes of memory the match has cost.
type Found<'f, 'd> = &'f mut dyn FnMut(&[Step<'d>], JsonRef<'d>) -> usize;

impl<'d> Walk<'d, '_> {
    fn visit(
        &mut self,
        path: &'d [Segment],
        value: JsonRef<'d>,
        found: Found<'_, 'd>,
    ) -> Result<(), PathError> {
        let Some((segment, rest)) = path.split_first() else {
            return self.budget.spend(1, found(&self.steps, value));
        };
        for selector in &segment.selectors {
            self.budget.spend(1 + value.scanned_bytes() / 16, 0)?;
            let one = match *selector {
                Selector::Name(ref name) => Some(Step::Name(name.as_str())),
                Selector::Index(index) => from_end(index, value).ok().map(Step::Index),
                Selector::Slice { start, end, stride } if value.kind() == Kind::Array => {
                    let bound = |index| from_end(index, value).unwrap_or(0);
                    let start = start.map_or(0, bound);
                    let end = end.map_or(usize::MAX, bound);
                    for (number, item) in value.items_from(start).take(end.saturating_sub(start)).enumerate()
                    {
                        self.budget.spend(1, 0)?;
                        if number % stride == 0 {
                            self.enter(item, rest, found)?;
                        }
                    }
                    None
                }
                Selector::Slice { .. } => None,
                Selector::All => {
                    value.items().try_for_each(|item| self.enter(item, rest, found)).map(|()| None)?
                }
                Selector::Filter(ref filter) => {
                    for item in value.items() {
                        if self.holds(filter, item.1)? {
                            self.enter(item, rest, found)?;
                        }
                    }
                    None
                }
            };
            if let Some(item) = one.and_then(|step| Some((step, value.get(step)?))) {
                self.enter(item, rest, found)?;
            }
        }
        if segment.is_recursive {
            value.items().try_for_each(|item| self.enter(item, path, found))
        } else {
            Ok(())
        }
    }

    fn enter(
        &mut self,
        (step, value): (Step<'d>, JsonRef<'d>),
        path: &'d [Segment],
        found: Found<'_, 'd>,
    ) -> Result<(), PathError> {
        self.budget.spend(value.text_bytes().min(4096) / 64, 0)?;
        self.steps.push(step);
        self.visit(path, value, found)?;
        self.steps.pop();
        Ok(())
    }

    fn holds(&mut self, filter: &'d Filter, current: JsonRef<'d>) -> Result<bool, PathError> {
        self.budget.spend(1, 0)?;
        match filter {
            Filter::Any(parts) | Filter::All(parts) => {
                let decisive = matches!(filter, Filter::Any(_));
                for part in parts {
                    if self.holds(part, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Not(inner) => self.holds(inner, current).map(|holds| !holds),
            Filter::Exists(Operand::Literal(text)) => Ok(text.root().as_bool() == Some(true)),
            Filter::Exists(operand) => Ok(self.first_and_count(operand, current)?.1 > 0),
            Filter::Compare(left, orders, right) => {
                let left = self.first_and_count(left, current)?;
                let right = self.first_and_count(right, current)?;
                let ((Some(left), 1), (Some(right), 1)) = (left, right) else {
                    // As in RFC 9535, only `!=` is true when a value is compared with a missing value.
                    return Ok(orders.contains(&None) && left.0.is_some() != right.0.is_some());
                };
                // Containers of equal length are compared item by item, and strings are compared without
                // their escapes.
                let is_deep = left.scanned_bytes() > 0 && left.text_bytes() == right.text_bytes();
                let bytes = left.text_bytes() + right.text_bytes();
                self.budget.spend(if is_deep { 16 * bytes } else { bytes }, 0)?;
                Ok(orders.contains(&order(left, right)))
            }
        }
    }

    fn first_and_count(
        &mut self,
        operand: &'d Operand,
        current: JsonRef<'d>,
    ) -> Result<(Option<JsonRef<'d>>, usize), PathError> {
        let (path, start) = match operand {
            Operand::Literal(text) => return Ok((Some(text.root()), 1)),
            Operand::Current(path) => (path, current),
            Operand::Root(path) => (path, self.root),
        };
        let mut first = None;
        let mut count = 0;
        self.visit(path, start, &mut |_, value| {
            (first, count) = (first.or(Some(value)), count + 1);
            0
        })?;
        Ok((first, count))
    }
}

/// Converts an index that may count from the end into an index from the front. Fails if the index lies before
/// the first element.
fn from_end(index: i64, array: JsonRef<'_>) -> Result<usize, std::num::TryFromIntError> {
    usize::try_from(if index < 0 { index + array.count() as i64 } else { index })
}

fn order(left: JsonRef<'_>, right: JsonRef<'_>) -> Option<Ordering> {
    match (left.as_number(), right.as_number()) {
        (Some(Number::Integer(left)), Some(Number::Integer(right))) => Some(left.cmp(&right)),
        (Some(left), Some(right)) => left.to_f64().partial_cmp(&right.to_f64()),
        _ if left.kind() == Kind::String && right.kind() == Kind::String => {
            Some(left.as_str().cmp(&right.as_str()))
        }
        _ => left.is_same(right).then_some(Ordering::Equal),
    }
}
