//! Data of all types, as commands that write and read them. The replies of an older version are kept, and the
//! current version has to give the same ones.

use crate::client::Reply;

/// The commands. `tests/formats/make` reads them, too.
const COMMANDS: &str = include_str!("../../formats/clusters/commands.txt");
/// Numbers of the keys of each kind: enough keys that every shard has some.
const NUMBERS: std::ops::Range<u32> = 0..12;

/// The commands that begin with this word, for all numbers.
fn commands(word: &'static str) -> impl Iterator<Item = String> {
    let commands = COMMANDS.lines().filter_map(move |line| line.strip_prefix(word));
    commands.flat_map(|command| NUMBERS.map(move |number| command.replace('#', &number.to_string())))
}

/// Writes all data.
///
/// # Panics
/// When the server refuses a command that its version supports.
pub fn write_all(mut ask: impl FnMut(&str) -> Reply) {
    for command in commands("write ") {
        let reply = ask(&command);
        assert!(!matches!(reply, Reply::Error(_)) || is_unknown(&reply), "{command}: {reply}");
    }
}

/// Reads all data. Returns a line for each command that the server's version supports: the command, a tab,
/// the reply.
pub fn read_all(mut ask: impl FnMut(&str) -> Reply) -> String {
    let line = |command: String| {
        let reply = ask(&command);
        (!is_unknown(&reply)).then(|| format!("{command}\t{}\n", reply.flat()))
    };
    commands("read ").filter_map(line).collect()
}

/// Sends the commands of these lines again. Returns the lines that have another reply now.
pub fn differences(lines: &str, mut ask: impl FnMut(&str) -> Reply) -> Vec<String> {
    let difference = |line: &str| {
        let (command, before) = line.split_once('\t').expect("a command and its reply");
        let now = ask(command).flat();
        (now != before).then(|| format!("{command}: {now:?}, and before it was {before:?}"))
    };
    lines.lines().filter_map(difference).collect()
}

fn is_unknown(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("ERR unknown command"))
}
