//! The contents of one simulated file, in sectors of 512 bytes. Sectors that are only in the page cache
//! overlay the sectors on the disk.
//!
//! | layer | read | made durable by a sync | after a power cut |
//! |---|---|---|---|
//! | unsynced | first | yes | each sector is kept, lost or torn at random |
//! | forgotten: written before a sync that failed | second | no, although later syncs succeed | lost |
//! | durable | last | – | kept |
//!
//! A change of the file's length and the sectors that a truncation cleared are kept or lost together, like
//! one entry of a file system's journal.

use std::collections::BTreeMap;

/// Size of a sector, which a disk writes in one piece as long as the power stays on.
pub(super) const SECTOR: usize = 512;

type Sector = Box<[u8; SECTOR]>;

/// A sector that was changed since the last sync.
#[derive(Default)]
struct Unsynced {
    /// A truncation of the file removed what the sector held on disk.
    zeroed: bool,
    /// The whole sector as last written; `None` when a truncation has zeroed the sector and it has not been
    /// written since.
    written: Option<Sector>,
}

/// A file's bytes.
#[derive(Default)]
pub(super) struct Contents {
    durable: BTreeMap<u64, Sector>,
    durable_length: u64,
    forgotten: BTreeMap<u64, Sector>,
    unsynced: BTreeMap<u64, Unsynced>,
    length: u64,
}

/// What a power cut does to a sector that was not synced.
#[derive(Clone, Copy)]
enum Fate {
    Kept,
    Lost,
    Torn,
}

/// How a power cut deals with the unsynced sectors of one file.
enum CrashPattern {
    All(Fate),
    /// This many sectors are kept, the next one is torn, and the rest are lost: the tail breaks off.
    BreaksOff(usize),
    Mixed,
}

impl CrashPattern {
    fn random(rng: &mut fastrand::Rng, sectors: usize) -> Self {
        match rng.u32(..6) {
            0 => Self::All(Fate::Kept),
            1 => Self::All(Fate::Lost),
            2 | 3 => Self::BreaksOff(rng.usize(..=sectors)),
            _ => Self::Mixed,
        }
    }

    fn next(&mut self, rng: &mut fastrand::Rng) -> Fate {
        match self {
            Self::All(fate) => *fate,
            Self::BreaksOff(0) => {
                *self = Self::All(Fate::Lost);
                Fate::Torn
            }
            Self::BreaksOff(left) => {
                *left -= 1;
                Fate::Kept
            }
            Self::Mixed => [Fate::Kept, Fate::Lost, Fate::Torn][rng.usize(..3)],
        }
    }
}

const ZEROS: [u8; SECTOR] = [0; SECTOR];

impl Contents {
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    fn sector(&self, number: u64) -> &[u8; SECTOR] {
        if let Some(unsynced) = self.unsynced.get(&number) {
            return unsynced.written.as_deref().unwrap_or(&ZEROS);
        }
        let kept = self.forgotten.get(&number).or_else(|| self.durable.get(&number));
        kept.map_or(&ZEROS, |sector| sector)
    }

    /// Reads from `offset` on, up to the end of the file; returns the number of bytes read.
    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> usize {
        let count = (bytes.len() as u64).min(self.length.saturating_sub(offset)) as usize;
        let mut done = 0;
        while done < count {
            let at = offset + done as u64;
            let within = (at % SECTOR as u64) as usize;
            let part = (SECTOR - within).min(count - done);
            let sector = self.sector(at / SECTOR as u64);
            bytes[done..done + part].copy_from_slice(&sector[within..within + part]);
            done += part;
        }
        count
    }

    /// Writes into the page cache.
    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        let mut done = 0;
        while done < bytes.len() {
            let at = offset + done as u64;
            let number = at / SECTOR as u64;
            let within = (at % SECTOR as u64) as usize;
            let part = (SECTOR - within).min(bytes.len() - done);
            let mut sector = Box::new(*self.sector(number));
            sector[within..within + part].copy_from_slice(&bytes[done..done + part]);
            self.unsynced.entry(number).or_default().written = Some(sector);
            done += part;
        }
        self.length = self.length.max(offset + bytes.len() as u64);
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn set_length(&mut self, length: u64) {
        if length < self.length {
            let whole = length.div_ceil(SECTOR as u64);
            let rest = (length % SECTOR as u64) as usize;
            if rest > 0 {
                let number = length / SECTOR as u64;
                let mut sector = Box::new(*self.sector(number));
                sector[rest..].fill(0);
                self.unsynced.entry(number).or_default().written = Some(sector);
            }
            let known: Vec<u64> = (self.durable.range(whole..).map(|(number, _)| *number))
                .chain(self.forgotten.range(whole..).map(|(number, _)| *number))
                .collect();
            self.unsynced.split_off(&whole);
            for number in known {
                self.unsynced.insert(number, Unsynced { zeroed: true, written: None });
            }
        }
        self.length = length;
    }

    /// Makes everything durable.
    pub(super) fn sync(&mut self) {
        for (number, unsynced) in std::mem::take(&mut self.unsynced) {
            match unsynced.written {
                Some(sector) => drop(self.durable.insert(number, sector)),
                None => drop(self.durable.remove(&number)),
            }
            self.forgotten.remove(&number);
        }
        self.durable_length = self.length;
    }

    /// Simulates a failed sync. Reads still return the unsynced data, but no later sync makes them durable.
    pub(super) fn fail_sync(&mut self) {
        for (number, unsynced) in std::mem::take(&mut self.unsynced) {
            self.forgotten.insert(number, unsynced.written.unwrap_or_else(|| Box::new(ZEROS)));
        }
    }

