//! The steps of a sequence, which clients take one after the other on both servers.

use std::fmt;

/// A command's arguments.
pub type Args = Vec<Vec<u8>>;

/// Number of clients of a sequence.
pub const CLIENTS: usize = 2;

/// Placeholder argument in a script's command. It stands for the latest string that an earlier command of the
/// script returned.
pub const LAST_STRING: &[u8] = b"<last>";

/// A Lua function that runs a list of commands. Its arguments are `call` or `pcall`, the version of RESP, and
/// for each command the number of its arguments and the arguments. It does not take `LAST_STRING` from
/// commands whose answers may differ ([`super::same`]).
const CALL_ALL: &str = "\
local function call_all(words)
  redis.setresp(tonumber(words[2]))
  local replies, count, last, at = {}, 0, '', 3
  while at <= #words do
    local command = {unpack(words, at + 1, at + words[at])}
    for index, word in ipairs(command) do
      if word == '<last>' then command[index] = last end
    end
    count = count + 1
    replies[count] = redis[words[1]](unpack(command))
    if type(replies[count]) == 'string' and not command[1]:find('^[zZoO]') then last = replies[count] end
    at = at + 1 + words[at]
  end
  return replies
end
";

/// The library with the function that [`Way::Function`] calls.
pub fn library() -> String {
    format!(
        "#!lua name=differential\n{CALL_ALL}\
         redis.register_function('call_all', function(keys, words) return call_all(words) end)"
    )
}

/// How a script is run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// By EVAL, with the commands in its text.
    Text,
    /// As `Text`, but by `EVAL_RO`, which refuses commands that write.
    ReadOnly,
    /// By EVAL, with the commands as its arguments.
    Arguments,
    /// By FCALL, with the commands as its arguments.
    Function,
}

/// One step of a sequence.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// A client sends a command.
    Call {
        /// The client's index.
        client: usize,
        /// The command.
        args: Args,
    },
    /// A client runs a script that calls these commands and returns all replies.
    Script {
        /// The client's index.
        client: usize,
        /// The commands.
        calls: Vec<Args>,
        /// Whether an error ends the script (`redis.call`) or is returned like a reply (`redis.pcall`).
        raises: bool,
        /// Whether the script sees replies of RESP3.
        sees_resp3: bool,
        /// How it is run.
        way: Way,
    },
    /// A client gives a key a time to live of 1 ms, and that time passes.
    Expire {
        /// The client's index.
        client: usize,
        /// The key.
        key: Vec<u8>,
    },
    /// The node is killed and started again, and every client connects anew.
    Restart {
        /// Whether the node takes a checkpoint just before.
        saved: bool,
    },
}

impl Step {
    /// The request that is sent for this step; empty for a restart.
    pub fn request(&self) -> Args {
        match self {
            Self::Call { args, .. } => args.clone(),
            Self::Script { calls, raises, sees_resp3, way, .. } => {
                let (name, text) = match way {
                    Way::Text => ("EVAL", script(calls, *raises, *sees_resp3)),
                    Way::ReadOnly => ("EVAL_RO", script(calls, *raises, *sees_resp3)),
                    Way::Arguments => ("EVAL", format!("{CALL_ALL}return call_all(ARGV)")),
                    Way::Function => ("FCALL", "call_all".to_owned()),
                };
                let mut args = vec![name.into(), text.into_bytes(), b"0".to_vec()];
                if matches!(way, Way::Arguments | Way::Function) {
                    args.extend(arguments(calls, *raises, *sees_resp3));
                }
                args
            }
            Self::Expire { key, .. } => vec![b"PEXPIRE".to_vec(), key.clone(), b"1".to_vec()],
            Self::Restart { .. } => Vec::new(),
        }
    }

