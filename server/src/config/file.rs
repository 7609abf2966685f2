//! Reads the lines of files, of the command line and of standard input, each with its origin: `holdfast
//! server [file|-] [--option value …]`. What the lines mean is in [`super::directives`].
//!
//! [`super::directives`]: crate::config::directives

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_protocol::resp::quoting;

use super::directives::{has_credentials, is_secret};
use crate::platform;

/// How deeply files may include other files.
const INCLUDE_DEPTH_MAX: usize = 16;

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Invocation {
    /// `--help`, `-h`
    Help,
    /// `--version`, `-v`
    Version,
    /// Anything else: start the node.
    Run {
        /// The configuration file, if one is named.
        source: Option<Source>,
        /// `--option value …`, which come after the file's lines.
        options: Vec<Line>,
    },
}

/// Where the configuration is read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file.
    File(PathBuf),
    /// Standard input (`-`).
    StandardInput,
}

/// Where a line comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// In a file.
    File {
        /// The file.
        path: Arc<Path>,
        /// The line number, starting at 1. 0 stands for the file as a whole.
        number: usize,
    },
    /// On standard input, in this line.
    StandardInput(usize),
    /// On the command line.
    CommandLine,
    /// In this variable of the environment.
    Environment(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, number: 0 } => write!(f, "{}", path.display()),
            Self::File { path, number } => write!(f, "{}:{number}", path.display()),
            Self::StandardInput(number) => write!(f, "standard input:{number}"),
            Self::CommandLine => f.write_str("command line"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// A directive as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Where the line comes from.
    pub origin: Origin,
    /// The directive's name, followed by its arguments. Never empty.
    pub words: Vec<String>,
}

impl Line {
    /// The line, as messages show it: without passwords.
    pub fn text(&self) -> String {
        shown(self.words.join(" ").as_bytes())
    }
}

/// A configuration that cannot be used. The node does not start with it.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// Where the line comes from.
    pub origin: Origin,
    /// The line, without passwords.
    pub text: String,
    /// What is wrong.
    pub problem: Problem,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.origin)?;
        if !self.text.is_empty() {
            write!(f, "'{}': ", self.text)?;
        }
        self.problem.fmt(f)
    }
}

impl std::error::Error for ConfigError {}

/// Everything that is wrong with a configuration.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ConfigError::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for ConfigErrors {}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self(vec![error])
    }
}

/// The lines that were read. Each entry is either a line, or the error for a line that could not be read.
type Found = Vec<Result<Line, ConfigError>>;

/// What is wrong with a line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// No directive has this name.
    #[error("unknown directive '{name}'{}", suggested(suggestion))]
    Unknown {
        /// The name.
        name: String,
        /// A directive whose name is nearly the same.
        suggestion: Option<&'static str>,
    },
    /// The directive cannot have this value.
    #[error("{0}; correct the value")]
    Value(String),
    /// holdfast does not support this value of the directive, for the given reason.
    #[error("not supported: {0}; remove the line")]
    Unsupported(&'static str),
    /// A quote is not closed, or text follows a closed quote directly.
    #[error("unbalanced quotes; close the quotes, and put a space after the closing quote")]
    UnbalancedQuotes,
    /// The text is not UTF-8.
    #[error("not UTF-8; save the file in UTF-8")]
    NotUtf8,
    /// There is a word where an option is expected.
    #[error("an option such as '--port' is expected here")]
    OptionExpected,
    /// A file cannot be read.
    #[error("cannot be read ({0}); correct the path or its permissions")]
    Unreadable(String),
    /// Files include each other too deeply.
    #[error("files are included more than {INCLUDE_DEPTH_MAX} deep; does one include itself?")]
    TooDeep,
}

fn suggested(suggestion: &Option<&'static str>) -> String {
    match suggestion {
        Some(name) => format!("; did you mean '{name}'?"),
        None => "; remove the line, or correct the name".to_owned(),
    }
}

impl Invocation {
    /// Reads the arguments after the program's name.
    ///
    /// # Errors
    /// When a word is not UTF-8, or is not an option where one is expected.
    pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, ConfigError> {
        let words: Vec<String> = arguments
            .into_iter()
            .map(|word| word.into_string().map_err(not_utf8))
            .collect::<Result<_, _>>()?;
        let mut words = words.into_iter().peekable();
        let source = match words.peek().map(String::as_str) {
            Some("--help" | "-h") => return Ok(Self::Help),
            Some("--version" | "-v") => return Ok(Self::Version),
            Some("-") => Some(Source::StandardInput),
            Some(word) if !word.starts_with("--") => Some(Source::File(PathBuf::from(word))),
            _ => None,
        };
        if source.is_some() {
            words.next();
        }
        let mut options: Vec<Line> = Vec::new();
        for word in words {
            let may_begin = options.last().is_none_or(may_end);
            match (word.strip_prefix("--"), options.last_mut()) {
                (Some(text), _) if !text.is_empty() && may_begin => options.push(option_line(text)?),
                (_, Some(option)) => option.words.push(word),
                (_, None) => {
                    return Err(ConfigError {
                        origin: Origin::CommandLine,
                        text: word,
                        problem: Problem::OptionExpected,
                    });
                }
            }
        }
        Ok(Self::Run { source, options })
    }
}

