//! Divides Rust source into tokens: names, lifetimes, texts, numbers, signs and comments. It knows what the
//! checks need: a word in a comment or in a string is no code. It does not know precedence, joined operators
//! (except `::`) or the value of a literal.

/// What a token is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An identifier or a keyword.
    Name,
    /// A lifetime or a label.
    Lifetime,
    /// A string or a character of any form.
    Text,
    /// A number.
    Number,
    /// One character of punctuation, or `::`.
    Sign,
    /// A comment of any form, with its slashes.
    Comment,
}

/// A piece of source without the white space around it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token {
    /// What it is.
    pub kind: Kind,
    /// As it stands in the source.
    pub text: &'static str,
    /// The line where it begins; the first line is 1.
    pub line: usize,
}

impl Token {
    /// Whether this is the name or sign `text`, and not a string or comment with the same letters.
    pub fn is(&self, text: &str) -> bool {
        matches!(self.kind, Kind::Name | Kind::Sign) && self.text == text
    }
}

/// All tokens of a source.
pub fn tokens(source: &'static str) -> Vec<Token> {
    let (mut tokens, mut rest, mut line) = (Vec::new(), source, 1);
    loop {
        let trimmed = rest.trim_start();
        line += rest[..rest.len() - trimmed.len()].matches('\n').count();
        if trimmed.is_empty() {
            return tokens;
        }
        let (kind, length) = first(trimmed);
        let text;
        (text, rest) = trimmed.split_at(length);
        tokens.push(Token { kind, text, line });
        line += text.matches('\n').count();
    }
}

/// Kind and length of the token at the start of `source`, which does not start with white space.
fn first(source: &str) -> (Kind, usize) {
    let next = |index: usize| source[index..].chars().next().unwrap_or(' ');
    let word = |index: usize| length_while(&source[index..], is_part_of_name);
    if source.starts_with("//") {
        return (Kind::Comment, length_while(source, |letter| letter != '\n'));
    }
    if source.starts_with("/*") {
        return (Kind::Comment, block_comment(source));
    }
    if source.starts_with('\'') {
        let letter = next(1);
        let is_character = letter == '\\' || next(1 + letter.len_utf8()) == '\'';
        return if is_character { (Kind::Text, quoted(source, 0)) } else { (Kind::Lifetime, 1 + word(1)) };
    }
    let name = word(0);
    match (&source[..name], next(name)) {
        ("r" | "br" | "cr", '"' | '#') => match raw_string(source, name) {
            Some(length) => (Kind::Text, length),
            // `r#type`: a name that is a keyword elsewhere.
            None => (Kind::Name, name + 1 + word(name + 1)),
        },
        ("" | "b" | "c", '"') | ("b", '\'') => (Kind::Text, quoted(source, name)),
        _ if source.starts_with(|letter: char| letter.is_ascii_digit()) => {
            // `1.5` is one number, `1..5` and `1.max(5)` are not.
            let has_fraction = next(name) == '.' && next(name + 1).is_ascii_digit();
            (Kind::Number, if has_fraction { name + 1 + word(name + 1) } else { name })
        }
        _ if name > 0 => (Kind::Name, name),
        _ if source.starts_with("::") => (Kind::Sign, 2),
        _ => (Kind::Sign, next(0).len_utf8()),
    }
}

fn is_part_of_name(letter: char) -> bool {
    letter == '_' || letter.is_alphanumeric()
}

fn length_while(source: &str, belongs: impl Fn(char) -> bool) -> usize {
    source.find(|letter| !belongs(letter)).unwrap_or(source.len())
}

/// Length of the block comment at the start of `source`; block comments can contain others.
fn block_comment(source: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    loop {
        if source[at..].starts_with("/*") {
            (depth, at) = (depth + 1, at + 2);
        } else if source[at..].starts_with("*/") {
            (depth, at) = (depth - 1, at + 2);
        } else {
            at += source[at..].chars().next().map_or(0, char::len_utf8);
        }
        if depth == 0 || at == source.len() {
            return at;
        }
    }
}

/// Length of the literal at the start of `source` whose opening quote is at `quote`.
fn quoted(source: &str, quote: usize) -> usize {
    let (end, mut is_escaped) = (source.as_bytes()[quote], false);
    for (index, byte) in source.bytes().enumerate().skip(quote + 1) {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            _ if byte == end => return index + 1,
            _ => {}
        }
    }
    source.len()
}

/// Length of the raw string at the start of `source` whose prefix has `prefix` letters. `None` if it is no
/// string.
fn raw_string(source: &str, prefix: usize) -> Option<usize> {
    let hashes = length_while(&source[prefix..], |letter| letter == '#');
    let begin = prefix + hashes + 1;
    let body = source.get(begin..).filter(|_| source[prefix + hashes..].starts_with('"'))?;
    let end = format!("\"{}", "#".repeat(hashes));
    Some(body.find(&end).map_or(source.len(), |at| begin + at + end.len()))
}

#[test]
fn comments_strings_characters_and_lifetimes_are_told_apart() {
    let source = r###"// it's a "comment"
        fn f<'a>(x: &'a str) -> char { /* a /* nested */ one */ 'x' }
        let t = ("// no comment \" 'a", r#"raw " \"#, b"\\", br##"a"#b"##, b'\'', '\\', '"', c"c", r"\");
        'label: loop { break 'label } r#type::r#fn 1..2 1.5e3 0xff_u8.max(1) $crate::x 'é' é"###;
    let of = |kind| {
        let tokens = tokens(source).into_iter();
        tokens.filter(|token| token.kind == kind).map(|token| token.text).collect::<Vec<_>>()
    };
    assert_eq!(of(Kind::Comment), [r#"// it's a "comment""#, "/* a /* nested */ one */"]);
    let texts = [
        "'x'",
        r#""// no comment \" 'a""#,
        r###"r#"raw " \"#"###,
        r#"b"\\""#,
        r###"br##"a"#b"##"###,
        r"b'\''",
        r"'\\'",
        "'\"'",
        "c\"c\"",
        r#"r"\""#,
        "'é'",
    ];
    assert_eq!(of(Kind::Text), texts);
    assert_eq!(of(Kind::Lifetime), ["'a", "'a", "'label", "'label"]);
    assert_eq!(of(Kind::Number), ["1", "2", "1.5e3", "0xff_u8", "1"]);
    let names = [
        "fn", "f", "x", "str", "char", "let", "t", "loop", "break", "r#type", "r#fn", "max", "crate", "x",
        "é",
    ];
    assert_eq!(of(Kind::Name), names);
}

#[test]
fn tokens_know_their_lines_and_leave_out_only_white_space() {
    let source = "a\n\"b\n\" c /*\n\n*/ d\n// e\nf";
    let tokens = tokens(source);
    let lines: Vec<_> = tokens.iter().map(|token| token.line).collect();
    assert_eq!(lines, [1, 2, 3, 3, 5, 6, 7]);
    let joined: String = tokens.iter().map(|token| token.text).collect();
    let without_space = |text: &str| text.split_whitespace().collect::<String>();
    assert_eq!(without_space(&joined), without_space(source));
}
