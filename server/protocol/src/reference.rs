//! Generates `docs/reference/commands.md` from the command table, and from the differences in
//! `docs/status.md`.

use std::collections::BTreeMap;

use crate::command_table::{CommandId, CommandSpec, Flag};
use crate::help::syntax;

/// The heading of the table of differences on the compatibility page.
const DIFFERENCES_HEADING: &str = "## What differs from Redis";

const HEAD: &str = "# Commands

All commands, by group. Each has its syntax, what it does, and the categories that [permit](users.md) it. Most commands
that begin with `HF.` need further permissions, which that page lists. Where holdfast differs from Redis, a link names the
rows of [the differences](../status.md#what-differs-from-redis). This page is generated from the command table.
";

/// The rows of the table of differences, each with its first cell.
fn differences(status: &str) -> Vec<(&str, &str)> {
    let lines = status.lines().skip_while(|line| *line != DIFFERENCES_HEADING);
    let rows = lines.skip_while(|line| !line.starts_with("|-")).skip(1).take_while(|line| !line.is_empty());
    rows.filter_map(|row| {
        Some((row.trim_start_matches(['|', ' ', '[']).split(['|', ']']).next()?.trim(), row))
    })
    .collect()
}

fn entry(spec: &CommandSpec, differences: &[(&str, &str)]) -> String {
    let name = spec.name.replace('|', " ").to_uppercase();
    let about = spec.documentation;
    let words = |text: &str| {
        format!(" {} ", text.replace(|letter: char| !letter.is_alphanumeric() && letter != '-', " "))
    };
    let concerns = |&&(place, row): &&(&str, &str)| match place {
        "blocking commands" => spec.has(Flag::Blocking),
        "scripts" if name.starts_with("EVAL") || name.starts_with("FCALL") => true,
        "hash fields that expire" => {
            about.group == "hash" && (name.contains("EXPIRE") || name.ends_with("EX"))
        }
        "CLIENT LIST and KILL" if name == "CLIENT KILL" => true,
        _ => {
            words(row).contains(&words(&name))
                || place.split(", ").any(|listed| name.split(' ').next() == Some(listed))
        }
    };
    let places = Vec::from_iter(differences.iter().filter(concerns).map(|difference| difference.0));
    let arguments =
        String::from_iter(about.arguments.iter().map(|argument| format!(" {}", syntax(argument))));
    let categories = Vec::from_iter(
        spec.categories().map(|category| format!("@{}", category.name().trim_start_matches('@'))),
    );
    let mut text = format!("* `{name}{arguments}`\\\n  {} *{}*\n", about.summary, categories.join(" "));
    if !places.is_empty() {
        text += &format!("  [Differs](../status.md#what-differs-from-redis): {}.\n", places.join("; "));
    }
    text
}

#[test]
fn the_document_says_what_the_table_says() {
    let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let status = std::fs::read_to_string(docs.join("status.md")).unwrap();
    let (differences, mut groups) = (differences(&status), BTreeMap::<_, BTreeMap<_, _>>::new());
    for command in CommandId::all().map(|id| id.spec()) {
        let runs_alone = command.subcommands.is_empty() || command.accepts_arity(1);
        for spec in command.subcommands.iter().chain(runs_alone.then_some(command)) {
            groups
                .entry(command.documentation.group)
                .or_default()
                .insert(spec.name, entry(spec, &differences));
        }
    }
    let mut wanted = HEAD.to_owned();
    for (group, entries) in groups {
        wanted += &format!("\n## {group}\n\n{}", String::from_iter(entries.into_values()));
    }
    let path = docs.join("reference/commands.md");
    if std::env::var_os("HOLDFAST_WRITE_DOCS").is_some() {
        std::fs::write(&path, &wanted).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|found| found == wanted),
        "write docs/reference/commands.md anew: HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-protocol reference"
    );
}
