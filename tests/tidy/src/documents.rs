//! References between documents and code: links, headings, and paths of files in texts and comments.

use std::collections::BTreeSet;

use crate::findings::Finding;
use crate::modules::{folder_of, joined};
use crate::source::{Files, Source};
use crate::tokens::Kind;

/// Relative links in documents that lead nowhere.
pub fn dead_links(files: &Files) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".md")) {
        for (line, target) in
            prose(text).flat_map(|(line, text)| links(text).map(move |target| (line, target)))
        {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { path.clone() } else { joined(folder_of(path), file) };
            let is_there =
                files.contains_key(&file) || files.keys().any(|other| other.starts_with(&format!("{file}/")));
            let fault = if !is_there {
                format!("there is no {file}")
            } else if !heading.is_empty()
                && !files.get(&file).is_some_and(|text| anchors(text).contains(heading))
            {
                format!("{file} has no heading #{heading}")
            } else {
                continue;
            };
            findings.push(Finding::new(path, line, format!("dead link: {fault}. Name what is there now")));
        }
    }
    findings
}

/// Finds messages, incidents and tasks of the part Operations that are missing from the list of remedies.
/// Also finds lines of that list whose message or test is gone.
pub fn remedies_without_a_test(files: &Files, sources: &[Source]) -> Vec<Finding> {
    const LIST: &str = "tests/tidy/remedies.txt";
    let mut remedies = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| path.starts_with("docs/operations/")) {
        let page = path.rsplit('/').next().unwrap_or_default();
        if page.starts_with("messages-") {
            remedies.extend(prose(text).filter_map(|(line, text)| {
                let first = text.strip_prefix("| `")?.split(" | ").next()?.replace('`', "");
                let remedy = text.rsplit(" | ").next()?.to_lowercase();
                (!remedy.starts_with("nothing") && !remedy.starts_with("report"))
                    .then_some((path, line, first))
            }));
        } else if page != "README.md" {
            remedies.push((path, 1, path["docs/operations/".len()..].trim_end_matches(".md").to_owned()));
        }
    }
    let listed =
        files[LIST].lines().enumerate().filter_map(|(at, line)| Some((at + 1, line.split_once(" | ")?)));
    let listed: Vec<_> = listed.collect();
    let mut findings = Vec::new();
    for (path, line, remedy) in &remedies {
        if !listed.iter().any(|(_, (begins, _))| remedy.starts_with(begins)) {
            findings.push(Finding::new(
                path,
                *line,
                format!("carry this remedy out in a test, and name it in {LIST}"),
            ));
        }
    }
    for (line, (begins, tests)) in listed {
        if !remedies.iter().any(|(.., remedy)| remedy.starts_with(begins)) {
            findings.push(Finding::new(LIST, line, "no remedy begins like this".to_owned()));
        }
        for test in tests.split(' ').take_while(|test| *test != "NO") {
            let function = format!("fn {test}(");
            if !sources.iter().any(|source| source.text.contains(&function)) {
                findings.push(Finding::new(LIST, line, format!("there is no test {test}")));
            }
        }
    }
    findings
}

/// The lines outside of code blocks, with their numbers.
pub fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence).then_some((index + 1, line))
    })
}

/// The targets of links in a line, except those to other sites.
pub fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
}

/// The anchors of a document's headings, by GitHub's rule: lower case, spaces become hyphens, other
/// punctuation goes; a repeated one gets a number. Headings with links in them are not known.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text) {
        let Some((_, title)) = line.split_once(' ').filter(|(marks, _)| marks.starts_with('#')) else {
            continue;
        };
        let is_kept = |letter: &char| letter.is_alphanumeric() || matches!(letter, ' ' | '-' | '_');
        let anchor: String = title.trim().to_lowercase().chars().filter(is_kept).collect();
        let anchor = anchor.replace(' ', "-");
        let mut numbered = (1..).map(|number| format!("{anchor}-{number}"));
        let free =
            if anchors.contains(&anchor) { numbered.find(|name| !anchors.contains(name)) } else { None };
        anchors.insert(free.unwrap_or(anchor));
    }
    anchors
}

/// How names of the repository's files end.
const ENDINGS: [&str; 5] = [".rs", ".md", ".py", ".toml", ".txt"];

