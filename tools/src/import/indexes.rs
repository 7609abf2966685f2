//! Copies the definitions of search indexes. An index is not a key, so neither loading an RDB file nor
//! comparing keys would reveal that an index is missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_ids::frozen_texts;
use holdfast_search::definitions::check_command;
use redis::Value;

use super::target::Target;
use crate::client::errors::Failure;
use crate::client::indexes::{self, Command};
use crate::client::nodes::NodeClient;
use crate::client::servers::Servers;

/// The commands that make this server's indexes. Aliases are missing, because no command lists them.
///
/// # Errors
/// When the server does not report its indexes, or an index has an option that holdfast does not support.
pub(super) fn read(source: &mut NodeClient) -> Result<Vec<Command>> {
    let names = match source.call::<Vec<String>>(&["FT._LIST"]) {
        Err(error) if has_no_search(Failure::of(&error)) => return Ok(Vec::new()),
        names => names.context(
            "cannot find out whether the source has search indexes (--without 'FT.*' leaves all indexes out)",
        )?,
    };
    let address = source.address.clone();
    let read = |name: &String| {
        source.call::<Vec<Value>>(&["FT.INFO", name]).and_then(|info| command(name, &info)).with_context(|| {
            format!("holdfast cannot hold the search index {name} of {address} (--without 'FT.*' leaves all indexes out)")
        })
    };
    names.iter().map(read).collect()
}

/// Whether this error means that the server does not support search. A sharded holdfast cluster sends the
/// second of the two errors that are matched here.
fn has_no_search(failure: &Failure) -> bool {
    failure.is_unknown_command() || failure.is_err_with(frozen_texts::NO_SEARCH)
}

/// Makes the indexes at the target. Returns a line for the operator, if there are any.
pub(super) fn create(target: &Servers, commands: BTreeSet<Command>) -> Result<Option<String>> {
    let made =
        (!commands.is_empty()).then(|| indexes::create(target, &Vec::from_iter(commands))).transpose()?;
    Ok(made.map(|line| with_advice(&line)))
}

/// Appends advice for the operator to the line that reports the number of indexes.
pub(super) fn with_advice(line: &str) -> String {
    format!(
        "{line}. Index aliases are not copied, because no command lists them: if the source has any, \
         repeat its FT.ALIASADD commands at the target"
    )
}

/// Makes the target of a live import, which still rejects other writers, have exactly the `wanted` search
/// indexes, and waits until they are built. `made` holds the indexes that this process has created at the
/// target.
pub(super) fn prepare(
    target: &Arc<Target>,
    wanted: &BTreeSet<Command>,
    made: &mut BTreeSet<Command>,
) -> Result<()> {
    let ask = |words: &[&str]| target.servers.call_first_master::<Value>(words);
    let names = match ask(&["FT._LIST"]) {
        Err(error) if wanted.is_empty() && has_no_search(Failure::of(&error)) => return Ok(()),
        // An import user that was set up for holdfast 1.0 lacks this permission. That does not matter if
        // there are no indexes to create.
        Err(error) if wanted.is_empty() && Failure::of(&error).has_code(&["NOPERM"]) => return Ok(()),
        names => words(&names?)?,
    };
    let mut master = target.masters().remove(0);
    // Tolerate the error that a repeated command causes, because a request is sent again if its answer is
    // lost.
    let mut apply = |words: &[&str], if_repeated| match master.apply(&target.run, words) {
        Err(error) if format!("{error:#}").contains(if_repeated) => Ok(()),
        done => done.with_context(|| format!("the target refuses {} {}", words[0], words[1])),
    };
    made.retain(|command| wanted.contains(command) && names.contains(&command[1]));
    for name in names.iter().filter(|name| made.iter().all(|command| command[1] != **name)) {
        apply(&["FT.DROPINDEX", name], frozen_texts::NO_SUCH_INDEX)?;
    }
    for command in wanted {
        if !made.contains(command) {
            apply(&Vec::from_iter(command.iter().map(String::as_str)), frozen_texts::INDEX_EXISTS)?;
            made.insert(command.clone());
        }
        ask(&["FT.INFO", &command[1]]).with_context(|| format!("the index {} is not built", command[1]))?;
    }
    Ok(())
}

fn words(value: &Value) -> Result<Vec<String>> {
    Ok(redis::from_redis_value_ref(value)?)
}

fn counted(option: &str, words: Vec<String>) -> Vec<String> {
    [vec![option.to_owned(), words.len().to_string()], words].concat()
}

/// The pairs of a name and a value in a reply.
fn pairs(values: &[Value]) -> impl Iterator<Item = (String, &Value)> {
    values
        .as_chunks::<2>()
        .0
        .iter()
        .filter_map(|pair| Some((redis::from_redis_value_ref(&pair[0]).ok()?, &pair[1])))
}

/// Builds the FT.CREATE command for the index that this reply to FT.INFO describes.
fn command(name: &str, info: &[Value]) -> Result<Command> {
    let mut command = vec!["FT.CREATE".to_owned(), name.to_owned()];
    let mut schema = vec!["SCHEMA".to_owned()];
    for (part, value) in pairs(info) {
        match (&part[..], value) {
            ("index_options", _) => command.extend(words(value)?),
            ("stopwords_list", _) => command.extend(counted("STOPWORDS", words(value)?)),
            ("attributes", Value::Array(fields)) => {
                fields.iter().try_for_each(|it| field(&words(it)?).map(|words| schema.extend(words)))?;
            }
            ("index_definition", Value::Array(definition)) => {
                for (option, value) in pairs(definition) {
                    command.extend(match (&option[..], &words(value)?[..]) {
                        ("prefixes", prefixes) => counted("PREFIX", prefixes.to_vec()),
                        ("key_type", [kind]) => vec!["ON".to_owned(), kind.clone()],
                        ("default_score", [score]) => vec!["SCORE".to_owned(), score.clone()],
                        ("default_language", [language]) => vec!["LANGUAGE".to_owned(), language.clone()],
                        // Older servers report default names for these fields even if the index definition
                        // does not set them.
                        ("language_field" | "score_field" | "payload_field", [name])
                            if name.starts_with("__") =>
                        {
                            continue;
                        }
                        ("indexes_all", _) => continue,
                        _ => bail!("the index has the option {option}, which is not supported"),
                    });
                }
            }
            _ => {}
        }
    }
    command.extend(schema);
    check_command(&command)?;
    Ok(command)
}

/// The words of FT.CREATE for one field.
fn field(described: &[String]) -> Result<Vec<String>> {
    let [_, source, _, name, _, kind, rest @ ..] = described else {
        bail!("the reply to FT.INFO has an unknown format")
    };
    let mut words = vec![source.clone(), "AS".to_owned(), name.clone(), kind.clone()];
    let mut rest = rest;
    if let [word, algorithm, after @ ..] = rest
        && word == "algorithm"
    {
        let options = after.as_chunks::<2>().0.iter().take_while(|pair| !pair[0].starts_with("INDEX"));
        let options = Vec::from_iter(options.flatten().map(|word| word.replace("data_type", "TYPE")));
        rest = &after[options.len()..];
        words.extend(counted(algorithm, options));
    }
    ensure!(kind != "VECTOR" || words.len() > 4, "FT.INFO does not describe the vectors of {name}");
    // A tag field of a JSON document has no separator unless the index definition names one.
    let is_none = |at: usize| {
        rest[at].is_empty() || rest[at] == "SEPARATOR" && rest.get(at + 1).is_some_and(String::is_empty)
    };
    words.extend((0..rest.len()).filter(|at| !is_none(*at)).map(|at| rest[at].clone()));
    Ok(words)
}
