//! Makes random commands from templates such as `LPOS l e [RANK i] [COUNT n]`.
//!
//! ```text
//! template = token…
//! token    = [ token… ]        included in one case of three
//!          | word | a|b        the word itself, or one of the words
//!          | kind | kind+      an argument, or one to four of them
//!          | kind^             fifty to two hundred arguments
//!          | #key              a number of keys, then that many keys
//!          | kind*             as many arguments as the last #key had keys
//! kind     = l s z h t   a key that most often holds a list, set, sorted set, hash, string
//!          | k key of any of these or of a stream | q key of a sorted set whose members all have the score 0
//!          | d decimal number | v string value
//!          | e element   | w one of 2000 elements
//!          | i small integer | n small integer, mostly positive | c 0 or a large number
//!          | y key of a stream | o ID of an entry | a ID of a new entry | r end of a range of IDs
//!          | N an ID above all earlier ones
//!          | u time to live in seconds | U the same in milliseconds: 0, negative, or long; no long one comes twice
//!          | X longitude | Y latitude | R radius or side of an area, up to some thousand kilometres
//!          | f score     | b end of a range of scores | x end of a range of members | g glob pattern
//! ```

use fastrand::Rng;

/// Makes random commands from templates.
pub struct CommandGenerator {
    rng: Rng,
    keys: usize,
    /// Time in the ID of the newest stream entry.
    newest_entry: u64,
    /// The last time to live in seconds. It is never used twice: with equal times, GT and LT would depend on
    /// the few milliseconds by which the two servers differ.
    time_to_live: u64,
}