/// Whether an option is complete, so that the next word with `--` begins another one. As in Redis, only
/// `--save` needs no value.
fn may_end(option: &Line) -> bool {
    option.words.len() > 1 || option.words[0].eq_ignore_ascii_case("save")
}

/// Reads a word that begins an option. It may contain the value, too: `"--maxmemory 1gb"`.
fn option_line(text: &str) -> Result<Line, ConfigError> {
    let refused =
        |problem| ConfigError { origin: Origin::CommandLine, text: shown(text.as_bytes()), problem };
    let words = words(text.as_bytes()).map_err(refused)?.ok_or_else(|| refused(Problem::OptionExpected))?;
    Ok(Line { origin: Origin::CommandLine, words })
}

fn not_utf8(word: OsString) -> ConfigError {
    // Report only the word's length, because it may be a password.
    let text = format!("a word of {} bytes", word.len());
    ConfigError { origin: Origin::CommandLine, text, problem: Problem::NotUtf8 }
}

/// Returns all lines of a source, except empty lines and comments. An `include` line is replaced by the lines
/// of the included file. A file that cannot be read, or a line that cannot be split into words, is replaced
/// by an error.
pub fn lines(source: &Source) -> Found {
    let mut found = Vec::new();
    match source {
        Source::File(path) => read_file(path, Origin::CommandLine, 0, &mut found),
        Source::StandardInput => match platform::read_standard_input() {
            Ok(bytes) => split(&bytes, &Origin::StandardInput, 0, &mut found),
            Err(error) => found.push(Err(unreadable(Origin::StandardInput(0), "-", &error))),
        },
    }
    found
}

fn unreadable(origin: Origin, path: &str, error: &std::io::Error) -> ConfigError {
    ConfigError { origin, text: path.to_owned(), problem: Problem::Unreadable(error.to_string()) }
}

/// Appends the lines of the file at `path` to `found`. `named` is where the file was named, for error
/// messages.
fn read_file(path: &Path, named: Origin, depth: usize, found: &mut Found) {
    let text = path.display().to_string();
    if depth > INCLUDE_DEPTH_MAX {
        found.push(Err(ConfigError { origin: named, text, problem: Problem::TooDeep }));
        return;
    }
    match platform::read_file(path) {
        Ok(bytes) => {
            let path: Arc<Path> = Arc::from(path);
            split(&bytes, &|number| Origin::File { path: path.clone(), number }, depth, found);
        }
        Err(error) => found.push(Err(unreadable(named, &text, &error))),
    }
}

fn split(bytes: &[u8], origin: &dyn Fn(usize) -> Origin, depth: usize, found: &mut Found) {
    for (index, line) in bytes.split(|&byte| byte == b'\n').enumerate() {
        let origin = origin(index + 1);
        match words(line) {
            Ok(None) => {}
            Ok(Some(words)) if words[0].eq_ignore_ascii_case("include") => {
                include(&Line { origin, words }, depth, found);
            }
            Ok(Some(words)) => found.push(Ok(Line { origin, words })),
            Err(problem) => found.push(Err(ConfigError { origin, text: shown(line), problem })),
        }
    }
}

/// A line as messages show it: without a password.
fn shown(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line.trim_ascii()).into_owned();
    match line.split_once(|letter: char| letter.is_whitespace() || letter == '=') {
        Some((name, rest)) if is_secret(name) || has_credentials(rest) => format!("{name} (redacted)"),
        _ => line,
    }
}

/// The words of a line, or `None` when it is empty or a comment.
pub(super) fn words(line: &[u8]) -> Result<Option<Vec<String>>, Problem> {
    let line = line.trim_ascii();
    if line.is_empty() || line[0] == b'#' {
        return Ok(None);
    }
    let words = quoting::split(line).map_err(|quoting::UnbalancedQuotes| Problem::UnbalancedQuotes)?;
    let words: Result<Vec<String>, _> = words.into_iter().map(String::from_utf8).collect();
    words.map(|words| Some(words).filter(|words| !words.is_empty())).map_err(|_| Problem::NotUtf8)
}

