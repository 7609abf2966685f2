//! Numbers the rows of the command table. Each subcommand has a number of its own, because INFO commandstats
//! and CLIENT LIST need one.

use super::spec::CommandSpec;
use super::table::{COMMANDS, CommandId};

/// The number of a command's row, or of a subcommand's row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowNumber(u16);

/// The row number of each command. Its subcommands follow it. The last element is the number of all rows.
static FIRST: [u16; CommandId::COUNT + 1] = {
    let mut first = [0; CommandId::COUNT + 1];
    let mut index = 0;
    while index < CommandId::COUNT {
        first[index + 1] = first[index] + 1 + COMMANDS[index].subcommands.len() as u16;
        index += 1;
    }
    first
};

impl RowNumber {
    /// The row of command `id`, where `spec` is what [`CommandId::spec_for`] returned.
    pub fn of(id: CommandId, spec: &'static CommandSpec) -> Self {
        let position = id.spec().subcommands.iter().position(|one| std::ptr::eq(one, spec));
        Self(FIRST[id as usize] + position.map_or(0, |position| position as u16 + 1))
    }

    /// The row of the command itself.
    #[inline]
    pub fn for_command(id: CommandId) -> Self {
        Self(FIRST[id as usize])
    }

    /// Number of rows.
    pub fn count() -> usize {
        usize::from(FIRST[CommandId::COUNT])
    }

    /// All rows, in the order of their names.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..FIRST[CommandId::COUNT]).map(Self)
    }

    /// The row with this number; `None` if there are fewer rows.
    pub fn at(number: usize) -> Option<Self> {
        u16::try_from(number).ok().filter(|&number| number < FIRST[CommandId::COUNT]).map(Self)
    }

    /// The row's number, counted from 0.
    pub fn number(self) -> usize {
        usize::from(self.0)
    }

    /// The command or subcommand that the row describes.
    pub fn spec(self) -> &'static CommandSpec {
        let index = FIRST.partition_point(|&first| first <= self.0) - 1;
        let command = &COMMANDS[index];
        match usize::from(self.0 - FIRST[index]) {
            0 => command,
            position => &command.subcommands[position - 1],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_subcommand_has_a_row_of_its_own() {
        let mut number = 0;
        for id in CommandId::all() {
            let command = id.spec();
            for spec in std::iter::once(command).chain(command.subcommands) {
                let row = RowNumber::of(id, spec);
                assert_eq!((row.number(), row.spec().name), (number, spec.name));
                assert_eq!(RowNumber::at(number), Some(row));
                number += 1;
            }
        }
        assert_eq!((number, RowNumber::at(number)), (RowNumber::count(), None));
    }
}