impl CommandGenerator {
    /// The seed determines which commands are made.
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::with_seed(seed), keys: 0, newest_entry: 1, time_to_live: 10_000 }
    }

    /// Makes a command from one of the templates.
    pub fn command(&mut self, templates: &[&str]) -> Vec<Vec<u8>> {
        let template = templates[self.rng.usize(..templates.len())];
        self.fill(template)
    }

    /// Makes a command from this template.
    pub fn fill(&mut self, template: &str) -> Vec<Vec<u8>> {
        let mut args = Vec::new();
        let mut skipping = false;
        for token in template.split_whitespace() {
            let (opens, token) = token.strip_prefix('[').map_or((false, token), |rest| (true, rest));
            let (closes, token) = token.strip_suffix(']').map_or((false, token), |rest| (true, rest));
            if opens {
                skipping = self.rng.u8(..3) > 0;
            }
            if !skipping {
                self.expand(token, &mut args);
            }
            if closes {
                skipping = false;
            }
        }
        // No mistakes are put into commands from templates with these words. The replies could not be
        // compared: random choices, cursors that no scan has returned, sets that are not sorted, and options
        // that Redis 7.0 does not have or checks later. A blocking command could wait for ever.
        const ALWAYS_VALID: [&str; 10] = [
            "RAND",
            "SPOP",
            "SCAN",
            "ZRANK",
            "ZREVRANK",
            " 0.001",
            "BLOCK",
            "SORT n2|n3 BY",
            "BITCOUNT",
            "BITPOS",
        ];
        let may_spoil = !ALWAYS_VALID.iter().any(|word| template.contains(word));
        if may_spoil && self.rng.u8(..40) == 0 {
            self.add_mistake(&mut args);
        }
        args
    }

    /// Changes the arguments as a mistaken client might.
    fn add_mistake(&mut self, args: &mut Vec<Vec<u8>>) {
        let index = self.rng.usize(1..=args.len());
        match self.rng.u8(..3) {
            0 => args.insert(index, b"junk".to_vec()),
            1 if index < args.len() => drop(args.remove(index)),
            _ if index < args.len() => args[index] = self.junk(),
            _ => {}
        }
    }

    fn junk(&mut self) -> Vec<u8> {
        let junk: [&[u8]; 10] = [
            b"",
            b"junk",
            b"-1",
            b"0",
            b"9223372036854775807",
            b"-9223372036854775807",
            b"1.5",
            b"nan",
            b" 1",
            b"+inf",
        ];
        junk[self.rng.usize(..junk.len())].to_vec()
    }

    fn expand(&mut self, token: &str, args: &mut Vec<Vec<u8>>) {
        if let Some(kind) = token.strip_prefix('#') {
            self.keys = self.rng.usize(1..4);
            args.push(self.keys.to_string().into_bytes());
            (0..self.keys).for_each(|_| args.push(self.argument(kind)));
        } else if let Some(kind) = token.strip_suffix('*') {
            (0..self.keys).for_each(|_| args.push(self.argument(kind)));
        } else if let Some(kinds) = token.strip_suffix('+') {
            let count = self.rng.usize(1..5);
            self.repeat(kinds, count, args);
        } else if let Some(kinds) = token.strip_suffix('^') {
            let count = self.rng.usize(50..200);
            self.repeat(kinds, count, args);
        } else {
            args.push(self.argument(token));
        }
    }

    fn repeat(&mut self, kinds: &str, count: usize, args: &mut Vec<Vec<u8>>) {
        for _ in 0..count {
            kinds.split(',').for_each(|kind| args.push(self.argument(kind)));
        }
    }

    fn argument(&mut self, token: &str) -> Vec<u8> {
        match token {
            "l" | "s" | "z" | "h" | "t" => self.key(token),
            "k" => match self.rng.u8(..6) {
                0 => self.argument("y"),
                kind => self.key(["l", "s", "z", "h", "t"][usize::from(kind) - 1]),
            },
            "y" | "q" => format!("{token}{}", self.rng.u8(..3)).into_bytes(),
            "u" => self.time_to_live().to_string().into_bytes(),
            "U" => (self.time_to_live() * 1000).to_string().into_bytes(),
            "o" => self.entry_id(false),
            "a" => self.entry_id(true),
            "N" => {
                self.newest_entry += 1;
                self.newest_entry.to_string().into_bytes()
            }
            "r" => match self.rng.u8(..8) {
                0 | 1 => b"-".to_vec(),
                2 | 3 => b"+".to_vec(),
                4 => [b"(".to_vec(), self.entry_id(false)].concat(),
                _ => self.entry_id(false),
            },
            "e" => self.element(),
            "w" => format!("w{}", self.rng.u16(..2000)).into_bytes(),
            "i" => self.rng.i64(-6..7).to_string().into_bytes(),
            "n" => self.rng.i64(-1..6).max(self.rng.i64(-1..6)).to_string().into_bytes(),
            "c" => {
                if self.rng.bool() {
                    b"0".to_vec()
                } else {
                    b"100000".to_vec()
                }
            }
            "d" => self.decimal(),
            "v" => match self.rng.u8(..3) {
                0 => self.decimal(),
                _ => self.element(),
            },
            "X" => self.degrees(13.0, 180.0).into_bytes(),
            "Y" => self.degrees(38.0, 85.0).into_bytes(),
            "R" => (self.rng.u32(1..1000) * 10u32.pow(self.rng.u32(..5))).to_string().into_bytes(),
            "f" => self.score().into_bytes(),
            "b" => {
                let score = self.score();
                if self.rng.bool() { score.into_bytes() } else { format!("({score}").into_bytes() }
            }
            "x" => match self.rng.u8(..6) {
                0 => b"-".to_vec(),
                1 => b"+".to_vec(),
                2 | 3 => [b"(".to_vec(), self.element()].concat(),
                _ => [b"[".to_vec(), self.element()].concat(),
            },
            "g" => {
                let patterns: [&[u8]; 6] = [b"*", b"m*", b"*1*", b"m[0-5]", b"?", b"m\\1"];
                patterns[self.rng.usize(..patterns.len())].to_vec()
            }
            args => {
                let choices: Vec<&str> = args.split('|').collect();
                let word = choices[self.rng.usize(..choices.len())];
                if self.rng.bool() { word.to_lowercase().into_bytes() } else { word.to_owned().into_bytes() }
            }
        }
    }

    fn key(&mut self, kind: &str) -> Vec<u8> {
        let kind = match self.rng.u8(..60) {
            0 => "lszht".split_at(self.rng.usize(..5)).1.split_at(1).0,
            _ => kind,
        };
        format!("{kind}{}", self.rng.u8(..4)).into_bytes()
    }

    /// An entry's ID: most often one of the last entries, or, for a new entry (`is_new`), the newest ID or a
    /// slightly higher one.
    fn entry_id(&mut self, is_new: bool) -> Vec<u8> {
        self.newest_entry += u64::from(is_new && self.rng.bool());
        let back = if is_new { 0 } else { self.rng.u64(..40).min(self.newest_entry) };
        let ms = self.newest_entry - back;
        match self.rng.u8(..4) {
            0 => ms.to_string(),
            1 if is_new => format!("{ms}-*"),
            _ => format!("{ms}-{}", self.rng.u8(..4)),
        }
        .into_bytes()
    }

    fn time_to_live(&mut self) -> i64 {
        match self.rng.u8(..8) {
            0 => 0,
            1 => -1,
            _ => {
                self.time_to_live += 1000;
                // The times go up and down, so that both GT and LT are true now and then.
                let seconds = self.time_to_live as i64;
                if self.rng.bool() { seconds } else { 1_000_000_000 - seconds }
            }
        }
    }

    fn element(&mut self) -> Vec<u8> {
        match self.rng.u8(..40) {
            0 => Vec::new(),
            1 => vec![b'x'; self.rng.usize(60..300)],
            2 => vec![0, 255, b'\r', b'\n', self.rng.u8(..4)],
            3..=15 => self.rng.i32(-3..40).to_string().into_bytes(),
            16 => self.rng.i64(..).to_string().into_bytes(),
            _ => format!("m{}", self.rng.u8(..12)).into_bytes(),
        }
    }

    fn decimal(&mut self) -> Vec<u8> {
        let whole = self.rng.i32(-300..300);
        let fraction = self.rng.u32(..10_000);
        match self.rng.u8(..10) {
            0 => format!("{whole}e{}", self.rng.i32(-20..30)),
            1 => format!("{whole}.{fraction:04}{fraction:04}{fraction:04}"),
            2..6 => format!("{whole}.{fraction}"),
            _ => whole.to_string(),
        }
        .into_bytes()
    }

    /// A coordinate, mostly within some hundred kilometres of most others. No two are the same, because Redis
    /// returns members at the same distance in any order.
    fn degrees(&mut self, usual: f64, max: f64) -> String {
        match self.rng.u8(..4) {
            0 => format!("{:.5}", (self.rng.f64() * 2.0 - 1.0) * max),
            _ => format!("{:.5}", usual + self.rng.f64()),
        }
    }

    /// A score that looks the same in whichever way a double is printed.
    fn score(&mut self) -> String {
        match self.rng.u8(..20) {
            0 => "inf".to_owned(),
            1 => "-inf".to_owned(),
            2 => "1e20".to_owned(),
            3..9 => format!("{}", f64::from(self.rng.i16(-40..40)) / 4.0),
            _ => self.rng.i32(-9..10).to_string(),
        }
    }
}
