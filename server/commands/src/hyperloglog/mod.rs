//! HyperLogLog: PFADD PFCOUNT PFMERGE PFDEBUG. It estimates the number of different elements, in 12 KB at
//! most. The stored values are the same as Redis's, byte for byte, and so are the counts.

mod registers;
mod hash;
mod estimate;
mod dense;
mod sparse;
mod sketch;

use std::ops::Range;

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{Expiry, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::StringRef;

use self::registers::{REGISTERS, Registers};
use self::sketch::{COUNT, Sketch};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::distinct::distinct;

/// `PFADD key [element …]`
pub fn pfadd(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let string = data.string(key)?;
    let mut sketch = string.map_or_else(|| Ok(Sketch::empty()), Sketch::read)?;
    let mut is_changed = string.is_none();
    for element in &arguments[2..] {
        is_changed |= sketch.add(element)?;
    }
    if is_changed {
        sketch.invalidate_count();
        let ranges = match string {
            Some(StringRef::Bytes(before)) => changed_ranges(before, sketch.bytes(), key.len()),
            _ => None,
        };
        let value = sketch.into_bytes();
        write(data, key, &value, ranges.as_deref())?;
    }
    reply.integer(is_changed.into());
    Ok(())
}

/// The ranges in which `after` differs from `before`, in steps of 32 bytes. Ranges with at most `gap` bytes
/// between them are joined. `None` when `after` is shorter.
fn changed_ranges(before: &[u8], after: &[u8], gap: usize) -> Option<Vec<Range<usize>>> {
    const STEP: usize = 32;
    if after.len() < before.len() {
        return None;
    }
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for start in (0..after.len()).step_by(STEP) {
        let end = after.len().min(start + STEP);
        if before.get(start..end) == Some(&after[start..end]) {
            continue;
        }
        match ranges.last_mut() {
            Some(last) if start <= last.end + gap => last.end = end,
            _ => ranges.push(start..end),
        }
    }
    Some(ranges)
}

/// Writes the whole `value`, or only its `ranges` if they are given.
fn write(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    value: &[u8],
    ranges: Option<&[Range<usize>]>,
) -> Result<(), Refusal> {
    let Some(ranges) = ranges else {
        data.mutate(&Mutation::SetString { key: key.into(), value: value.into(), expiry: Expiry::Keep })?;
        return Ok(());
    };
    for range in ranges {
        let offset = range.start as u64;
        let bytes = value[range.clone()].into();
        data.mutate(&Mutation::SpliceString { key: key.into(), offset, bytes })?;
    }
    Ok(())
}

/// `PFCOUNT key [key …]`
pub fn pfcount(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    if arguments.len() > 2 {
        let (registers, _) = merged(data, &arguments[1..])?;
        reply.integer(estimate::of_registers(&registers) as i64);
        return Ok(());
    }
    let key = arguments[1];
    let Some(string) = data.string(key)? else {
        reply.integer(0);
        return Ok(());
    };
    let sketch = Sketch::read(string)?;
    if let Some(count) = sketch.cached_count() {
        reply.integer(count as i64);
        return Ok(());
    }
    let count = sketch.count()?;
    if data.may_store_results() {
        let offset = COUNT.start as u64;
        let bytes = count.to_le_bytes().to_vec().into();
        data.mutate(&Mutation::SpliceString { key: key.into(), offset, bytes })?;
    }
    reply.integer(count as i64);
    Ok(())
}

/// The estimated count of `string`; `None` if it is not a valid sketch. Compare sketches by this count:
/// servers may store the same sketch as different bytes.
pub fn count_of(string: StringRef<'_>) -> Option<u64> {
    Sketch::read(string).and_then(|sketch| sketch.count()).ok()
}

/// The highest rank of each register over all keys, and whether any of the sketches is dense.
fn merged(data: &LockedSlots<'_>, keys: &[&[u8]]) -> CommandResult<(Registers, bool)> {
    let mut registers = [0; REGISTERS];
    let mut is_dense = false;
    for key in distinct(keys) {
        if let Some(string) = data.string(key)? {
            let sketch = Sketch::read(string)?;
            is_dense |= sketch.is_dense();
            sketch.merge_into(&mut registers)?;
        }
    }
    Ok((registers, is_dense))
}

/// `PFMERGE destination [key …]`
pub fn pfmerge(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let destination = arguments[1];
    let (registers, is_dense) = merged(data, &arguments[1..])?;
    let mut sketch = data.string(destination)?.map_or_else(|| Ok(Sketch::empty()), Sketch::read)?;
    if is_dense {
        // The merged registers already include the destination's own registers, so overwriting loses nothing.
        sketch.set_dense(&registers);
    } else {
        for (index, &rank) in registers.iter().enumerate().filter(|(_, rank)| **rank > 0) {
            sketch.raise(index, rank)?;
        }
    }
    sketch.invalidate_count();
    let value = sketch.into_bytes();
    write(data, destination, &value, None)?;
    reply.ok();
    Ok(())
}

/// PFDEBUG GETREG|DECODE|ENCODING|TODENSE key
pub fn pfdebug(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let subcommand = arguments[1];
    let key = arguments[2];
    let Some(string) = data.string(key)? else {
        return Err(CommandError::Text("ERR The specified key does not exist".into()));
    };
    let mut sketch = Sketch::read(string)?;
    let was_dense = sketch.is_dense();
    let is = |name| is(subcommand, name);
    if is("GETREG") {
        sketch.make_dense()?;
        let mut registers = [0; REGISTERS];
        sketch.merge_into(&mut registers)?;
        reply.array(REGISTERS);
        registers.iter().for_each(|rank| reply.integer((*rank).into()));
    } else if is("DECODE") {
        let text =
            sketch.runs_as_text().ok_or(CommandError::Text("ERR HLL encoding is not sparse".into()))?;
        reply.bulk(text.as_bytes());
    } else if is("ENCODING") {
        reply.simple(if was_dense { "dense" } else { "sparse" })
    } else if is("TODENSE") {
        sketch.make_dense()?;
        reply.integer((!was_dense).into());
    } else {
        let name = String::from_utf8_lossy(subcommand);
        return Err(CommandError::Text(format!("ERR Unknown PFDEBUG subcommand '{name}'").into()));
    }
    if sketch.is_dense() && !was_dense {
        let value = sketch.into_bytes();
        write(data, key, &value, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