    /// Whether a command of this step begins with one of these texts, which are separated by commas. The
    /// command is compared as [`shown`] prints it, in lower case.
    pub fn begins_with(&self, texts: &str) -> bool {
        let of_script = if let Self::Script { calls, .. } = self { calls.as_slice() } else { &[] };
        let commands =
            [&[self.request()], of_script].concat().into_iter().map(|args| shown(&args).to_lowercase());
        let texts = || texts.split(',').filter(|text| !text.is_empty());
        commands.into_iter().any(|command| texts().any(|text| command.starts_with(text)))
    }

    /// Simpler variants of this step, the simplest first.
    pub fn smaller(&self) -> Vec<Self> {
        match self {
            Self::Call { client, args } => {
                let without = |index: usize| [&args[..index], &args[index + 1..]].concat();
                (1..args.len())
                    .rev()
                    .map(|index| Self::Call { client: *client, args: without(index) })
                    .collect()
            }
            Self::Script { client, calls, raises, sees_resp3, way } => {
                let with = |calls: Vec<Args>| Self::Script {
                    client: *client,
                    calls,
                    raises: *raises,
                    sees_resp3: *sees_resp3,
                    way: *way,
                };
                let as_calls = calls.iter().map(|args| Self::Call { client: *client, args: args.clone() });
                let alone = calls.iter().filter(|_| calls.len() > 1).map(|args| with(vec![args.clone()]));
                let without = (0..calls.len())
                    .filter(|_| calls.len() > 2)
                    .map(|index| with([&calls[..index], &calls[index + 1..]].concat()));
                as_calls.chain(alone).chain(without).collect()
            }
            Self::Expire { .. } | Self::Restart { .. } => Vec::new(),
        }
    }
}

/// The name of the Lua function with which a script calls commands.
fn caller(raises: bool) -> &'static str {
    if raises { "call" } else { "pcall" }
}

/// The arguments of [`CALL_ALL`] for `calls`.
fn arguments(calls: &[Args], raises: bool, sees_resp3: bool) -> Args {
    let mut arguments = vec![caller(raises).into(), if sees_resp3 { b"3".to_vec() } else { b"2".to_vec() }];
    for args in calls {
        arguments.push(args.len().to_string().into_bytes());
        arguments.extend_from_slice(args);
    }
    arguments
}

/// A script that returns the replies of these commands.
fn script(calls: &[Args], raises: bool, sees_resp3: bool) -> String {
    let call = |args: &Args| {
        let args: Vec<String> = args.iter().map(|word| literal(word)).collect();
        format!("redis.{}({})", caller(raises), args.join(","))
    };
    let calls: Vec<String> = calls.iter().map(call).collect();
    format!("{}return {{{}}}", if sees_resp3 { "redis.setresp(3) " } else { "" }, calls.join(", "))
}

/// The bytes as a string literal of Lua.
fn literal(bytes: &[u8]) -> String {
    let mut text = String::from("'");
    for &byte in bytes {
        match byte {
            b'\'' | b'\\' | 0..b' ' | 127.. => text.push_str(&format!("\\{byte:03}")),
            _ => text.push(char::from(byte)),
        }
    }
    text + "'"
}

/// A command as people type it.
pub fn shown(args: &[Vec<u8>]) -> String {
    let word = |word: &Vec<u8>| {
        if word.is_empty() || word.iter().any(|byte| !byte.is_ascii_graphic()) {
            format!("\"{}\"", word.escape_ascii())
        } else {
            String::from_utf8_lossy(word).into_owned()
        }
    };
    args.iter().map(word).collect::<Vec<_>>().join(" ")
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call { client, .. } | Self::Script { client, .. } => {
                write!(f, "client {client}: {}", shown(&self.request()))
            }
            Self::Expire { client, key } => {
                write!(
                    f,
                    "client {client}: PEXPIRE {} 1, and that time passes",
                    shown(std::slice::from_ref(key))
                )
            }
            Self::Restart { saved: true } => write!(f, "SAVE, kill -9, and another start"),
            Self::Restart { saved: false } => write!(f, "kill -9, and another start"),
        }
    }
}
