//! The files of the repository, as the checks see them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::tokens::{Kind, Token, tokens};

/// Everything that is read, by its path from the repository's root, with `/` between folders.
pub type Files = BTreeMap<String, &'static str>;

/// The root of the repository. cargo says where this package is; without cargo it is the current directory.
pub fn root() -> PathBuf {
    std::env::var_os("CARGO_MANIFEST_DIR").map_or(PathBuf::from("."), |tidy| Path::new(&tidy).join("../.."))
}

/// Reads all text files of the repository. They stay in memory until the process ends, so that tokens can
/// refer to them.
pub fn read() -> Files {
    let mut files = Files::new();
    read_folder(&root(), "", &mut files);
    assert!(files.contains_key("ARCHITECTURE.md"), "{} is not the repository's root", root().display());
    files
}

fn read_folder(folder: &Path, name: &str, files: &mut Files) {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    for entry in entries.map(|entry| entry.expect("a name in the folder")) {
        let own = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{name}{own}");
        let kind = entry.file_type().expect("the kind of a file");
        // As in .gitignore.
        let is_ours =
            !matches!(&*path, "target" | "data") && !matches!(&*own, ".git" | "node_modules" | "__pycache__");
        if kind.is_dir() && is_ours {
            read_folder(&entry.path(), &format!("{path}/"), files);
        } else if kind.is_file() {
            // A picture has no text, but links lead to it.
            let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
            files.insert(path, text.leak());
        }
    }
}

/// A Rust file.
pub struct Source {
    /// Its path from the repository's root.
    pub path: String,
    /// Its text.
    pub text: &'static str,
    /// All its tokens.
    pub tokens: Vec<Token>,
}

impl Source {
    /// Reads a file with this path and text.
    pub fn new(path: &str, text: &'static str) -> Self {
        Self { path: path.to_owned(), text, tokens: tokens(text) }
    }

    /// All Rust files among these.
    pub fn all(files: &Files) -> Vec<Self> {
        let is_rust = |path: &&String| path.ends_with(".rs");
        files.keys().filter(is_rust).map(|path| Self::new(path, files[path])).collect()
    }

    /// The file's head: the lines of its `//!` comment without the slashes. Empty if it has none.
    pub fn head(&self) -> Vec<&'static str> {
        // Attributes of the crate and a blank line may stand before it.
        let comments = self.tokens.iter().skip_while(|token| token.kind != Kind::Comment);
        let lines = comments.map_while(|token| token.text.strip_prefix("//!"));
        lines.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect()
    }

    /// The names of its tests.
    pub fn tests(&self) -> Vec<&'static str> {
        let code: Vec<_> = self.tokens.iter().filter(|token| token.kind != Kind::Comment).copied().collect();
        let mut tests = Vec::new();
        for at in 0..code.len() {
            let Some(length) = attribute(&code[at..]) else { continue };
            let names = names_in(&code[at..at + length]);
            if matches!(names[..], ["test"] | ["tokio", "test", ..]) {
                let function = code[at..].iter().skip_while(|token| !token.is("fn")).nth(1);
                tests.extend(function.map(|name| name.text));
            }
        }
        tests
    }

    /// The tokens without comments and without code that exists in tests only.
    pub fn code(&self) -> Vec<Token> {
        let code: Vec<_> = self.tokens.iter().copied().filter(|token| token.kind != Kind::Comment).collect();
        without_tests(&code)
    }
}

/// The tokens without items that have an attribute like `#[cfg(test)]` or `#[test]`.
fn without_tests(code: &[Token]) -> Vec<Token> {
    let (mut kept, mut at) = (Vec::new(), 0);
    while let Some(token) = code.get(at) {
        match attribute(&code[at..]) {
            Some(length) if is_for_tests(&code[at..at + length]) => {
                // `#![cfg(test)]` is about the whole file.
                if code[at + 1].is("!") {
                    return kept;
                }
                at += length;
                at += item(&code[at..]);
            }
            Some(length) => {
                kept.extend_from_slice(&code[at..at + length]);
                at += length;
            }
            None => {
                kept.push(*token);
                at += 1;
            }
        }
    }
    kept
}

/// The number of tokens of the attribute at the start of `code`, if there is one.
pub fn attribute(code: &[Token]) -> Option<usize> {
    let open = if code.get(1)?.is("!") { 2 } else { 1 };
    (code[0].is("#") && code.get(open)?.is("[")).then(|| open + group(&code[open..]))
}

