//! `notify-keyspace-events`: which keyspace notifications are sent.

use std::fmt;

/// Letters that `A` stands for.
const ALL: &str = "g$lshzxetd";
/// All letters, in the order in which Redis shows them.
/// The class `a` is that of Redis's arrays, so it has no events in holdfast.
const LETTERS: &str = "g$lshzxetdanocKEmSTIV";
/// The bits of `S`, `T`, `I` and `V`, which name the channels for events with the fields of a hash.
const FIELD_CHANNELS: u32 = 0b1111 << 17;
/// The bits of all letters that name channels: `K`, `E`, and those of [`FIELD_CHANNELS`].
const CHANNELS: u32 = 0b11 << 14 | FIELD_CHANNELS;
const _: () = assert!(LETTERS.as_bytes()[14] == b'K' && LETTERS.as_bytes()[17] == b'S');

/// The classes of messages that are sent, each a letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyEvents(u32);

impl KeyEvents {
    /// Parses the letters. Returns `None` if one of the letters is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        let bits =
            |letters: &str| letters.chars().try_fold(0, |bits, letter| Some(bits | Self::bit(letter)?));
        text.chars().try_fold(Self::default(), |found, letter| match letter {
            'A' => Some(Self(found.0 | bits(ALL)?)),
            letter => Some(Self(found.0 | Self::bit(letter)?)),
        })
    }

    fn bit(letter: char) -> Option<u32> {
        LETTERS.find(letter).map(|index| 1 << index)
    }

    /// Whether the class `letter` is enabled.
    pub fn has(self, letter: char) -> bool {
        Self::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// Whether any message is sent. That needs a letter that names channels, such as `K` or `E`. The other
    /// letters name the events.
    pub fn are_sent(self) -> bool {
        // Every request calls this, so it has to be cheap.
        self.0 & CHANNELS != 0
    }

    /// Whether any message names the fields of a hash.
    pub fn name_fields(self) -> bool {
        self.0 & FIELD_CHANNELS != 0
    }
}

impl fmt::Display for KeyEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = ALL.chars().all(|letter| self.has(letter));
        if has_all {
            f.write_str("A")?;
        }
        let shown = LETTERS.chars().filter(|letter| self.has(*letter) && !(has_all && ALL.contains(*letter)));
        shown.into_iter().try_for_each(|letter| write!(f, "{letter}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_shown_in_redis_order_and_all_classes_as_a() {
        for (text, shown) in
            [("", ""), ("KEA", "AKE"), ("Elg", "glE"), ("mKg$lshzxetdn", "AnKm"), ("xE", "xE")]
        {
            assert_eq!(KeyEvents::parse(text).map(|events| events.to_string()).as_deref(), Some(shown));
        }
        assert_eq!(KeyEvents::parse("KEy"), None);
        assert!(!KeyEvents::parse("A").unwrap().are_sent() && KeyEvents::parse("Kx").unwrap().are_sent());
    }
}
