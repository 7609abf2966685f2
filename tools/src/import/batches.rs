//! FORMAT: batches an import stream's commands for each master of the target, and tracks which commands each
//! master has applied. An import stream is one input: a shard of the source, or a file.
//!
//! ```text
//! position = "copy " name                            within a file; the stream cannot be continued
//!          | id " " offset " " step " " database     within the stream with this id
//! ```
//!
//! An item is a command of the source's replication stream, or a transaction. Each item is turned into a
//! fixed series of steps, each for one master of the target. A master's position says that the master has
//! applied its steps of all items before `offset`, and, of the item at `offset`, its steps before `step`.
//! `database` is the database that is selected before that item.

use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_storage::slots::pieces::{Piece, for_each_piece};
use holdfast_storage::types::ValueRef;
use redis::Value;

use super::target::{Master, StartOver, Target, unique};
use crate::client::pieces::Transfer;

/// A batch is sent when it has this many bytes.
const BATCH_BYTES: usize = 128 << 10;
/// A master holds several copies of a batch in memory, so a transaction longer than this is divided.
const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// A position within a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Position {
    pub id: String,
    pub offset: u64,
    pub step: u64,
    pub database: u64,
}

impl Position {
    /// Parses a position. Returns `None` for a position within a file.
    pub fn parse(text: &str) -> Option<Self> {
        let [id, offset, step, database] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            id: id.to_owned(),
            offset: offset.parse().ok()?,
            step: step.parse().ok()?,
            database: database.parse().ok()?,
        })
    }

    fn text(&self) -> String {
        format!("{} {} {} {}", self.id, self.offset, self.step, self.database)
    }

    /// The sort key for positions of one stream.
    pub fn order(&self) -> (u64, u64) {
        (self.offset, self.step)
    }
}

/// The commands for one master.
struct Outlet {
    master: Master,
    /// The master's position after everything that was sent.
    at: String,
    /// Steps before this one were applied by an earlier process.
    done: (u64, u64),
    /// The arguments of the next batch, encoded as RESP. The following fields hold their number, and the
    /// database that is selected after them.
    bytes: Vec<u8>,
    count: usize,
    database: u64,
}

impl Outlet {
    fn word(&mut self, word: &[u8]) {
        for part in [b"$", itoa::Buffer::new().format(word.len()).as_bytes(), b"\r\n", word, b"\r\n"] {
            self.bytes.extend_from_slice(part);
        }
        self.count += 1;
    }

    fn command(&mut self, args: &[&[u8]]) {
        self.word(itoa::Buffer::new().format(args.len()).as_bytes());
        args.iter().for_each(|word| self.word(word));
    }
}

/// One stream's batches.
pub(super) struct Batches {
    pub target: Arc<Target>,
    stream: String,
    outlets: Vec<Outlet>,
    /// Position of the next step; `None` within a file.
    pub position: Option<Position>,
    /// The database of the next command.
    pub database: u64,
}

impl Batches {
    /// Batches for a stream that has these positions at the masters.
    pub fn new(target: &Arc<Target>, stream: usize, positions: &[String]) -> Self {
        let outlet = |(index, master)| {
            let at: String = positions.get(index).cloned().unwrap_or_default();
            let done = Position::parse(&at).map_or((0, 0), |position| position.order());
            Outlet { master, at, done, bytes: Vec::new(), count: 0, database: 0 }
        };
        let outlets = target.masters().into_iter().enumerate().map(outlet).collect();
        Self { target: target.clone(), stream: stream.to_string(), outlets, position: None, database: 0 }
    }

    /// The number of masters.
    pub fn masters(&self) -> usize {
        self.outlets.len()
    }

    /// Whether this master still needs the next step, because no earlier run has applied it there.
    pub fn is_due(&self, master: usize) -> bool {
        self.position.as_ref().is_none_or(|position| position.order() >= self.outlets[master].done)
    }

    /// Adds a command to the present step, which must be due.
    pub fn add(&mut self, master: usize, args: &[&[u8]]) {
        let outlet = &mut self.outlets[master];
        if std::mem::replace(&mut outlet.database, self.database) != self.database {
            outlet.command(&[b"SELECT", self.database.to_string().as_bytes()]);
        }
        outlet.command(args);
    }

    /// Ends the present step.
    pub fn next_step(&mut self) {
        self.position.iter_mut().for_each(|position| position.step += 1);
    }

    /// Sends the master's batch if adding this command would make it longer than the master accepts. This is
    /// the only case in which a transaction is divided.
    pub fn make_room(&mut self, master: usize, args: &[&[u8]]) -> Result<()> {
        let bytes = self.outlets[master].bytes.len() + args.iter().map(|word| word.len()).sum::<usize>();
        if bytes > self.target.limits.longest.min(TRANSACTION_BYTES_MAX) { self.send(master) } else { Ok(()) }
    }

    /// Adds a step that consists of one command.
    pub fn step(&mut self, master: usize, args: &[&[u8]]) {
        if self.is_due(master) {
            self.add(master, args);
        }
        self.next_step();
    }