/// The number of tokens of the group in brackets at the start of `code`; 1 if there is none.
pub fn group(code: &[Token]) -> usize {
    let mut depth = 0;
    for (index, token) in code.iter().enumerate() {
        match token.text {
            "(" | "[" | "{" if token.kind == Kind::Sign => depth += 1,
            ")" | "]" | "}" if token.kind == Kind::Sign => depth -= 1,
            _ => {}
        }
        if depth <= 0 {
            return index + 1;
        }
    }
    code.len()
}

/// The items of a file that define data: constants, types and macro calls, with their attributes; no
/// functions and no imports.
pub fn declarations(code: &[Token]) -> Vec<Token> {
    let (mut kept, mut at) = (Vec::new(), 0);
    while at < code.len() {
        let begin = at;
        while let Some(length) = code.get(at..).and_then(attribute) {
            at += length;
        }
        let [first, second] = first_words(&code[at..]);
        at += item(&code[at..]).max(1);
        let is_function =
            first == "fn" || matches!((first, second), ("const" | "async" | "unsafe" | "extern", "fn"));
        if !is_function && !matches!(first, "impl" | "use" | "mod" | "trait" | "extern" | "") {
            kept.extend_from_slice(&code[begin..at]);
        }
    }
    kept
}

/// Whether an attribute takes what follows out of the program, or makes it a test.
fn is_for_tests(attribute: &[Token]) -> bool {
    let names = names_in(attribute);
    matches!(
        names[..],
        ["test" | "bench"] | ["cfg", "test"] | ["cfg", "all", "test", ..] | ["tokio", "test", ..]
    )
}

fn names_in(code: &[Token]) -> Vec<&'static str> {
    code.iter().filter(|token| token.kind == Kind::Name).map(|token| token.text).collect()
}

/// The number of tokens of the item at the start of `code`.
fn item(code: &[Token]) -> usize {
    let mut at = 0;
    while let Some(length) = code.get(at..).and_then(attribute) {
        at += length;
    }
    let ends_with_semicolon = match first_words(&code[at..]) {
        ["use" | "static" | "type", _] => true,
        ["const", second] => !matches!(second, "fn" | "unsafe" | "async" | "extern"),
        _ => false,
    };
    while let Some(token) = code.get(at) {
        at += group(&code[at..]);
        if token.is(";") || token.is("{") && !ends_with_semicolon {
            return at;
        }
    }
    at
}

/// The first two names of an item, without its visibility.
fn first_words(item: &[Token]) -> [&'static str; 2] {
    let is_word = |word: &&Token| word.kind == Kind::Name && !matches!(word.text, "pub" | "crate" | "super");
    let mut words = item.iter().filter(is_word).map(|word| word.text);
    [(); 2].map(|()| words.next().unwrap_or_default())
}

#[test]
fn declarations_are_types_and_constants() {
    let source = Source::new(
        "a.rs",
        "use a::b; const A: u8 = { 1 }; pub const fn f() {} #[derive(C)] pub(crate) struct D { e: u8 }
        impl D { const G: u8 = 1; } macro! { H = 1 } enum I { J } fn k() { const L: u8 = 1; } static M: u8 = 1;",
    );
    let code = source.code();
    let names: Vec<_> = declarations(&code)
        .iter()
        .map(|token| token.text)
        .filter(|text| "ACDGHIJLM".contains(text))
        .collect();
    assert_eq!(names, ["A", "C", "D", "H", "I", "J", "M"]);
}

#[test]
fn code_is_without_comments_and_tests() {
    let source = Source::new(
        "a.rs",
        "#![no_std]
        //! Head,
        //!   indented.
        extern crate alloc;
        // a comment
        #[cfg(test)] #[path = \"x.rs\"] mod tests;
        #[cfg(not(test))] fn kept() {}
        #[cfg(test)] const A: [B; 1] = [B { c: 1 }];
        #[cfg(all(test, unix))] const fn a() -> u8 { 1 }
        #[test] fn fact() { let x = 1; }
        #[derive(Debug)] struct Kept;
        #[cfg(test)] use a::{b, c};
        #[cfg(test)] pub(crate) mod more { fn x() {} }
        fn last() {}",
    );
    assert_eq!(source.head(), ["Head,", "  indented."]);
    let code: Vec<_> = source.code().iter().map(|token| token.text).collect();
    let kept = "# ! [ no_std ] extern crate alloc ; # [ cfg ( not ( test ) ) ] fn kept ( ) { } \
                # [ derive ( Debug ) ] struct Kept ; fn last ( ) { }";
    assert_eq!(code.join(" "), kept);
    assert!(Source::new("a.rs", "#![cfg(test)]\nfn a() {}").code().is_empty());
}