    /// After a power cut the file has only the sectors that reached the disk. Returns how many sectors were
    /// kept, lost and torn.
    pub(super) fn cut_power(&mut self, rng: &mut fastrand::Rng) -> [u32; 3] {
        let mut fates = [0; 3];
        let length_is_kept = rng.bool();
        let mut pattern = CrashPattern::random(rng, self.unsynced.len());
        for (number, unsynced) in std::mem::take(&mut self.unsynced) {
            if unsynced.zeroed && length_is_kept {
                self.durable.remove(&number);
            }
            let Some(written) = unsynced.written else { continue };
            let fate = pattern.next(rng);
            fates[fate as usize] += 1;
            match fate {
                Fate::Kept => drop(self.durable.insert(number, written)),
                Fate::Lost => {}
                Fate::Torn => {
                    let end = rng.usize(1..SECTOR);
                    let sector = self.durable.entry(number).or_insert_with(|| Box::new(ZEROS));
                    sector[..end].copy_from_slice(&written[..end]);
                }
            }
        }
        self.forgotten.clear();
        if length_is_kept {
            self.durable_length = self.length;
        }
        self.length = self.durable_length;
        // Bytes after the end are not part of the file: they must not come back when the file grows again.
        let whole = self.length.div_ceil(SECTOR as u64);
        let rest = (self.length % SECTOR as u64) as usize;
        self.durable.split_off(&whole);
        if rest > 0
            && let Some(sector) = self.durable.get_mut(&(self.length / SECTOR as u64))
        {
            sector[rest..].fill(0);
        }
        fates
    }

    /// Flips a random bit in a durable sector. Returns the offset of its byte in the file; `None` when
    /// nothing is durable.
    pub(super) fn flip_random_bit(&mut self, rng: &mut fastrand::Rng) -> Option<u64> {
        let numbers: Vec<u64> = self.durable.keys().copied().collect();
        let number = *numbers.get(rng.usize(..numbers.len().max(1)))?;
        let end = (self.durable_length.saturating_sub(number * SECTOR as u64) as usize).min(SECTOR);
        let at = rng.usize(..end.max(1));
        self.durable.get_mut(&number)?[at] ^= 1 << rng.u32(..8);
        Some(number * SECTOR as u64 + at as u64)
    }

    /// Adds both the readable contents and the durable contents to `hasher`.
    pub(super) fn fingerprint(&self, hasher: &mut crc32fast::Hasher) {
        hasher.update(&self.length.to_le_bytes());
        hasher.update(&self.durable_length.to_le_bytes());
        for (number, sector) in self.durable.iter().chain(&self.forgotten) {
            hasher.update(&number.to_le_bytes());
            hasher.update(&sector[..]);
        }
        for (number, unsynced) in &self.unsynced {
            hasher.update(&number.to_le_bytes());
            hasher.update(unsynced.written.as_deref().unwrap_or(&ZEROS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(contents: &Contents) -> Vec<u8> {
        let mut bytes = vec![7; contents.length() as usize];
        assert_eq!(contents.read(&mut bytes, 0), bytes.len());
        bytes
    }

    #[test]
    fn contents_equal_those_of_a_model_after_random_operations() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..200 {
            let (mut contents, mut model) = (Contents::default(), Vec::new());
            for _ in 0..40 {
                match rng.u32(..4) {
                    0 => {
                        let length = rng.usize(..3000);
                        contents.set_length(length as u64);
                        model.resize(length, 0);
                    }
                    1 => contents.sync(),
                    _ => {
                        let bytes: Vec<u8> = (0..rng.usize(..1500)).map(|_| rng.u8(..)).collect();
                        let offset = rng.usize(..2500);
                        contents.write(&bytes, offset as u64);
                        if model.len() < offset + bytes.len() {
                            model.resize(offset + bytes.len(), 0);
                        }
                        model[offset..offset + bytes.len()].copy_from_slice(&bytes);
                    }
                }
                assert_eq!(whole(&contents), model);
            }
            contents.sync();
            contents.cut_power(&mut rng);
            assert_eq!(whole(&contents), model, "what was synced survives");
        }
    }

    #[test]
    fn a_power_cut_affects_only_unsynced_sectors() {
        let mut seen = [0; 3];
        for seed in 0..100 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut contents = Contents::default();
            contents.write(&[1; 4 * SECTOR], 0);
            contents.sync();
            contents.write(&[2; 2 * SECTOR], SECTOR as u64);
            let fates = contents.cut_power(&mut rng);
            let bytes = whole(&contents);
            assert_eq!((&bytes[..SECTOR], &bytes[3 * SECTOR..]), (&[1; SECTOR][..], &[1; SECTOR][..]));
            for sector in bytes[SECTOR..3 * SECTOR].chunks(SECTOR) {
                let new = sector.iter().take_while(|&&byte| byte == 2).count();
                assert!(sector[new..].iter().all(|&byte| byte == 1), "a prefix is new");
                seen[if new == SECTOR {
                    0
                } else if new == 0 {
                    1
                } else {
                    2
                }] += 1;
            }
            assert_eq!(fates.iter().sum::<u32>(), 2);
        }
        assert!(seen.iter().all(|&count| count > 30), "{seen:?}");
    }

    #[test]
    fn bytes_of_a_failed_sync_are_readable_until_a_power_cut_and_never_durable() {
        let mut contents = Contents::default();
        contents.write(b"old", 0);
        contents.sync();
        contents.write(b"new", 0);
        contents.fail_sync();
        contents.sync();
        assert_eq!(whole(&contents), b"new");
        contents.cut_power(&mut fastrand::Rng::with_seed(1));
        assert_eq!(whole(&contents), b"old");
    }
}
