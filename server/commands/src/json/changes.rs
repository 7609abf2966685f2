//! Collects a command's changes to one document, and checks all limits before the first change is made. The
//! checks come first because a mutation that cannot be applied to its document would terminate the process.

use holdfast_json::{BYTES_MAX, DEPTH_MAX, Edit, Json, JsonRef, Match, Path, Place, Step};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::{LockedSlots, Refusal};

use super::access::{budget_for, document, no_key, no_value, path, write_each};
use crate::context::{CommandResult, DataContext};
use crate::results::check_memory;

/// Changes of one document, in the order in which they are made.
#[derive(Default)]
pub(super) struct Changes<'t> {
    edits: Vec<(Place, Edit<'t>)>,
    /// An upper bound on the length of the document's text after the changes.
    text_bytes: usize,
    /// The total size in bytes of the JSON texts that the changes add.
    added_bytes: usize,
    /// The total size in bytes of the paths to the changed values. Each path repeats the names of all objects
    /// that enclose the value.
    place_bytes: usize,
}

impl<'t> Changes<'t> {
    pub fn of(root: Option<JsonRef<'_>>) -> Self {
        Self { text_bytes: root.map_or(0, JsonRef::text_bytes), ..Self::default() }
    }

    /// Adds a change of the value `old`, or the addition of a new member. Values that are replaced or removed
    /// must not be nested in each other.
    pub fn add(&mut self, steps: &[Step<'_>], old: Option<JsonRef<'_>>, edit: Edit<'t>) -> CommandResult {
        if !edit.fits_at_depth(steps.len()) {
            return Err(CommandError::err(format_args!("a document can be nested at most {DEPTH_MAX} deep")));
        }
        let name_bytes = match (old, steps.last()) {
            (None, Some(Step::Name(name))) => name.len() + ",:".len(),
            _ => 0,
        };
        let old_bytes = old.map_or(0, JsonRef::text_bytes);
        let (added, removed) = match &edit {
            Edit::Put(text) => (name_bytes + text.as_str().len(), old_bytes),
            Edit::Remove => (0, old_bytes),
            // The enclosing brackets or quotes are not added to the document, so they are not counted.
            Edit::Splice { values: text, .. } | Edit::Append(text) => (text.as_str().len() - 2, 0),
        };
        let comma = usize::from(added > 0 && matches!(edit, Edit::Splice { .. }));
        self.text_bytes = (self.text_bytes + added + comma).saturating_sub(removed);
        self.added_bytes += added;
        let place = Place::of(steps);
        self.place_bytes += place.as_str().len() + size_of::<(Place, Edit<'_>)>();
        self.edits.push((place, edit));
        check_total(self.added_bytes + self.place_bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Checks the document's new size. Returns how many bytes of memory the changes need.
    pub fn check_size(&self) -> CommandResult<usize> {
        if self.added_bytes > 0 && self.text_bytes > BYTES_MAX {
            Err(CommandError::err(format_args!("a document may take at most {BYTES_MAX} bytes")))
        } else {
            Ok(self.added_bytes + self.place_bytes)
        }
    }

    /// Whether this list of changes is not empty, and would have the same effect if it were applied after the
    /// `earlier` changes. This is the case if no changed value is nested in another changed value, and the
    /// document stays within its size limit after all changes.
    pub fn is_apart_from<'e>(&self, earlier: impl Iterator<Item = &'e Changes<'e>> + Clone) -> bool {
        let is_within = |inner: &Place, outer: &Place| {
            inner.as_str().starts_with(outer.as_str().strip_suffix(']').expect("it is an array"))
        };
        let is_apart =
            |other| self.edits.iter().all(|(own, _)| !is_within(own, other) && !is_within(other, own));
        !self.is_empty()
            && self.text_bytes + earlier.clone().map(|change| change.added_bytes).sum::<usize>() <= BYTES_MAX
            && earlier.flat_map(|change| &change.edits).map(|(place, _)| place).all(is_apart)
    }

    /// Makes the changes in a copy of the document.
    pub fn rehearse(&self, json: &mut Json) {
        for (place, edit) in &self.edits {
            json.edit(place, edit).expect("the changes were made for this document");
        }
    }

    /// Applies the changes without checking any limit.
    pub fn make(&self, data: &mut LockedSlots<'_>, key: &[u8]) -> Result<(), Refusal> {
        if !self.is_empty() {
            data.edit_json(key, &self.edits)?;
        }
        Ok(())
    }

    pub fn check_and_make(&self, data: &mut LockedSlots<'_>, key: &[u8]) -> CommandResult {
        check_memory(data, self.check_size()?)?;
        self.make(data, key)?;
        Ok(())
    }
}

/// Checks the memory that a command's changes take before they are applied, not counting the request itself.
pub(super) fn check_total(bytes: usize) -> CommandResult {
    const MOST: usize = 2 * BYTES_MAX;
    if bytes > MOST {
        Err(CommandError::err(format_args!(
            "the changes of this JSON command would take more than {MOST} bytes of memory. Split the command \
             into smaller ones"
        )))
    } else {
        Ok(())
    }
}

pub(super) fn matches<'d>(path: &'d Path, root: JsonRef<'d>) -> CommandResult<Vec<Match<'d>>> {
    path.matches(root, &mut budget_for(root)).map_err(CommandError::err)
}

/// Removes duplicate matches, and matches that are nested in another match. The result is in reverse document
/// order, so that removing one value does not shift the others.
pub(super) fn outermost(mut matches: Vec<Match<'_>>) -> Vec<Match<'_>> {
    matches.sort_unstable_by(|one, other| one.steps.cmp(&other.steps));
    matches.dedup_by(|later, earlier| later.steps.starts_with(&earlier.steps));
    matches.reverse();
    matches
}

/// A command's answers for the values that its path selects. A value of the wrong type has no answer.
pub(super) struct Answers<'a, R> {
    pub each: Vec<Option<R>>,
    pub is_legacy: bool,
    path: &'a [u8],
}

/// Changes the values that the path `text` selects in the document at the command's key. For each value of
/// the right type, `change` returns the answer and the edits. The edits must not replace an array or an
/// object.
pub(super) fn change_each<'a, 't, R>(
    context: &mut DataContext<'_, '_>,
    text: &'a [u8],
    mut change: impl FnMut(JsonRef<'_>) -> CommandResult<Option<(R, Vec<Edit<'t>>)>>,
) -> CommandResult<Answers<'a, R>> {
    let key = context.arguments[1];
    let path = path(text)?;
    let root = document(context.data, key)?.ok_or_else(no_key)?;
    let found = matches(&path, root)?;
    let mut each = Vec::new();
    let mut edits = Vec::new();
    if found.len() > 1 {
        budget_for(root)
            .spend_on(&Vec::from_iter(found.iter().map(|hit| hit.value)))
            .map_err(CommandError::err)?;
    }
    for found in found {
        let (answer, own) = change(found.value)?.unzip();
        each.push(answer);
        edits.extend(own.map(|own| (found, own)));
    }
    // Sort the edits so that values inside an array are changed before the array's elements are shifted.
    edits.sort_by(|(one, _), (other, _)| other.steps.cmp(&one.steps));
    edits.dedup_by(|(one, _), (other, _)| one.steps == other.steps);
    let mut changes = Changes::of(Some(root));
    for (Match { steps, value }, own) in edits {
        own.into_iter().try_for_each(|edit| changes.add(&steps, Some(value), edit))?;
    }
    changes.check_and_make(context.data, key)?;
    Ok(Answers { each, is_legacy: path.is_legacy, path: text })
}

impl<R> Answers<'_, R> {
    /// The single answer for a path in the legacy syntax (without `$`). If there is no answer, the error
    /// message ends with `wanted`.
    pub fn last(self, wanted: &str) -> CommandResult<R> {
        self.each.into_iter().flatten().next_back().ok_or_else(|| no_value(self.path, wanted))
    }

    /// Writes the answers in the form that the syntax of the path requires.
    pub fn write(
        self,
        reply: &mut ReplyWriter<'_>,
        wanted: &str,
        write: impl Fn(&mut ReplyWriter<'_>, R),
    ) -> CommandResult {
        if self.is_legacy {
            write(reply, self.last(wanted)?)
        } else {
            write_each(reply, self.each.into_iter(), write)
        }
        Ok(())
    }
}
