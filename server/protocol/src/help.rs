//! The replies to HELP. They are made from the rows of the command table, so they cannot become outdated.

use crate::command_table::CommandId;
use crate::command_table::spec::ArgumentSpec;
use crate::resp::{Arguments, ReplyWriter};

/// Writes the HELP of the container that `arguments` call.
pub fn reply(reply: &mut ReplyWriter<'_>, arguments: Arguments<'_>) {
    let container = CommandId::lookup(arguments[0]).expect("the command has been resolved").spec();
    let entries = container.subcommands.iter().map(|spec| {
        let name = spec.name[container.name.len() + 1..].to_uppercase();
        let words: Vec<String> =
            [name].into_iter().chain(spec.documentation.arguments.iter().map(syntax)).collect();
        (words.join(" "), spec.documentation.summary)
    });
    write(reply, &container.name.to_uppercase(), entries);
}

/// Writes a HELP from the syntax and the summary of each subcommand.
pub fn write(
    reply: &mut ReplyWriter<'_>,
    container: &str,
    entries: impl ExactSizeIterator<Item = (impl AsRef<str>, &'static str)>,
) {
    reply.array(1 + 2 * entries.len());
    reply.simple(&format!("{container} <subcommand> [<argument> ...], with one of these subcommands:"));
    for (syntax, summary) in entries {
        reply.simple(syntax.as_ref());
        reply.simple(&format!("    {summary}"));
    }
}

/// An argument as manuals write it, such as `[LIMIT <offset> <count>]`.
pub(crate) fn syntax(argument: &ArgumentSpec) -> String {
    let has = |flag| argument.flags.contains(&flag);
    let parts = |separator| argument.arguments.iter().map(syntax).collect::<Vec<_>>().join(separator);
    let token = argument.token.map(|token| format!("{token} ")).unwrap_or_default();
    let value = match argument.kind {
        "pure-token" => String::new(),
        "block" => parts(" "),
        // The square brackets enclose the choices already.
        "oneof" if has("optional") && token.is_empty() && !has("multiple") => parts("|"),
        "oneof" => format!("({})", parts("|")),
        _ => format!("<{}>", argument.name),
    };
    let all = match (has("multiple"), has("multiple_token"), argument.kind) {
        (false, ..) => format!("{token}{value}"),
        (true, true, _) => format!("({token}{value}) ..."),
        (true, false, "block") => format!("{token}({value}) ..."),
        (true, false, _) => format!("{token}{value} ..."),
    };
    if has("optional") { format!("[{}]", all.trim_end()) } else { all.trim_end().to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_table::command_replies::named;

    #[test]
    fn syntax_shows_choices_options_and_repeats() {
        for (name, expected) in [
            ("client|pause", "<timeout> [WRITE|ALL]"),
            ("client|reply", "(ON|OFF|SKIP)"),
            ("config|set", "(<parameter> <value>) ..."),
            ("acl|setuser", "<username> [<rule> ...]"),
            ("xinfo|stream", "<key> [FULL [COUNT <count>]]"),
            ("bitfield_ro", "<key> [(GET <encoding> <offset>) ...]"),
        ] {
            let arguments = named(name.as_bytes()).unwrap().documentation.arguments;
            assert_eq!(arguments.iter().map(syntax).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
