//! `holdfast cli`: sends one command, the lines of standard input, or what is typed at a prompt. It is for
//! machines that have no `redis-cli`. Modules in layer order, lowest first.

/// Replies as text.
mod reply;
/// One connection that follows redirections.
mod session;

use std::ffi::OsString;
use std::io::{BufRead as _, IsTerminal as _, Write as _, stdin, stdout};
use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail, ensure};
use clap::Args;
use holdfast_ids::frozen_texts;
use holdfast_protocol::resp::quoting;
use holdfast_server::config::secrets::password_positions;
use redis::Value;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;

use crate::client::named_node::NamedNode;
use session::Session;

/// The prompt's history, in the home directory.
const HISTORY: &str = ".holdfast_history";
/// Commands whose reply is a text of several lines, which is printed without quotes.
const WITH_TEXT: [&str; 8] = [
    "info",
    "cluster info",
    "cluster nodes",
    "client info",
    "client list",
    "latency doctor",
    "memory doctor",
    "lolwut",
];
/// Commands after which the node sends messages without end.
const WITH_MESSAGES: [&str; 4] = ["subscribe", "psubscribe", "ssubscribe", "monitor"];

/// Commands that get one reply for each argument.
const WITH_REPLY_FOR_EACH: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
/// Options that choose where a command runs. If they came after the command, they would be sent to the
/// default node as arguments of the command.
const CHOOSING_OPTIONS: [&str; 8] = ["--node", "--host", "--port", "--database", "-u", "-h", "-p", "-n"];

/// Arguments of `holdfast cli`.
#[derive(Args)]
pub struct CliArguments {
    /// The command and its arguments. Without one: a prompt, or one command for each line of standard input
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    words: Vec<OsString>,
    /// The number of the database
    #[arg(long, short = 'n', value_name = "NUMBER")]
    database: Option<u32>,
    /// Print replies without types and quotes. This is the default when the output is not a terminal
    #[arg(long)]
    raw: bool,
    /// Print replies with types and quotes, also when the output is not a terminal
    #[arg(long, conflicts_with = "raw")]
    no_raw: bool,
    /// Accepted for those who are used to `redis-cli -c`.
    #[arg(short = 'c', hide = true)]
    _follows_redirections: bool,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    node: NamedNode,
}

