//! LCS: the longest common subsequence of two strings, found by dynamic programming.

use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::append::STRING_BYTES_MAX;
use crate::context::{CommandResult, DataContext};

#[derive(Default)]
struct LcsOptions {
    length: bool,
    indexes: bool,
    with_match_length: bool,
    /// Matches shorter than this are not listed.
    match_length_min: u64,
}

impl LcsOptions {
    fn parse(args: &[&[u8]]) -> CommandResult<Self> {
        let mut options = Self::default();
        let mut args = args.iter().copied();
        while let Some(word) = args.next() {
            match word.to_ascii_lowercase().as_slice() {
                b"len" => options.length = true,
                b"idx" => options.indexes = true,
                b"withmatchlen" => options.with_match_length = true,
                b"minmatchlen" => {
                    let number = args.next().ok_or(CommandError::Syntax)?;
                    options.match_length_min = integer(number)?.max(0).unsigned_abs();
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        if options.length && options.indexes {
            return Err(CommandError::text(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub fn lcs(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut a = itoa::Buffer::new();
    let mut b = itoa::Buffer::new();
    let a = operand(data, arguments[1], &mut a)?;
    let b = operand(data, arguments[2], &mut b)?;
    let options = LcsOptions::parse(&arguments[3..])?;
    let table = Table::new(a, b)?;
    if options.length {
        reply.count(table.length());
        return Ok(());
    }
    let ranges = table.ranges(a, b);
    if options.indexes {
        reply_indexes(reply, &ranges, table.length(), &options);
    } else {
        let subsequence: Vec<u8> =
            ranges.iter().rev().flat_map(|range| &a[range.a..range.a + range.length]).copied().collect();
        reply.bulk(&subsequence);
    }
    Ok(())
}

fn operand<'v>(
    data: &'v LockedSlots<'_>,
    key: &[u8],
    buffer: &'v mut itoa::Buffer,
) -> CommandResult<&'v [u8]> {
    match data.get(key) {
        None => Ok(b""),
        Some(ValueRef::String(string)) => Ok(string.bytes(buffer)),
        Some(_) => Err(CommandError::text("ERR The specified keys must contain string values")),
    }
}

fn reply_indexes(reply: &mut ReplyWriter<'_>, ranges: &[Range], length: usize, options: &LcsOptions) {
    let shown = |range: &&Range| range.length as u64 >= options.match_length_min;
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(ranges.iter().filter(shown).count());
    for range in ranges.iter().filter(shown) {
        reply.array(2 + usize::from(options.with_match_length));
        for start in [range.a, range.b] {
            reply.array(2);
            reply.count(start);
            reply.count(start + range.length - 1);
        }
        if options.with_match_length {
            reply.count(range.length);
        }
    }
    reply.bulk(b"len");
    reply.count(length);
}

/// A run of the subsequence that is contiguous in both strings.
struct Range {
    a: usize,
    b: usize,
    length: usize,
}

/// The length of the longest common subsequence for each pair of prefixes.
struct Table {
    cells: Vec<u32>,
    width: usize,
    height: usize,
}

impl Table {
    fn new(a: &[u8], b: &[u8]) -> CommandResult<Self> {
        let height = a.len() + 1;
        let width = b.len() + 1;
        let cell_count = (height as u64).saturating_mul(width as u64);
        if cell_count.saturating_mul(size_of::<u32>() as u64) > STRING_BYTES_MAX {
            let text = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
            return Err(CommandError::text(text));
        }
        let mut table = Self { cells: vec![0; height * width], width, height };
        for i in 1..height {
            let (above, row) = table.cells[(i - 1) * width..(i + 1) * width].split_at_mut(width);
            for j in 1..width {
                row[j] = if a[i - 1] == b[j - 1] { above[j - 1] + 1 } else { above[j].max(row[j - 1]) };
            }
        }
        Ok(table)
    }

    fn length(&self) -> usize {
        self.cells.last().map_or(0, |&length| length as usize)
    }

    /// The parts of one longest common subsequence, the last part first. As in Redis, it is found from the
    /// strings' ends.
    fn ranges(&self, a: &[u8], b: &[u8]) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        let mut i = self.height - 1;
        let mut j = self.width - 1;
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                match ranges.last_mut() {
                    Some(range) if (range.a, range.b) == (i + 1, j + 1) => {
                        (range.a, range.b, range.length) = (i, j, range.length + 1);
                    }
                    _ => ranges.push(Range { a: i, b: j, length: 1 }),
                }
            } else if self.cells[(i - 1) * self.width + j] > self.cells[i * self.width + j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        ranges
    }
}
