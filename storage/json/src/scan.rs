//! Finds the parts of a compact JSON text. Only [`Text`](crate::Text) produces such texts, so they are known
//! to be valid.

use std::ops::Range;

/// The end of the string that begins at `start`.
pub fn string_end(text: &str, start: usize) -> usize {
    let bytes = text.as_bytes();
    let mut at = start + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', &bytes[at..]).expect("a string has an end");
        if bytes[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
}

/// The end of the value that begins at `start`.
pub fn value_end(text: &str, start: usize) -> usize {
    let bytes = text.as_bytes();
    let mut at = start;
    let mut depth = 0;
    while let Some(byte) = bytes.get(at) {
        at = match byte {
            b',' | b']' | b'}' if depth == 0 => break,
            b'"' => string_end(text, at),
            b'[' | b'{' => {
                depth += 1;
                at + 1
            }
            b']' | b'}' => {
                depth -= 1;
                at + 1
            }
            _ => at + 1,
        };
    }
    at
}

/// Whether the text begins an array or an object.
pub fn is_container(text: &str) -> bool {
    text.starts_with(['[', '{'])
}

/// The text of a container without its brackets.
pub fn inner(container: &str) -> &str {
    &container[1..container.len() - 1]
}

/// Builds an array or object from the items in `pieces`. Each piece has the form that [`inner`] returns.
pub fn joined(is_object: bool, pieces: &[&str]) -> String {
    let mut text = String::with_capacity(1 + pieces.iter().map(|piece| piece.len() + 1).sum::<usize>());
    text.push(if is_object { '{' } else { '[' });
    for piece in pieces.iter().filter(|piece| !piece.is_empty()) {
        text.extend((text.len() > 1).then_some(','));
        text.push_str(piece);
    }
    text.push(if is_object { '}' } else { ']' });
    text
}

/// An element of an array, or a member of an object.
pub struct Item<'t> {
    /// The offset at which the item begins in its container.
    pub start: usize,
    /// A member's name, with its quotes. Empty for an element.
    pub name: &'t str,
    pub value: Range<usize>,
}

/// The name of the item that begins at `start`, and where its value begins.
pub fn name_at(text: &str, start: usize, is_object: bool) -> (&str, usize) {
    if !is_object {
        return ("", start);
    }
    let end = string_end(text, start);
    (&text[start..end], end + 1)
}

/// The items of a container. Any other value has none.
#[derive(Clone, Default)]
pub struct Items<'t> {
    pub text: &'t str,
    at: usize,
}

impl<'t> Items<'t> {
    pub fn of(text: &'t str) -> Self {
        Self { text, at: if is_container(text) { 1 } else { text.len() } }
    }

    /// Passes over `count` items, and returns their text. `None` if there are fewer.
    pub fn take_text(&mut self, count: usize) -> Option<&'t str> {
        let start = self.at;
        let Some(last) = count.checked_sub(1) else { return Some("") };
        let end = self.nth(last)?.value.end;
        Some(&self.text[start..end])
    }

    /// The text of the items that are left.
    pub fn rest(&self) -> &'t str {
        self.text.get(self.at..self.text.len().saturating_sub(1)).unwrap_or_default()
    }
}

impl<'t> Iterator for Items<'t> {
    type Item = Item<'t>;

    fn next(&mut self) -> Option<Item<'t>> {
        let start = self.at;
        if start + 1 >= self.text.len() {
            return None;
        }
        let (name, value_start) = name_at(self.text, start, self.text.starts_with('{'));
        let end = value_end(self.text, value_start);
        self.at = end + 1;
        Some(Item { start, name, value: value_start..end })
    }
}
