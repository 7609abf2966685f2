//! FORMAT: the log positions of masters that are alone in their in-sync set. A voter keeps them across its
//! own restarts ([`holdfast_cluster::Cluster::to_remember`]).
//!
//! ```text
//! metadata/remembered-logs    a line for each master: node id, shard id, epoch, LSN up to which its log was on its disk
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use holdfast_cluster::SyncedLog;
use holdfast_ids::{Epoch, LogPoint, Lsn, NodeId};
use holdfast_net::platform;
use holdfast_storage::platform::files;
use tokio::sync::watch;

const FILE: &str = "remembered-logs";
/// Temporary file. The metadata group's log removes leftovers with such a name when it opens.
const NEW_FILE: &str = "remembered-logs.new";

/// The last known durable log position of each master that is the only member of its in-sync set.
pub type RememberedLogs = BTreeMap<NodeId, SyncedLog>;

/// Reads the file in the metadata group's directory. Every value sent to the returned sender is written to
/// that file. The node can run without the file, so errors are only logged.
pub fn open(metadata: PathBuf) -> watch::Sender<RememberedLogs> {
    let logs = read(&metadata).unwrap_or_else(|error| {
        tracing::warn!(%error, file = %metadata.join(FILE).display(), "the stored log positions of other nodes cannot be read");
        RememberedLogs::new()
    });
    let (sender, mut receiver) = watch::channel(logs);
    platform::spawn(async move {
        let mut has_failed = false;
        while receiver.changed().await.is_ok() {
            let (metadata, text) = (metadata.clone(), encode(&receiver.borrow_and_update()));
            let written = platform::spawn_blocking(move || write(&metadata, &text)).await;
            let error = written.map_err(io::Error::other).flatten().err();
            if let (Some(error), false) = (&error, has_failed) {
                tracing::warn!(%error, "the log positions of other nodes cannot be stored: after a restart this node may not notice that a master's disk was restored to an older state");
            }
            has_failed = error.is_some();
        }
    });
    sender
}

fn encode(logs: &RememberedLogs) -> String {
    let line = |(node, log): (&NodeId, &SyncedLog)| {
        format!("{node} {} {} {}\n", log.shard, log.end.epoch, log.end.lsn)
    };
    logs.iter().map(line).collect()
}

fn decode(text: &str) -> Option<RememberedLogs> {
    let line = |line: &str| {
        let [node, shard, epoch, lsn] = <[&str; 4]>::try_from(line.split(' ').collect::<Vec<_>>()).ok()?;
        let end = LogPoint { epoch: Epoch(epoch.parse().ok()?), lsn: Lsn(lsn.parse().ok()?) };
        Some((node.parse().ok()?, SyncedLog { shard: shard.parse().ok()?, end }))
    };
    text.lines().map(line).collect()
}

fn read(metadata: &Path) -> io::Result<RememberedLogs> {
    match files::read(&metadata.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(RememberedLogs::new()),
        read => decode(&String::from_utf8_lossy(&read?)).ok_or_else(|| io::ErrorKind::InvalidData.into()),
    }
}

fn write(metadata: &Path, text: &str) -> io::Result<()> {
    let new = metadata.join(NEW_FILE);
    let file = files::open_read_write(&new)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()?;
    files::rename(&new, &metadata.join(FILE))?;
    files::sync_directory(metadata)
}

#[cfg(test)]
mod tests {
    use holdfast_ids::ShardId;

    use super::*;

    #[test]
    fn remembered_logs_are_lines_of_text_and_other_lines_are_refused() {
        let log = SyncedLog { shard: ShardId([0xbb; 20]), end: LogPoint { epoch: Epoch(7), lsn: Lsn(900) } };
        let logs = RememberedLogs::from([(NodeId([0xaa; 20]), log)]);
        let text = format!("{} {} 7 900\n", "a".repeat(40), "b".repeat(40));
        assert_eq!(encode(&logs), text);
        assert_eq!(decode(&text), Some(logs));
        assert_eq!(decode(&text[..80]), None);
    }
}
