//! Looks for Lua's patterns in texts, by the rules of the manual of Lua 5.1 (§5.4.1). What the manual leaves
//! open is as in Lua's own functions; `tests.rs` compares both. A search can be interrupted, because some
//! patterns would keep it busy for years.

use std::ffi::CStr;

use memchr::memchr;

/// Most captures in a pattern, as in Lua.
const CAPTURES_MAX: usize = 32;
/// The search asks whether it may go on after this many steps. A step is the comparison of one character, so
/// this takes well below a millisecond.
const STEPS_UNASKED: usize = 1 << 16;

/// Why a search ended before there was a result.
#[derive(PartialEq, Eq, Debug)]
pub enum SearchError {
    /// The pattern is not valid; in Lua's words.
    Malformed(&'static CStr),
    /// The search was told to end.
    Interrupted,
}

impl From<&'static CStr> for SearchError {
    fn from(problem: &'static CStr) -> Self {
        Self::Malformed(problem)
    }
}

/// What a pair of parentheses has captured. Positions count from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Capture {
    /// It began here, and the pattern does not say where it ends.
    Unfinished(usize),
    /// `()`: this position.
    Position(usize),
    /// The text from the first position to before the second one.
    Text(usize, usize),
}

/// Looks for one pattern in one text.
pub struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: [Capture; CAPTURES_MAX],
    captured: usize,
    /// Steps until it asks again whether it may go on.
    steps_left: usize,
    may_go_on: fn() -> bool,
}

/// Where a match ends; `None`: there is no match.
type Matched = Result<Option<usize>, SearchError>;

impl<'a> Search<'a> {
    /// Prepares a search. It ends when `may_go_on` returns `false`.
    pub fn new(text: &'a [u8], pattern: &'a [u8], may_go_on: fn() -> bool) -> Self {
        let captures = [Capture::Unfinished(0); CAPTURES_MAX];
        Self { text, pattern, captures, captured: 0, steps_left: STEPS_UNASKED, may_go_on }
    }

    /// Finds the first match that begins at `from` or later, and returns where it begins and ends. With
    /// `has_anchor` a `^` at the beginning of the pattern means that the match has to begin at `from`;
    /// otherwise it is an ordinary character.
    ///
    /// # Errors
    /// When the pattern is not valid. As in Lua, that is noticed only where the search gets to.
    pub fn next_match(
        &mut self,
        from: usize,
        has_anchor: bool,
    ) -> Result<Option<(usize, usize)>, SearchError> {
        let is_anchored = has_anchor && self.pattern.first() == Some(&b'^');
        let last = if is_anchored { from.min(self.text.len()) } else { self.text.len() };
        let first_character = self.first_character();
        let mut start = from;
        while start <= last {
            if let Some(character) = first_character {
                let Some(before) = memchr(character, &self.text[start..]) else { break };
                start += before;
            }
            self.captured = 0;
            if let Some(end) = self.match_rest(start, usize::from(is_anchored))? {
                return Ok(Some((start, end)));
            }
            start += 1;
        }
        Ok(None)
    }

    /// The character with which every match begins, if the pattern begins with an ordinary one.
    fn first_character(&self) -> Option<u8> {
        match self.pattern {
            [b'^' | b'$' | b'.' | b'(' | b')' | b'[' | b'%', ..] | [_, b'*' | b'?' | b'-', ..] => None,
            [first, ..] => Some(*first),
            [] => None,
        }
    }

