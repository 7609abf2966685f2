//! Finds the command that a request calls, or returns Redis's error for an invalid call.

use super::errors::CommandError;
use super::spec::CommandSpec;
use super::table::CommandId;
use crate::resp::Arguments;

/// Remembers the last request's command, because requests for the same command often follow each other.
#[derive(Default)]
pub struct LastName {
    name: Vec<u8>,
    found: Option<(CommandId, &'static CommandSpec)>,
}

impl LastName {
    /// As [`resolve`].
    ///
    /// # Errors
    /// As [`resolve`].
    #[inline]
    pub fn resolve(
        &mut self,
        arguments: Arguments<'_>,
    ) -> Result<(CommandId, &'static CommandSpec), CommandError> {
        match self.found {
            Some((id, spec)) if spec.accepts_arity(arguments.len()) && *self.name == *arguments[0] => {
                Ok((id, spec))
            }
            _ => self.resolve_another(arguments),
        }
    }

    #[inline(never)]
    fn resolve_another(
        &mut self,
        arguments: Arguments<'_>,
    ) -> Result<(CommandId, &'static CommandSpec), CommandError> {
        let (id, spec) = resolve(arguments)?;
        // Containers are not cached, because their row also depends on the subcommand.
        self.found = id.spec().subcommands.is_empty().then_some((id, spec));
        self.name.clear();
        self.name.extend_from_slice(arguments[0]);
        Ok((id, spec))
    }
}

/// Finds the command that these arguments call, and its row. For a container command it is the subcommand's
/// row.
///
/// # Errors
/// Redis's error texts: there is no such command or subcommand, or the number of arguments is wrong.
pub fn resolve(arguments: Arguments<'_>) -> Result<(CommandId, &'static CommandSpec), CommandError> {
    let id = arguments.first().and_then(|name| CommandId::lookup(name));
    let id = id.ok_or_else(|| CommandError::unknown_command(arguments))?;
    let mut spec = id.spec();
    if let (Some(name), false) = (arguments.get(1), spec.subcommands.is_empty()) {
        spec = spec.subcommand(name).ok_or_else(|| CommandError::unknown_subcommand(arguments))?;
    }
    if !spec.accepts_arity(arguments.len()) {
        return Err(CommandError::wrong_arity(arguments));
    }
    Ok((id, spec))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolving_answers_with_redis_words() {
        let args =
            |text: &'static str| -> Vec<&'static [u8]> { text.split(' ').map(str::as_bytes).collect() };
        let mut last = LastName::default();
        let mut answer = |text: &'static str| match last.resolve(&args(text)) {
            Ok((_, spec)) => spec.name.to_owned(),
            Err(error) => error.to_string(),
        };
        assert_eq!(
            (answer("GET a"), answer("GET a"), answer("SET a b")),
            ("get".into(), "get".into(), "set".into())
        );
        assert_eq!(answer("SET a"), "ERR wrong number of arguments for 'set' command");
        assert_eq!(
            (answer("Config Get a"), answer("Config Set a b")),
            ("config|get".into(), "config|set".into())
        );
        assert_eq!(answer("get"), "ERR wrong number of arguments for 'get' command");
        assert_eq!(answer("config get"), "ERR wrong number of arguments for 'config|get' command");
        assert_eq!(answer("object"), "ERR wrong number of arguments for 'object' command");
        assert_eq!(answer("config foo"), "ERR unknown subcommand 'foo'. Try CONFIG HELP.");
        assert_eq!(answer("FOO a b"), "ERR unknown command 'FOO', with args beginning with: 'a' 'b' ");
    }
}
