//! The trial behind decision 0001: the same writes into 1, 64 and 16,384 log files.
//! `cargo run --profile dist -p holdfast-storage --example log_files -- [DIRECTORY]`
//!
//! Records of 100 bytes go to random slots, in groups as a busy node collects them. Each file that a group
//! touches gets one `write`, and then one fdatasync, if the case has syncs: one after the other, or on 16
//! threads. The files are open and filled with zeros beforehand, so no case pays for opening or growing them.
//! The cases take turns, so that other work on the machine slows all of them alike.

#![allow(missing_docs, reason = "a measuring program")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const SLOTS: usize = 16_384;
const FILE_COUNTS: [usize; 3] = [1, 64, SLOTS];
const RECORD: [u8; 100] = [7; 100];
/// The size of all files of a case together. Writing begins at the front again when a file is full.
const BYTES: usize = 64 << 20;
const ROUNDS: usize = 7;
const TURN: Duration = Duration::from_millis(250);

struct Logs {
    files: Vec<File>,
    ends: Vec<usize>,
}

impl Logs {
    fn create(directory: &Path, count: usize) -> Result<Self> {
        let zeros = [0; 4096];
        let create = |number| {
            let file = File::create(directory.join(format!("{count}-{number}")))?;
            (0..BYTES / count)
                .step_by(zeros.len())
                .try_for_each(|at| file.write_all_at(&zeros, at as u64))?;
            Ok(file)
        };
        Ok(Self { files: (0..count).map(create).collect::<Result<_>>()?, ends: vec![0; count] })
    }

    /// Writes groups for one turn. Returns the records a second.
    fn run(&mut self, group: usize, sync_threads: usize, seed: u64) -> Result<f64> {
        // What earlier turns have left unsynced must not slow this one.
        rustix::fs::syncfs(&self.files[0])?;
        let mut rng = fastrand::Rng::with_seed(seed);
        let (began, mut records) = (Instant::now(), 0);
        while began.elapsed() < TURN {
            let mut by_file = BTreeMap::<usize, Vec<u8>>::new();
            for _ in 0..group {
                by_file.entry(rng.usize(..SLOTS) % self.files.len()).or_default().extend_from_slice(&RECORD);
            }
            for (&number, bytes) in &by_file {
                let fits = self.ends[number] + bytes.len() <= BYTES / self.files.len();
                let at = if fits { self.ends[number] } else { 0 };
                self.files[number].write_all_at(bytes, at as u64)?;
                self.ends[number] = at + bytes.len();
            }
            if sync_threads > 0 {
                sync(&by_file.keys().map(|&number| &self.files[number]).collect::<Vec<_>>(), sync_threads)?;
            }
            records += group;
        }
        Ok(records as f64 / began.elapsed().as_secs_f64())
    }
}

fn sync(files: &[&File], threads: usize) -> Result<()> {
    let sync_all = |files: &[&File]| files.iter().try_for_each(|file| file.sync_data());
    let mut shares = files.chunks(files.len().div_ceil(threads));
    let own = shares.next().unwrap_or_default();
    std::thread::scope(|scope| {
        let others: Vec<_> = shares.map(|share| scope.spawn(move || sync_all(share))).collect();
        sync_all(own)?;
        others.into_iter().try_for_each(|thread| thread.join().expect("a sync does not panic"))
    })
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn main() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let directory = tempfile::tempdir_in(std::env::args().nth(1).unwrap_or_else(|| ".".to_owned()))?;
    let cases = FILE_COUNTS.iter().map(|&count| Logs::create(directory.path(), count));
    let mut cases = cases.collect::<Result<Vec<_>>>()?;
    println!(
        "| records in a group | fdatasync | 1 file: records/s | 64 files: times slower | 16,384 files |"
    );
    println!("|---|---|---|---|---|");
    for (syncs, sync_threads) in [("none", 0), ("one after the other", 1), ("on 16 threads", 16)] {
        for group in [1, 32, 512].into_iter().filter(|&group| group >= sync_threads) {
            let mut rounds = Vec::new();
            for round in 0..ROUNDS {
                let rates = cases.iter_mut().map(|logs| logs.run(group, sync_threads, round as u64));
                rounds.push(rates.collect::<Result<Vec<_>>>()?);
            }
            let one = median(rounds.iter().map(|rates| rates[0]).collect());
            let slower = |case: usize| median(rounds.iter().map(|rates| rates[0] / rates[case]).collect());
            println!("| {group} | {syncs} | {one:.0} | {:.1} | {:.1} |", slower(1), slower(2));
        }
    }
    Ok(())
}
