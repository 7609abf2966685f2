//! What SCAN, CLUSTERSCAN, HSCAN, SSCAN and ZSCAN share: their options and the form of their reply.

use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::glob;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::keyspace::KeyRef;
use holdfast_storage::types::key_hash::{cursor_of, position_of};

use crate::context::CommandResult;

/// What a scan walks over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scanned {
    /// SCAN and CLUSTERSCAN.
    Keys,
    /// HSCAN.
    Hash,
    /// SSCAN.
    Set,
    /// ZSCAN.
    SortedSet,
}

/// The options COUNT, MATCH, TYPE, NOVALUES and NOSCORES.
pub struct ScanOptions<'a> {
    /// Approximate number of elements to visit.
    pub count: usize,
    /// The pattern of MATCH.
    pub pattern: Option<&'a [u8]>,
    /// Whether the values of fields, or the scores of members, are left out.
    pub only_names: bool,
    type_name: Option<&'a [u8]>,
    scanned: Scanned,
}

impl<'a> ScanOptions<'a> {
    /// The default options: about 10 elements, with any name.
    pub fn new(scanned: Scanned) -> Self {
        Self { count: 10, pattern: None, only_names: false, type_name: None, scanned }
    }

    /// Parses the options that begin at `arguments[first]`.
    ///
    /// # Errors
    /// Redis's error texts, when an option is unknown or its value is not valid.
    pub fn parse(arguments: Arguments<'a>, first: usize, scanned: Scanned) -> CommandResult<Self> {
        let mut this = Self::new(scanned);
        let mut options = OptionReader::after(arguments, first);
        while options.next_word().is_some() {
            if !this.take(&mut options)? {
                return Err(options.refuse());
            }
        }
        Ok(this)
    }

    /// Parses the current option. Returns `false` when it is not a scan option.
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
        } else if options.is("TYPE") && self.scanned == Scanned::Keys {
            self.type_name = Some(options.value()?);
        } else if options.is("NOVALUES") {
            self.take_only_names(Scanned::Hash, "ERR NOVALUES option can only be used in HSCAN")?;
        } else if options.is("NOSCORES") {
            self.take_only_names(Scanned::SortedSet, "ERR NOSCORES option can only be used in ZSCAN")?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn take_only_names(&mut self, allowed: Scanned, refusal: &'static str) -> CommandResult {
        self.only_names = true;
        if self.scanned == allowed { Ok(()) } else { Err(CommandError::Text(refusal.into())) }
    }

    /// Whether the key matches the pattern, and its value has the wanted type.
    pub fn wants_key(&self, found: KeyRef<'_>) -> bool {
        self.type_name.is_none_or(|name| is(name, found.value_type().name())) && self.wants(found.key())
    }

    /// Whether the name matches the pattern.
    pub fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// Writes a scan's reply: the next cursor, and a page of elements. `elements` adds the elements to the page
/// and returns the cursor.
pub fn reply_page(reply: &mut ReplyWriter<'_>, elements: impl FnOnce(&mut Page<'_>) -> u64) {
    reply_page_with_text(reply, |page| elements(page).to_string());
}

/// The number of bits in a cursor. It is limited because JavaScript and Lua store a cursor in a double.
pub const BITS: u32 = f64::MANTISSA_DIGITS;

/// As [`reply_page`], for HSCAN, SSCAN and ZSCAN. The client's `cursor` is decoded to a scan position, which
/// is passed to `elements`. `elements` returns the next position.
pub fn reply_elements(
    reply: &mut ReplyWriter<'_>,
    cursor: u64,
    elements: impl FnOnce(&mut Page<'_>, u64) -> u64,
) {
    reply_page(reply, |page| cursor_of(elements(page, position_of(cursor, BITS)), BITS));
}

/// As [`reply_page`], for a cursor that is not a number.
pub fn reply_page_with_text(reply: &mut ReplyWriter<'_>, elements: impl FnOnce(&mut Page<'_>) -> String) {
    let mut bytes = Vec::new();
    let mut page = Page { reply: ReplyWriter::new(&mut bytes, reply.protocol()), length: 0 };
    let cursor = elements(&mut page);
    let length = page.length;
    reply.array(2);
    reply.bulk(cursor.as_bytes());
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
