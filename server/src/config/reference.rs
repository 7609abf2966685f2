//! Writes docs/reference/configuration.md from the table of directives, so that the document always agrees
//! with the code. After a change write it again with `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-server
//! --lib config::reference`.

use std::fmt::Write as _;
use std::path::Path;

use super::directives::{DIRECTIVES, Directive, Status};
use super::value_kind::ValueKind;

/// The chapters, each with its first directive.
const CHAPTERS: &[(&str, &str)] = &[
    ("Network", "bind"),
    ("The process", "daemonize"),
    ("Who may do what", "requirepass"),
    ("Data on disk", "dir"),
    ("Memory", "maxmemory"),
    ("A replica set", "replica-set"),
    ("The cluster", "cluster-enabled"),
    ("Replicas", "write-ack"),
    ("Seeing what happens", "slowlog-log-slower-than"),
];

const HEAD: &str = "\
# Configuration

<!-- Written by server/src/config/reference.rs from the table of directives; change the table, not this file. -->

`holdfast server [FILE] [--NAME VALUE …]` starts a node. The file uses redis.conf's syntax (`#` comments, quotes, `include`), and `-` reads it from
standard input. A command-line option overrides the file. An unknown or malformed directive is rejected, and the error names the file, the line and the directive
that was probably meant. In sizes, `1k` is 1000 bytes and `1kb` is 1024 bytes; `m` and `g` work the same way. [configs/holdfast.conf](../../configs/holdfast.conf)
is a commented file to start from.

The column *run time* says whether `CONFIG SET` may change the directive. *Protected* directives can be changed only as `enable-protected-configs` allows.
`CONFIG REWRITE` writes the changed values into the file. `CONFIG GET` supports all directives, including their older names. Both commands omit `cluster-secret`,
`cluster-secret-previous`, `proxy-secret`, `proxy-secret-previous` and `requirepass-previous`.
";

const IGNORED: &str = "
## Accepted without effect

Redis supports these directives, but holdfast does not need them. At startup, the node logs one line for each of them that is set. `CONFIG GET` answers as Redis
would, and so does `CONFIG SET` for the directives that Redis lets you change. If users would notice that a value has no effect, as with `daemonize yes` or
`replica-read-only no`, the node also logs a warning.

| name | default | why it is not needed |
|---|---|---|
";

const REFUSED: &str = "
## Refused

holdfast cannot do what these directives ask for, and ignoring them would mislead the operator. Only their defaults are accepted.

| name | default | why |
|---|---|---|
";

fn document() -> String {
    let mut text = HEAD.to_owned();
    for (index, directive) in DIRECTIVES.iter().enumerate() {
        if let Some((title, _)) = CHAPTERS.iter().find(|(_, first)| *first == directive.name) {
            text.push_str("\n## ");
            text.push_str(title);
            text.push_str("\n\n| name | default | may be | run time | meaning | differs from Redis |\n|---|---|---|---|---|---|\n");
        }
        assert!(index > 0 || directive.name == CHAPTERS[0].1, "a directive stands before the first chapter");
        if directive.status == Status::Used {
            text.push_str(&used_row(directive));
        }
    }
    text.push_str(IGNORED);
    for directive in DIRECTIVES.iter() {
        if let Status::NotNeeded(why) = directive.status {
            text.push_str(&other_row(directive, why));
        }
    }
    text.push_str(REFUSED);
    for directive in DIRECTIVES.iter() {
        if let Status::Unsupported(why) = directive.status {
            text.push_str(&other_row(directive, why));
        }
    }
    text
}

fn used_row(directive: &Directive) -> String {
    let run_time = match directive.changes_at_run_time {
        true if directive.is_protected => "protected",
        true => "yes",
        false => "no",
    };
    format!(
        "| {} | {} | {} | {run_time} | {} | {} |\n",
        names(directive),
        value(directive),
        allowed(directive.kind),
        directive.meaning,
        directive.note,
    )
}

fn other_row(directive: &Directive, why: &str) -> String {
    format!("| {} | {} | {why} |\n", names(directive), value(directive))
}

fn names(directive: &Directive) -> String {
    let mut text = format!("`{}`", directive.name);
    if let Some(alias) = directive.alias {
        write!(text, " (`{alias}`)").expect("writing to a String cannot fail");
    }
    text
}

fn value(directive: &Directive) -> String {
    match directive.kind {
        _ if directive.default.is_empty() => "(empty)".to_owned(),
        ValueKind::Memory { .. } => {
            format!("`{}`", size(directive.default.parse().expect("checked by a test")))
        }
        _ => format!("`{}`", directive.default),
    }
}

fn allowed(kind: ValueKind) -> String {
    const MANY: i64 = i32::MAX as i64;
    match kind {
        ValueKind::Bool => "`yes`, `no`".to_owned(),
        ValueKind::Integer { min, max: MANY.. } => format!("{min} and up"),
        ValueKind::Integer { min, max } => format!("{min} to {max}"),
        ValueKind::Version => "such as `8.0.0`".to_owned(),
        ValueKind::PortOrDistance => "0 to 65535, or `+100`".to_owned(),
        ValueKind::Memory { min: 0, .. } | ValueKind::MemoryOrPercent => "a size".to_owned(),
        ValueKind::Memory { min, max } if max >= i64::MAX as u64 => format!("`{}` and up", size(min)),
        ValueKind::Memory { min, max } => format!("`{}` to `{}`", size(min), size(max)),
        ValueKind::OneOf(names) => {
            names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
        }
        ValueKind::Words | ValueKind::Percentiles | ValueKind::SavePoints | ValueKind::OutputLimits => {
            "words".to_owned()
        }
        ValueKind::ArchiveUrl => "`s3://bucket/path` or `file:///path`".to_owned(),
        ValueKind::Host => "a host name or an IP address".to_owned(),
        ValueKind::Hosts => "hosts, `HOST` or `HOST:PORT`".to_owned(),
        ValueKind::IpAddress => "an IP address".to_owned(),
        ValueKind::FileMode => "0 to 777".to_owned(),
        ValueKind::Text => "text".to_owned(),
        ValueKind::KeyEvents => "letters of `Ag$lshzxeKEtmdnocaSTIV`".to_owned(),
    }
}

fn size(bytes: u64) -> String {
    let units = [(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb")];
    match units.iter().find(|(unit, _)| bytes >= *unit && bytes.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{}{name}", bytes / unit),
        None => bytes.to_string(),
    }
}

#[test]
fn the_document_says_what_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    let wanted = document();
    if std::env::var_os("HOLDFAST_WRITE_DOCS").is_some() {
        std::fs::write(&path, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let different = found.lines().zip(wanted.lines()).find(|(found, wanted)| found != wanted);
    assert!(
        found == wanted,
        "docs/reference/configuration.md is not what the table says; first difference: {different:?}. Write it anew: \
         HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-server --lib config::reference"
    );
}

#[test]
fn every_directive_is_in_the_document_once_and_every_note_and_chapter_is_used() {
    let text = document();
    for directive in DIRECTIVES.iter() {
        let row = format!("\n| `{}`", directive.name);
        let count =
            text.match_indices(&row).filter(|(at, _)| !text[at + row.len()..].starts_with('-')).count();
        assert_eq!(count, 1, "{}", directive.name);
        assert!(directive.note.is_empty() || directive.status == Status::Used, "{}", directive.name);
    }
    for (title, first) in CHAPTERS {
        assert!(text.contains(&format!("\n## {title}\n")), "{first}");
    }
}