    /// Ends an item of this many bytes. A full batch is sent here, so that a transaction stays whole.
    pub fn next_item(&mut self, length: u64) -> Result<()> {
        if let Some(position) = &mut self.position {
            (position.offset, position.step, position.database) =
                (position.offset + length, 0, self.database);
        }
        for master in 0..self.masters() {
            if self.outlets[master].bytes.len() >= BATCH_BYTES {
                self.send(master)?;
            }
        }
        Ok(())
    }

    /// Sends a master its pending batch and its new position.
    pub fn send(&mut self, master: usize) -> Result<()> {
        let to = self.position.as_ref().map_or_else(|| format!("copy {}", unique()), Position::text);
        let is_due = self.is_due(master);
        let outlet = &mut self.outlets[master];
        if !is_due || outlet.count == 0 && outlet.at == to {
            return Ok(());
        }
        let (commands, from) =
            (std::mem::take(&mut outlet.bytes), std::mem::replace(&mut outlet.at, to.clone()));
        ["HF.IMPORT", "APPLY", &self.target.run, &self.stream, &from, &to]
            .iter()
            .for_each(|word| outlet.word(word.as_bytes()));
        let request = [format!("*{}\r\n", outlet.count).as_bytes(), &outlet.bytes, &commands].concat();
        (outlet.bytes, outlet.count, outlet.database) =
            (Vec::with_capacity(commands.len().min(2 * BATCH_BYTES)), 0, 0);
        outlet.master.send(request)
    }

    /// Waits until the master has applied all steps so far.
    pub fn settle(&mut self, master: usize) -> Result<()> {
        self.send(master)?;
        self.outlets[master].master.answer().map(drop)
    }

    /// Waits until all masters have applied all steps so far. Masters without new steps are sent the new
    /// position only if `tells_all` is set.
    pub fn settle_all(&mut self, tells_all: bool) -> Result<()> {
        for master in 0..self.masters() {
            if tells_all || self.outlets[master].count > 0 {
                self.send(master)?;
            }
        }
        self.outlets.iter_mut().try_for_each(|outlet| outlet.master.answer().map(drop))
    }

    /// Runs commands that read a master's data as of before the present step, and returns their replies.
    pub fn read(&mut self, master: usize, commands: &[&[&[u8]]]) -> Result<Vec<Value>> {
        ensure!(
            self.is_due(master),
            StartOver("a master of the target has lost writes that it had acknowledged".into())
        );
        // The reads get a batch of their own. If a batch was applied but its answer was lost, resending it
        // returns no replies.
        self.send(master)?;
        self.send_aside(master, commands)?;
        Ok(self.outlets[master].master.answer()?.into_sequence().unwrap_or_default())
    }

    /// Sends the pieces of a large value before the present step, which must be due and still empty. The key
    /// stays as it is until [`Self::add_end`].
    pub fn send_pieces<'k>(
        &mut self,
        master: usize,
        key: &'k [u8],
        value: ValueRef<'_>,
    ) -> Result<Transfer<'k>> {
        self.send(master)?;
        let mut transfer = Transfer::new(key);
        for_each_piece(value, |piece| transfer.request(piece, |args| self.send_aside(master, &[args])))?;
        Ok(transfer)
    }

    /// Adds a command to the current step that stores the transferred value under its key. An `expiry_ms` of
    /// 0 means that the key does not expire.
    pub fn add_end(&mut self, master: usize, mut transfer: Transfer<'_>, expiry_ms: u64) {
        for piece in [Piece::End { expiry_ms, replaces: true }, Piece::Drop] {
            transfer.request(piece, |args| self.add(master, args));
        }
    }

    /// Sends commands that are safe to repeat. The master's position stays the same.
    fn send_aside(&mut self, master: usize, commands: &[&[&[u8]]]) -> Result<()> {
        let outlet = &mut self.outlets[master];
        let (mut args, at) = (Vec::new(), outlet.at.as_bytes());
        let (database, counts): (_, Vec<_>) =
            (self.database.to_string(), commands.iter().map(|args| args.len().to_string()).collect());
        args.extend([
            b"HF.IMPORT",
            &b"APPLY"[..],
            self.target.run.as_bytes(),
            self.stream.as_bytes(),
            at,
            at,
            b"2",
            b"SELECT",
            database.as_bytes(),
        ]);
        commands
            .iter()
            .zip(&counts)
            .for_each(|(command, count)| args.extend([&[count.as_bytes()], *command].concat()));
        let mut request = Vec::new();
        holdfast_protocol::resp::as_client::write_request(&mut request, &args);
        outlet.master.send(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_have_the_text_that_they_had_in_version_1() {
        let position = Position { id: "ab".into(), offset: 77, step: 2, database: 5 };
        assert_eq!(
            (position.text().as_str(), Position::parse("ab 77 2 5")),
            ("ab 77 2 5", Some(position.clone()))
        );
        assert_eq!((Position::parse("copy 00ff"), Position::parse("")), (None, None));
    }
}
