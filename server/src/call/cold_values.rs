//! What a command needs before it runs on a node that has cold values.

use holdfast_commands::context::DataContext;
use holdfast_commands::results::check_cold_reply;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::errors::CommandResult;

use super::Call;
use super::dispatch::Handler;
use holdfast_ids::SlotId;

impl Call<'_> {
    /// Whether the command may need the values of its keys. The others need only what stays in memory of a
    /// cold key: its name, type, size and expiry.
    pub fn may_read_values(&self) -> bool {
        use CommandId as Id;
        match self.id {
            Id::Set => self.args.iter().skip(3).any(|option| {
                // The conditions are IFEQ, IFNE, IFDEQ and IFDNE.
                option.eq_ignore_ascii_case(b"GET")
                    || option.get(..2).is_some_and(|it| it.eq_ignore_ascii_case(b"IF"))
            }),
            Id::Delex => self.args.len() > 2,
            // A value that moves to another slot is logged.
            Id::Rename | Id::Renamenx => SlotId::from_key(self.args[1]) != SlotId::from_key(self.args[2]),
            Id::Restore | Id::Setex | Id::Psetex | Id::Setnx | Id::Mset | Id::Msetnx | Id::Msetex => false,
            Id::Del | Id::Unlink | Id::Exists | Id::Touch | Id::Type | Id::Move | Id::Watch => false,
            Id::Expire | Id::Pexpire | Id::Expireat | Id::Pexpireat | Id::Persist => false,
            Id::Ttl | Id::Pttl | Id::Expiretime | Id::Pexpiretime | Id::Object | Id::Memory => false,
            _ => self.handler.uses_declared_keys() || matches!(self.handler, Handler::Script(_)),
        }
    }

    /// Makes room for what earlier commands have brought into memory, and checks that this command's cold
    /// values fit, too. A command such as MGET or SUNION holds all its values at once.
    ///
    /// # Errors
    /// OOM when the values do not fit into memory.
    #[inline(never)]
    pub(super) fn make_room_for_cold_values(&self, context: &mut DataContext<'_, '_>) -> CommandResult {
        context.data.cool_values();
        // Each command of a script is checked by itself.
        if !self.handler.uses_declared_keys() || !self.may_read_values() {
            return Ok(());
        }
        check_cold_reply(context.data, &context.reply, context.data.unread_bytes(self.keys()))
    }
}