/// Files that documents and comments name, and documents that messages name, but that do not exist. The first
/// folders of a name may be left out.
pub fn dead_paths(files: &Files, sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut check = |path: &str, line: usize, text: &str, endings: &[&str]| {
        let is_part = |letter: char| letter.is_alphanumeric() || "/._-<>*$@{}".contains(letter);
        for name in text.split(|letter| !is_part(letter)).map(|name| name.trim_end_matches('.')) {
            let is_path = endings.iter().any(|ending| name.ends_with(ending))
                && (name.contains('/') || name.ends_with(".rs"));
            let is_own = |file: &String| {
                file.strip_suffix(name).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
            };
            // A name that begins with a dot or a bracket is a relative path or a pattern.
            if is_path && name.starts_with(char::is_alphanumeric) && !files.keys().any(is_own) {
                let text = format!("there is no file {name}: name the one that is meant");
                findings.push(Finding::new(path, line, text));
            }
        }
    };
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".md")) {
        text.lines().zip(1..).for_each(|(line, number)| check(path, number, line, &ENDINGS));
    }
    for source in sources {
        for token in &source.tokens {
            match token.kind {
                Kind::Comment => check(&source.path, token.line, token.text, &ENDINGS),
                Kind::Text => check(&source.path, token.line, token.text, &[".md"]),
                _ => {}
            }
        }
    }
    findings
}

/// Words for documents that only the authors had.
const UNKNOWN: [&str; 4] = ["the issue", "issue's", "the brief", "the project's notes"];
/// The same in comments. A document may also speak of its own design.
const UNKNOWN_IN_COMMENTS: [&str; 5] =
    ["the issue", "issue's", "the brief", "the project's notes", "the design"];

/// Texts that refer to a document without saying where it is.
pub fn unknown_documents(files: &Files, sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut check = |path: &str, line: usize, text: &str, unknown: &[&str]| {
        if text
            .to_lowercase()
            .split("issue ")
            .skip(1)
            .any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
        {
            findings.push(Finding::new(path, line, "readers cannot look an issue up: say what it says"));
        }
        let (text, has_link) = (text.to_lowercase(), text.contains("](") || text.contains(".md"));
        for words in unknown.iter().filter(|words| !has_link && text.contains(**words)) {
            let text = format!(
                "\"{words}\" is a document that readers do not have: say what it says, or link to one that is here"
            );
            findings.push(Finding::new(path, line, text));
        }
    };
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".md")) {
        prose(text).for_each(|(number, line)| check(path, number, line, &UNKNOWN));
    }
    for source in sources {
        let comments = source.tokens.iter().filter(|token| token.kind == Kind::Comment);
        comments.for_each(|comment| check(&source.path, comment.line, comment.text, &UNKNOWN_IN_COMMENTS));
    }
    findings
}

#[test]
fn links_need_a_file_and_its_heading() {
    let text = "# One `a_b`: c!\n## Two\n## Two\n```\n# no heading [x](gone.md)\n```\n";
    let links = "[a](#one-a_b-c) [b](#two-1) [c](../docs) [d](https://x.org/gone.md#x) [e](b.md#two)";
    let files = |own: &str| {
        let [one, other] = ["a", "b"].map(|name| format!("{}/{name}.md", "docs"));
        Files::from([(one, &*format!("{text}{own}").leak()), (other, "# Two")])
    };
    assert_eq!(dead_links(&files(links)), []);
    for link in ["[x](gone.md)", "[x](#no-heading-x)", "[x](b.md#two-1)", "[x](../a.md)"] {
        assert_eq!(dead_links(&files(link)).len(), 1, "{link}");
    }
}

#[test]
fn texts_name_only_what_is_there() {
    // Paths are written with `|` for `/`, so that the check does not report them in this file.
    let path = |text: &str| -> &'static str { text.replace('|', "/").leak() };
    let document = (path("docs|c.md").to_owned(), "`src/b.rs`, b.rs, a/src/b.rs. `c.rs`");
    let files = Files::from([("a/src/b.rs".to_owned(), ""), document]);
    let text = "// See docs|c.md and src|c.rs.
        let a = (\"x|y.rs\", \"see docs|no.md\"); // As the issue says.
        // The design (docs|c.md).";
    let source = Source::new("d.rs", path(text));
    let texts = |findings: Vec<Finding>| findings.into_iter().map(|found| found.text).collect::<Vec<_>>();
    let gone = texts(dead_paths(&files, std::slice::from_ref(&source)));
    let places: Vec<_> = gone.iter().map(|text| text.split(": name").next().unwrap_or_default()).collect();
    let there_is_no = [("docs|c.md:1", "c.rs"), ("d.rs:1", "src|c.rs"), ("d.rs:2", "docs|no.md")];
    assert_eq!(places, there_is_no.map(|(place, file)| path(&format!("{place}: there is no file {file}"))));
    let unknown = texts(unknown_documents(&files, &[source]));
    assert!(unknown.len() == 1 && unknown[0].starts_with("d.rs:2: "), "{unknown:?}");
}
