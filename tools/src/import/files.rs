//! An import from the files of a Redis or Valkey server: `dump.rdb`, `appendonly.aof`, `appendonlydir`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::resp::quoting;
use holdfast_storage::rdb::file::{FileReader, has_head};
use indicatif::{ProgressBar, ProgressStyle};

use super::batches::Batches;
use super::replay::{Replay, Share, Tally};
use super::target::Target;
use super::tokens;
use crate::client::connections;
use crate::print::{counted, print_line};

/// The files that hold one server's data, in their order.
fn files_of(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut unnamed = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let manifests =
        Vec::from_iter(unnamed.extract_if(.., |file| file.extension().is_some_and(|it| it == "manifest")));
    let [manifest] = &manifests[..] else {
        bail!(
            "the directory contains {} *.manifest files, but an appendonlydir contains exactly one. To import a snapshot, name the file dump.rdb itself",
            manifests.len()
        );
    };
    let mut files = Vec::new();
    let mut has_base = false;
    for line in
        std::fs::read_to_string(manifest)?.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let words = quoting::split(line.as_bytes()).unwrap_or_default();
        let field = |name: &[u8]| {
            words.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| &pair[1][..])
        };
        let (name, kind) = field(b"file")
            .zip(field(b"type"))
            .with_context(|| format!("the manifest contains an invalid line: {line:?}"))?;
        let file = path.join(&*String::from_utf8_lossy(name));
        unnamed.retain(|other| *other != file);
        has_base |= kind == b"b";
        match kind {
            b"b" => files.insert(0, file),
            b"i" => files.push(file),
            // The manifest marks this file as history. Skip it, because its contents are already in the base
            // file.
            _ => {}
        }
    }
    ensure!(!files.is_empty(), "the manifest names no file");
    // Check the files that the manifest does not name. Some are harmless: a crash during an AOF rewrite may
    // leave a second base file, or an empty incremental file.
    for file in unnamed {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        // When Redis upgrades an append-only file of Redis 6, that file becomes the base file but keeps its
        // name.
        let is_base = name.contains(".base.") || file == manifest.with_extension("");
        let is_needed = name.ends_with(".incr.aof") || !has_base && is_base;
        ensure!(
            !is_needed || file.metadata()?.len() == 0,
            "the manifest does not name {name}, so writes may be missing. Copy the server's directory again, into an empty directory"
        );
    }
    Ok(files)
}

fn replay_file(replay: &mut Replay, path: &Path, input: impl Read) -> Result<()> {
    let mut input = BufReader::with_capacity(256 << 10, input);
    let is_rdb = path.extension().is_some_and(|extension| extension == "rdb");
    let mut commands: Box<dyn Read> = match input.fill_buf()? {
        head if has_head(head) => {
            let mut file = FileReader::new(input)?;
            replay.load(&mut file, || true)?;
            // Ignore any bytes after the end of the RDB data, as Redis does. `redis-cli --rdb` leaves such
            // bytes when it overwrites a longer file.
            if is_rdb {
                return Ok(());
            }
            Box::new(file.into_rest())
        }
        [] if is_rdb => bail!("the file is empty (0 bytes), so it is not a valid RDB file"),
        [] | [b'*' | b'#', ..] => Box::new(input),
        _ => bail!("the file is neither an RDB file nor an append-only file"),
    };
    replay.batches.database = 0;
    let mut bytes = vec![0; 256 << 10];
    loop {
        match commands.read(&mut bytes)? {
            0 => return Ok(()),
            length => replay.take(&bytes[..length])?,
        }
    }
}

/// Imports these files, each from one server, into the empty target. Then opens the target for writes.
pub(super) fn import(paths: &[&Path], target: &Arc<Target>, tally: &Arc<Tally>) -> Result<()> {
    let mut servers = Vec::new();
    for path in paths {
        let open = |file: PathBuf| {
            Ok((File::open(&file).with_context(|| format!("cannot open {}", file.display()))?, file))
        };
        let files = files_of(path).with_context(|| path.display().to_string())?;
        servers.push(files.into_iter().map(open).collect::<Result<Vec<_>>>()?);
    }
    let bytes = servers.iter().flatten().map(|(file, _)| Ok(file.metadata()?.len())).sum::<Result<u64>>()?;
    let source = paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(" ");
    if !target.begin(&source)?.iter().all(|state| state.is_new()) {
        target.change_all(&["RESTART", &target.run])?;
    }
    let bar = ProgressBar::new(bytes)
        .with_style(ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {eta} to go")?);
    let filled = servers.iter().enumerate().try_for_each(|(stream, files)| {
        let share = if paths.len() == 1 { Share::All } else { Share::Some(stream) };
        let mut replay = Replay::new(Batches::new(target, stream, &[]), share, tally.clone());
        for (index, (file, path)) in files.iter().enumerate() {
            replay_file(&mut replay, path, bar.wrap_read(file))
                .with_context(|| path.display().to_string())?;
            let path = path.display();
            if let bytes @ 1.. = replay.incomplete_bytes() {
                ensure!(index + 1 == files.len(), "{path} ends within a command");
                bar.suspend(|| {
                    print_line(format!(
                        "{path} ends within a command or a transaction: its last {bytes} bytes are left out, \
                     as Redis does when it loads such a file"
                    ))
                });
            }
        }
        replay.batches.settle_all(false)
    });
    bar.finish_and_clear();
    if let Err(error) = filled {
        let outcome = match target.change_all(&["CANCEL"]) {
            Ok(_) => "The target is empty again",
            Err(_) => "The target is not complete: run this command again, or run holdfast import --cancel",
        };
        bail!("{error:#}. {outcome}");
    }
    let keys = target.key_count()?;
    let keys = counted(keys, "key");
    let changes = counted(tally.changes.load(Relaxed), "command");
    let summary = format!("{keys} copied from {source} to {}, {changes} replayed", target.servers.name);
    target.change_all(&["END", &target.run, &summary])?;
    [summary].into_iter().chain(tally.left_out_line()).for_each(print_line);
    // The target accepts this write only now that the import has ended.
    match tally.highest_token.load(Relaxed) {
        0 => Ok(()),
        highest => tokens::raise(&connections::Target::new(&target.servers), highest).with_context(|| {
            format!(
                "the keys were copied, but the target may give lower fencing tokens than the source did. If \
                 you use HF.LOCK, send each master HF.ARCHIVE TOKENS {highest}"
            )
        }),
    }
}