/// Reads the file of an `include` line. The file's name may be a pattern, which may match no file.
fn include(line: &Line, depth: usize, found: &mut Found) {
    let [_, pattern] = line.words.as_slice() else {
        let problem = Problem::Value("wrong number of arguments".to_owned());
        found.push(Err(ConfigError { origin: line.origin.clone(), text: line.text(), problem }));
        return;
    };
    let path = Path::new(pattern);
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    if !name.contains(['*', '?', '[']) {
        return read_file(path, line.origin.clone(), depth + 1, found);
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match platform::list_directory(directory) {
        Ok(names) => {
            let fits = |file: &&String| holdfast_protocol::glob::matches(name.as_bytes(), file.as_bytes());
            for file in names.iter().filter(fits) {
                read_file(&directory.join(file), line.origin.clone(), depth + 1, found);
            }
        }
        Err(error) => found.push(Err(unreadable(line.origin.clone(), pattern, &error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(words: &[&str]) -> Result<Invocation, ConfigError> {
        Invocation::parse(words.iter().map(OsString::from))
    }

    fn option(words: &[&str]) -> Line {
        Line { origin: Origin::CommandLine, words: words.iter().map(|&word| word.to_owned()).collect() }
    }

    fn read(path: PathBuf) -> Result<Vec<Line>, ConfigError> {
        lines(&Source::File(path)).into_iter().collect()
    }

    fn shown(lines: &[Line]) -> Vec<String> {
        lines.iter().map(|line| format!("{} {}", line.origin, line.text())).collect()
    }

    #[test]
    fn the_command_line_is_a_file_and_options() {
        let file = || Some(Source::File("a.conf".into()));
        assert_eq!(parsed(&[]), Ok(Invocation::Run { source: None, options: vec![] }));
        assert_eq!(parsed(&["a.conf"]), Ok(Invocation::Run { source: file(), options: vec![] }));
        assert_eq!(
            parsed(&["a.conf", "--port", "7000", "--save", "", "--bind", "127.0.0.1", "::1"]),
            Ok(Invocation::Run {
                source: file(),
                options: vec![
                    option(&["port", "7000"]),
                    option(&["save", ""]),
                    option(&["bind", "127.0.0.1", "::1"])
                ]
            })
        );
        assert_eq!(
            parsed(&["-"]),
            Ok(Invocation::Run { source: Some(Source::StandardInput), options: vec![] })
        );
        assert_eq!((parsed(&["--help"]), parsed(&["-v"])), (Ok(Invocation::Help), Ok(Invocation::Version)));
        let error = parsed(&["a.conf", "7000"]).unwrap_err();
        assert_eq!(error.to_string(), "command line: '7000': an option such as '--port' is expected here");
    }

    #[test]
    fn options_and_their_values_are_told_apart_as_in_redis() {
        let options = |words: &[&str]| match parsed(words) {
            Ok(Invocation::Run { options, .. }) => options,
            other => panic!("{other:?}"),
        };
        let port = || option(&["port", "7000"]);
        assert_eq!(
            options(&["--logfile '/var/log/a b'", "--port 7000"]),
            [option(&["logfile", "/var/log/a b"]), port()]
        );
        assert_eq!(
            options(&["--requirepass", "--x", "--port", "7000"]),
            [option(&["requirepass", "--x"]), port()]
        );
        assert_eq!(options(&["--save", "--port", "7000"]), [option(&["save"]), port()]);
        let error = parsed(&["--requirepass 'a"]).unwrap_err().to_string();
        assert!(error.starts_with("command line: 'requirepass (redacted)': unbalanced quotes"), "{error}");
    }

    #[test]
    fn included_lines_take_the_place_of_the_include_line() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        let at = directory.path().display();
        write(
            "main.conf",
            &format!("port 1 # no comment here\n\n# include x\ninclude {at}/b*.conf\ntimeout 5\n"),
        );
        write("b1.conf", "hz 1");
        write("b2.conf", &format!("hz 2\r\ninclude {at}/none*.conf"));
        let lines = read(directory.path().join("main.conf")).unwrap();
        assert_eq!(
            shown(&lines),
            [
                format!("{at}/main.conf:1 port 1 # no comment here"),
                format!("{at}/b1.conf:1 hz 1"),
                format!("{at}/b2.conf:1 hz 2"),
                format!("{at}/main.conf:5 timeout 5"),
            ]
        );
    }

    #[test]
    fn errors_name_file_and_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("bad.conf");
        let refusal = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(path.clone()).unwrap_err().to_string()
        };
        let at = path.display();
        assert!(
            refusal("port 1\n\nrequirepass \"a")
                .starts_with(&format!("{at}:3: 'requirepass (redacted)': unbalanced quotes"))
        );
        assert!(
            refusal("include /nowhere/x.conf")
                .starts_with(&format!("{at}:1: '/nowhere/x.conf': cannot be read"))
        );
        assert!(refusal(&format!("include {at}")).contains("does one include itself?"));
        let missing = read("/nowhere/x.conf".into()).unwrap_err().to_string();
        assert!(missing.starts_with("command line: '/nowhere/x.conf': cannot be read"), "{missing}");
    }
}