    /// The text that is searched.
    pub fn text(&self) -> &'a [u8] {
        self.text
    }

    /// The captures of the last match.
    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.captured]
    }

    /// Counts steps. Now and then asks whether the search may go on.
    fn count(&mut self, steps: usize) -> Result<(), SearchError> {
        match self.steps_left.checked_sub(steps) {
            Some(left) => self.steps_left = left,
            None if (self.may_go_on)() => self.steps_left = STEPS_UNASKED,
            None => return Err(SearchError::Interrupted),
        }
        Ok(())
    }

    /// Matches the pattern from `item` on with the text from `at` on.
    fn match_rest(&mut self, mut at: usize, mut item: usize) -> Matched {
        loop {
            self.count(1)?;
            match (self.pattern.get(item), self.pattern.get(item + 1)) {
                (None, _) => return Ok(Some(at)),
                (Some(b'$'), None) => return Ok((at == self.text.len()).then_some(at)),
                (Some(b'('), Some(b')')) => return self.match_capture(Capture::Position(at), at, item + 2),
                (Some(b'('), _) => return self.match_capture(Capture::Unfinished(at), at, item + 1),
                (Some(b')'), _) => return self.match_end_of_capture(at, item + 1),
                (Some(b'%'), Some(b'b')) => {
                    let Some(end) = self.end_of_balanced(at, item + 2)? else { return Ok(None) };
                    (at, item) = (end, item + 4);
                }
                (Some(b'%'), Some(b'f')) => {
                    let set = item + 2;
                    if self.pattern.get(set) != Some(&b'[') {
                        return Err(c"missing '[' after '%f' in pattern".into());
                    }
                    let next = class_end(self.pattern, set)?;
                    let set = &self.pattern[set + 1..next - 1];
                    // Before the text's first character, and after its last one, there is a zero.
                    let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
                    if is_in_set(before, set) || !is_in_set(self.text.get(at).copied().unwrap_or(0), set) {
                        return Ok(None);
                    }
                    item = next;
                }
                (Some(b'%'), Some(digit @ b'0'..=b'9')) => {
                    let Some(end) = self.end_of_repeated(at, *digit)? else { return Ok(None) };
                    (at, item) = (end, item + 2);
                }
                _ => {
                    let next = class_end(self.pattern, item)?;
                    match self.pattern.get(next) {
                        Some(b'*') => return self.match_most(at, (item, next), 0),
                        Some(b'+') => return self.match_most(at, (item, next), 1),
                        Some(b'-') => return self.match_fewest(at, (item, next)),
                        Some(b'?') => {
                            if self.fits(at, (item, next))
                                && let Some(end) = self.match_rest(at + 1, next + 1)?
                            {
                                return Ok(Some(end));
                            }
                            item = next + 1;
                        }
                        _ if self.fits(at, (item, next)) => (at, item) = (at + 1, next),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// Whether the character at `at` belongs to the class that stands between these places of the pattern.
    fn fits(&self, at: usize, (class, next): (usize, usize)) -> bool {
        let Some(&character) = self.text.get(at) else { return false };
        match self.pattern[class] {
            b'.' => true,
            b'%' => is_in_class(character, self.pattern[class + 1]),
            b'[' => is_in_set(character, &self.pattern[class + 1..next - 1]),
            itself => character == itself,
        }
    }

    /// `*` and `+`: takes as many characters of the class as there are, and then fewer and fewer, until the
    /// rest matches.
    fn match_most(&mut self, at: usize, class: (usize, usize), fewest: usize) -> Matched {
        let mut end = at;
        while self.fits(end, class) {
            end += 1;
            self.count(1)?;
        }
        while end >= at + fewest {
            if let Some(end) = self.match_rest(end, class.1 + 1)? {
                return Ok(Some(end));
            }
            if end == at {
                break;
            }
            end -= 1;
        }
        Ok(None)
    }

    /// `-`: takes no character of the class, and then more and more, until the rest matches.
    fn match_fewest(&mut self, mut at: usize, class: (usize, usize)) -> Matched {
        loop {
            if let Some(end) = self.match_rest(at, class.1 + 1)? {
                return Ok(Some(end));
            }
            if !self.fits(at, class) {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// `(`: begins a capture, which ends again if the rest does not match.
    fn match_capture(&mut self, capture: Capture, at: usize, item: usize) -> Matched {
        let number = self.captured;
        *self.captures.get_mut(number).ok_or(c"too many captures")? = capture;
        self.captured += 1;
        let matched = self.match_rest(at, item)?;
        if matched.is_none() {
            self.captured = number;
        }
        Ok(matched)
    }

    /// `)`: ends the capture that was begun last, unless the rest does not match.
    fn match_end_of_capture(&mut self, at: usize, item: usize) -> Matched {
        let open = |capture: &Capture| matches!(capture, Capture::Unfinished(_));
        let number = self.captures().iter().rposition(open).ok_or(c"invalid pattern capture")?;
        let before = self.captures[number];
        if let Capture::Unfinished(start) = before {
            self.captures[number] = Capture::Text(start, at);
        }
        let matched = self.match_rest(at, item)?;
        if matched.is_none() {
            self.captures[number] = before;
        }
        Ok(matched)
    }

    /// `%1`: the text of a capture once more.
    fn end_of_repeated(&mut self, at: usize, digit: u8) -> Matched {
        let capture =
            usize::from(digit).checked_sub(usize::from(b'1')).and_then(|number| self.captures().get(number));
        match capture {
            None | Some(Capture::Unfinished(_)) => Err(c"invalid capture index".into()),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Text(start, end)) => {
                self.count(end - start)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
        }
    }

    /// `%bxy`: from an `x` to the `y` that belongs to it.
    fn end_of_balanced(&mut self, at: usize, delimiters: usize) -> Matched {
        let delimiters = self.pattern.get(delimiters..delimiters + 2).ok_or(c"unbalanced pattern")?;
        let (opens, closes) = (delimiters[0], delimiters[1]);
        if self.text.get(at) != Some(&opens) {
            return Ok(None);
        }
        let (text, mut depth) = (self.text, 1);
        for (end, &character) in text.iter().enumerate().skip(at + 1) {
            self.count(1)?;
            if character == closes {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(end + 1));
                }
            } else if character == opens {
                depth += 1;
            }
        }
        Ok(None)
    }
}

/// Where the single character or class ends that begins at `start` in the pattern.
///
/// # Errors
/// When it does not end.
pub fn class_end(pattern: &[u8], start: usize) -> Result<usize, &'static CStr> {
    match pattern.get(start) {
        Some(b'%') if start + 1 == pattern.len() => Err(c"malformed pattern (ends with '%')"),
        Some(b'%') => Ok(start + 2),
        Some(b'[') => {
            let mut at = start + 1 + usize::from(pattern.get(start + 1) == Some(&b'^'));
            // The set's first character belongs to it, even if it is a `]`.
            loop {
                at += match pattern.get(at) {
                    None => return Err(c"malformed pattern (missing ']')"),
                    Some(b'%') if at + 1 < pattern.len() => 2,
                    Some(_) => 1,
                };
                if pattern.get(at) == Some(&b']') {
                    return Ok(at + 1);
                }
            }
        }
        _ => Ok(start + 1),
    }
}

/// Whether a set contains the character. `set` is what stands between the brackets.
fn is_in_set(character: u8, set: &[u8]) -> bool {
    let (is_complement, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    loop {
        let (is_found, left) = match rest {
            [] => return is_complement,
            [b'%', class, left @ ..] => (is_in_class(character, *class), left),
            [first, b'-', last, left @ ..] => ((*first..=*last).contains(&character), left),
            [itself, left @ ..] => (character == *itself, left),
        };
        if is_found {
            return !is_complement;
        }
        rest = left;
    }
}

/// Whether the character belongs to the class that this letter stands for after a `%`. Any other sign stands
/// for itself.
fn is_in_class(character: u8, class: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => character.is_ascii_alphabetic(),
        b'c' => character.is_ascii_control(),
        b'd' => character.is_ascii_digit(),
        b'l' => character.is_ascii_lowercase(),
        b'p' => character.is_ascii_punctuation(),
        b's' => matches!(character, b' ' | b'\t'..=b'\r'),
        b'u' => character.is_ascii_uppercase(),
        b'w' => character.is_ascii_alphanumeric(),
        b'x' => character.is_ascii_hexdigit(),
        b'z' => character == 0,
        _ => return character == class,
    };
    is_member != class.is_ascii_uppercase()
}
