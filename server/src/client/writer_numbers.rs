//! Assigns writer numbers, which identify the client behind each log record. A *note* in the log maps a
//! number to its client (`storage/src/slots/writers.rs`). Connections with the same name, user and host share
//! a number. A connection may use a number for a limited time (a *grant*), and a number is reused for another
//! writer only after all its grants have ended.

use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::slots::writers::{NOTE_LASTS_MS, Writer, WriterNumber};

use super::clients::ClientInfo;

/// The index of the number that writers share when no other number is free. Each record with this number has
/// its own note, which names the client.
const SHARED: usize = WriterNumber::CLIENTS - 1;

/// A connection's permission to use a writer number without logging a new note that maps the number to the
/// client.
#[derive(Clone, Copy, Default, Debug)]
pub struct Grant {
    number: WriterNumber,
    /// When the note for this number was logged (wall clock, ms).
    noted_ms: u64,
    /// The log's reply period when the note was logged. If the period has changed since, the log may have
    /// been truncated, so the note may be gone and another master may have used the number.
    reply_period: u64,
}

/// For each number that has been used: the note that identifies its writer, and when that note was last
/// logged.
#[derive(Default)]
pub struct WriterNumbers(Mutex<Vec<(Vec<u8>, u64)>>);

impl WriterNumbers {
    /// Attributes the changes to this client. Call it after the last change.
    #[inline]
    pub fn sign(&self, data: &mut LockedSlots<'_>, client: &ClientInfo, grant: &mut Grant) {
        if data.now_ms().wrapping_sub(grant.noted_ms) >= NOTE_LASTS_MS
            || data.reply_period() != grant.reply_period
        {
            self.renew(data, client, grant);
        }
        data.set_writer(grant.number);
    }

    #[cold]
    fn renew(&self, data: &mut LockedSlots<'_>, client: &ClientInfo, grant: &mut Grant) {
        let name = String::from_utf8_lossy(&client.name.get()).into_owned();
        let writer = Writer {
            address: client.address.ip().to_canonical().to_string(),
            user: client.user.get().to_string(),
            name,
        };
        let key = writer.note_key();
        let now_ms = data.now_ms();
        data.note_writer(&key);
        let index = self.index_for(key, now_ms);
        *grant = Grant {
            number: WriterNumber::for_client(index),
            noted_ms: if index == SHARED { 0 } else { now_ms },
            reply_period: data.reply_period(),
        };
    }

    fn index_for(&self, key: Vec<u8>, now_ms: u64) -> usize {
        let mut known = self.0.lock();
        if let Some(index) = known.iter().position(|(other, _)| *other == key) {
            known[index].1 = known[index].1.max(now_ms);
            return index;
        }
        if known.len() < SHARED {
            known.push((key, now_ms));
            return known.len() - 1;
        }
        // Wait twice `NOTE_LASTS_MS` before reusing a number: a command that began just before the end of a
        // grant may not have been logged yet.
        let free = known
            .iter_mut()
            .enumerate()
            .filter(|(_, (_, noted_ms))| now_ms.abs_diff(*noted_ms) > 2 * NOTE_LASTS_MS);
        free.min_by_key(|(_, (_, noted_ms))| *noted_ms).map_or(SHARED, |(index, entry)| {
            *entry = (key, now_ms);
            index
        })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::Lsn;
    use holdfast_storage::log::view_checked_record;
    use holdfast_storage::slots::writers::ChangeReader;

    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn each_record_names_its_writer_also_when_there_are_more_writers_than_numbers() {
        let test = TestNode::standalone();
        let mut clients: Vec<_> = (0..150).map(|_| test.client()).collect();
        for round in ["a", "b"] {
            for (number, client) in
                clients.iter_mut().enumerate().filter(|(number, _)| round == "a" || number % 10 == 0)
            {
                assert_eq!(client.call(&format!("CLIENT SETNAME {round}{number}")), "OK");
                for _ in 0..2 {
                    assert_eq!(client.call(&format!("SET {round}{number} v")), "OK");
                }
            }
        }
        let (log, mut bytes, mut reader) = (test.node.store.log(), Vec::new(), ChangeReader::default());
        log.write_up_to(log.end().lsn).unwrap();
        let (end, mut at, mut count) =
            (log.read_chunk(Lsn::ZERO, 1 << 20, &mut bytes).unwrap(), Lsn::ZERO, 0);
        while at < end {
            let record = view_checked_record(&bytes[at.0 as usize..], at);
            let changes = reader.read(&record).unwrap();
            for (_, mutation) in &changes.mutations {
                assert_eq!(mutation.key(), changes.writer.as_ref().map(|writer| writer.name.as_bytes()));
                count += 1;
            }
            at = record.end();
        }
        assert_eq!((count, test.node.store.slots().counts_of(holdfast_ids::DatabaseId::SYSTEM).0), (330, 0));
    }

    #[test]
    fn a_number_goes_to_another_writer_only_after_its_grants() {
        let numbers = WriterNumbers::default();
        let index = |writer: usize, now_ms| numbers.index_for(writer.to_string().into_bytes(), now_ms);
        assert!((0..SHARED).all(|writer| index(writer, 1000) == writer));
        assert_eq!((index(0, 9000), index(500, 1000 + NOTE_LASTS_MS)), (0, SHARED));
        assert_eq!(index(500, 1001 + 2 * NOTE_LASTS_MS), 1);
    }
}