/// Runs the commands. Except at the prompt, the exit code is 1 if one was answered with an error.
///
/// # Errors
/// When the node does not answer. Except at the prompt, also when the connection is lost.
pub fn cli(CliArguments { words, database, raw, no_raw, node, .. }: CliArguments) -> Result<ExitCode> {
    let mut names = words.iter().filter_map(|word| word.to_str()?.split('=').next());
    if let Some(option) = names.find(|name| CHOOSING_OPTIONS.contains(name)) {
        bail!(
            "nothing was sent: put {option} before the command. If {option} is an argument of the command, give the command on standard input"
        );
    }
    let is_raw = raw || !no_raw && !stdout().is_terminal();
    let mut session = Session::open(NamedNode { database: database.or(node.database), ..node })?;
    let mut all_succeeded = true;
    if !words.is_empty() {
        all_succeeded =
            run(&mut session, &Vec::from_iter(words.into_iter().map(OsString::into_vec)), is_raw)?;
    } else if stdin().is_terminal() {
        prompt(&mut session, is_raw)?;
    } else {
        for line in stdin().lock().split(b'\n') {
            let words = words_of(&line?)?;
            let asked = session.address();
            if begins_with(&words, &["quit", "exit"]) {
                break;
            }
            let has_succeeded = run(&mut session, &words, is_raw)?;
            ensure!(
                has_succeeded || !begins_with(&words, &["select", "auth", "multi"]),
                "the remaining lines were not sent, because they rely on this command"
            );
            if session.address() != asked {
                eprintln!("holdfast: redirected to {}; the next lines go there, too", session.address());
            }
            all_succeeded &= has_succeeded;
        }
    }
    Ok(if all_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn words_of(line: &[u8]) -> Result<Vec<Vec<u8>>> {
    quoting::split(line)
        .map_err(|_| anyhow!("a quote is not closed, or no space follows it; nothing of this line was sent"))
}

fn prompt(session: &mut Session, is_raw: bool) -> Result<()> {
    let mut editor = DefaultEditor::new()?;
    let mut history = std::env::home_dir().map(|home| home.join(HISTORY));
    // There is no history at the first start.
    history.iter().for_each(|file| drop(editor.load_history(file)));
    loop {
        let line = match editor.readline(&session.prompt()) {
            Ok(line) => line,
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let words = words_of(line.as_bytes());
        if words.as_ref().is_ok_and(|words| begins_with(words, &["quit", "exit"])) {
            return Ok(());
        }
        if words.as_ref().is_ok_and(|words| is_for_history(words))
            && editor.add_history_entry(&line)?
            && let Some(Err(error)) = history.as_ref().map(|file| editor.append_history(file))
        {
            eprintln!("holdfast: the history is not saved in ~/{HISTORY}: {error}");
            history = None;
        }
        match words.and_then(|words| run(session, &words, is_raw)) {
            Ok(_) => {}
            Err(error) => eprintln!("holdfast: {error:#}"),
        }
    }
}

fn is_for_history(words: &[Vec<u8>]) -> bool {
    let all = Vec::from_iter(words.iter().map(Vec::as_slice));
    // `redis-cli` takes a number of repetitions before the command.
    !all.is_empty()
        && [&all[..], &all[1..]].into_iter().all(|command| password_positions(command).is_empty())
        && !begins_with(words, &["sentinel set", "sentinel config set"])
}

fn begins_with(words: &[Vec<u8>], commands: &[&str]) -> bool {
    commands.iter().any(|command| {
        let is_word = |(at, name): (usize, &str)| {
            words.get(at).is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
        };
        command.split(' ').enumerate().all(is_word)
    })
}

/// Runs one command and prints its reply. Returns `false` if the reply is an error.
fn run(session: &mut Session, words: &[Vec<u8>], is_raw: bool) -> Result<bool> {
    if words.is_empty() {
        return Ok(true);
    }
    let mut reply = session.call(words)?;
    let mut further = if matches!(&reply, Value::SimpleString(it) if it == "QUEUED") {
        0
    } else if begins_with(words, &WITH_MESSAGES) {
        usize::MAX
    } else if begins_with(words, &WITH_REPLY_FOR_EACH) {
        words.len().saturating_sub(2)
    } else {
        0
    };
    loop {
        if let Value::Push { kind, data } = &mut reply {
            data.insert(0, Value::BulkString(kind.to_string().into()));
        }
        let is_text = matches!(reply, Value::BulkString(_)) && begins_with(words, &WITH_TEXT);
        let text = if is_raw || is_text { reply::bare(&reply) } else { reply::typed(&reply).into() };
        stdout().write_all(&[&text[..], b"\n"].concat())?;
        if let Value::ServerError(error) = &reply {
            if error.code() == "READONLY"
                && error.details().is_some_and(|it| it.contains(frozen_texts::READ_ONLY_REPLICA))
            {
                eprintln!(
                    "holdfast: this is a replica's own port. A service-port forwards to the master: holdfast status lists the service ports"
                );
            }
            return Ok(false);
        }
        if further == 0 {
            // The reply to EXEC may contain errors among its elements.
            return Ok(reply.extract_error().is_ok());
        }
        further -= 1;
        reply = session.receive()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_out_of_the_history() {
        let is_kept = |line: &str| is_for_history(&words_of(line.as_bytes()).unwrap());
        assert!(is_kept("GET auth"));
        for line in [
            "AUTH pw",
            "1 auth pw",
            "sentinel set main auth-pass pw",
            "acl setuser app >pw",
            "CONFIG SET requirepass pw",
            "HELLO 3 AUTH app pw",
            "",
        ] {
            assert!(!is_kept(line), "{line}");
        }
    }
}
