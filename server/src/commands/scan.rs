//! What SCAN, HSCAN, SSCAN and ZSCAN share: their options and the form of their reply.

use crate::command_table::arguments::OptionReader;
use crate::command_table::errors::CommandError;
use crate::commands::context::CommandResult;
use crate::glob;
use crate::resp::{Arguments, ReplyWriter};

/// The options COUNT and MATCH.
pub struct ScanOptions<'a> {
    /// Approximate number of elements to visit.
    pub count: usize,
    pattern: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// The default options: about 10 elements, with any name.
    pub const DEFAULT: Self = Self { count: 10, pattern: None };

    /// Parses the options that begin at `arguments[first]`.
    ///
    /// # Errors
    /// Redis's error texts, when an option is unknown or its value is not valid.
    pub fn parse(arguments: Arguments<'a>, first: usize) -> CommandResult<Self> {
        let mut this = Self::DEFAULT;
        let mut options = OptionReader::after(arguments, first);
        while options.next_word().is_some() {
            if !this.take(&mut options)? {
                return Err(options.refuse());
            }
        }
        Ok(this)
    }

    /// Parses the current option. Returns `false` when it is neither COUNT nor MATCH.
    ///
    /// # Errors
    /// Redis's error texts, when the option's value is not valid.
    pub fn take(&mut self, options: &mut OptionReader<'a>) -> CommandResult<bool> {
        if options.is("COUNT") {
            let count = options.integer()?;
            if count < 1 {
                return Err(CommandError::Syntax);
            }
            self.count = usize::try_from(count).unwrap_or(usize::MAX);
        } else if options.is("MATCH") {
            self.pattern = Some(options.value()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether the name matches the pattern.
    pub fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// Writes a scan's reply: the next cursor, and a page of elements. `elements` adds the elements to the page
/// and returns the cursor.
pub fn reply_page(reply: &mut ReplyWriter<'_>, elements: impl FnOnce(&mut Page<'_>) -> u64) {
    let mut bytes = Vec::new();
    let mut page = Page { reply: ReplyWriter::new(&mut bytes, reply.protocol()), length: 0 };
    let cursor = elements(&mut page);
    let length = page.length;
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    reply.array(length);
    reply.raw(&bytes);
}

/// The elements that a scan has found.
pub struct Page<'a> {
    reply: ReplyWriter<'a>,
    length: usize,
}

impl Page<'_> {
    /// Adds an element. If it has two parts (field and value, member and score), call this for each part.
    pub fn push(&mut self, element: &[u8]) {
        self.reply.bulk(element);
        self.length += 1;
    }
}
