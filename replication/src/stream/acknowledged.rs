//! FORMAT: how far this node has acknowledged writes as a master. A replica whose disk goes back in time
//! under a running kernel can win an election, and nothing in the registry shows that. Only the old master
//! can tell, when it is asked to cut these writes from its log.
//!
//! ```text
//! acknowledged    shard id, 20 bytes | epoch u64 | LSN u64      little-endian
//! ```
//!
//! The file is not synced, because neither an outdated nor a garbled file does harm. An outdated position
//! only lets a fork go undetected, and a garbled epoch matches no log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_cluster::WriteAck;
use holdfast_cluster::gossip::view::View;
use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId};
use holdfast_net::platform;
use holdfast_storage::platform::files;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::Store;

/// A log position with its shard. The shard id distinguishes logs in epoch 0, which has no random identity.
type Position = (ShardId, LogPoint);

/// The end of the writes that this node has acknowledged together with its in-sync set.
pub struct Acknowledged {
    path: PathBuf,
    newest: Mutex<Option<Position>>,
    /// The position that is stored in the file, and whether writing the file is failing. The lock is held
    /// while the file is written.
    saved: Arc<tokio::sync::Mutex<(Option<Position>, bool)>>,
}

impl Acknowledged {
    /// Creates the state for the node whose data directory is `root`.
    pub fn new(root: &Path) -> Self {
        let this = Self { path: root.join("acknowledged"), newest: Mutex::default(), saved: Arc::default() };
        let saved = this.read().unwrap_or_else(|error| {
            tracing::warn!(%error, path = %this.path.display(), "cannot read the file that records \
                acknowledged writes: after a restart this node may not notice that its master's log lacks \
                acknowledged writes (a fork)");
            None
        });
        Self { newest: Mutex::new(saved), ..this }
    }

    /// Notes the committed position of a master with replicas in sync. Does not wait for the disk.
    pub fn note(&self, store: &Store, view: &View) {
        let (me, log) = (view.routes.me, store.log());
        let Some((_, shard)) = view.registry.shard_of(me) else { return };
        let point = LogPoint { epoch: log.epoch(), lsn: log.positions().committed_lsn() };
        let is_master = shard.master == me && shard.pending.is_none() && point.epoch.number() == shard.epoch;
        if !is_master || shard.write_ack != WriteAck::InSync || shard.in_sync.len() < 2 {
            return;
        }
        // After a start the committed position is 0.
        let own = (store.shard_id(), point);
        let before = self.newest.lock().filter(|it| (it.0, it.1.epoch) == (own.0, point.epoch));
        let newest @ (shard, point) = before.map_or(own, |it| it.max(own));
        *self.newest.lock() = Some(newest);
        let Some(mut saved) = self.saved.clone().try_lock_owned().ok().filter(|it| it.0 != Some(newest))
        else {
            return;
        };
        let bytes = [&shard.0[..], &point.epoch.0.to_le_bytes(), &point.lsn.0.to_le_bytes()].concat();
        let path = self.path.clone();
        platform::spawn_blocking(move || {
            let written = files::open_read_write(&path).and_then(|it| it.write_all_at(&bytes, 0));
            if let (Err(error), false) = (&written, saved.1) {
                tracing::warn!(%error, path = %path.display(), "cannot write the file that records \
                    acknowledged writes: after a restart this node may not notice that its master's log \
                    lacks acknowledged writes (a fork)");
            }
            *saved = (Some(newest), written.is_err());
        });
    }

    /// Whether this node has acknowledged writes that are missing from the log of a master with the epochs in
    /// `history`. Writes whose loss the cluster has already accepted do not count; `loss_epoch` is the epoch
    /// of the last accepted loss. Waits for the disk.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn is_missing_in(
        &self,
        store: &Store,
        history: &[(u64, u64)],
        loss_epoch: Epoch,
    ) -> io::Result<bool> {
        let newest = *self.newest.lock();
        let newest = newest.map_or_else(|| self.read(), |it| Ok(Some(it)))?;
        let Some((_, point)) = newest.filter(|it| it.0 == store.shard_id()) else { return Ok(false) };
        let own = Vec::from_iter(store.log().epoch_history().iter().map(|(epoch, start)| (epoch.0, start.0)));
        let span_in = |history: &[(u64, u64)]| {
            // Add epoch 0 to the history, because no record marks its start.
            let history = [&[(0, 0)], history].concat();
            let at = history.iter().rposition(|(epoch, _)| *epoch == point.epoch.0)?;
            Some(history[at].1..history.get(at + 1).map_or(u64::MAX, |next| next.1))
        };
        let Some(own) = span_in(&own).filter(|_| loss_epoch <= point.epoch.number()) else {
            return Ok(false);
        };
        // The master's history may no longer include older epochs.
        let is_remembered =
            span_in(history).is_some() || history.first().is_some_and(|first| first.1 <= own.start);
        let theirs = span_in(history).map_or(own.start, |span| span.end);
        Ok(is_remembered && theirs < own.end.min(point.lsn.0).min(store.log().end().lsn.0))
    }

    fn read(&self) -> io::Result<Option<Position>> {
        let bytes = match files::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let Some((shard, [epoch, lsn])) =
            bytes.split_first_chunk().map(|(id, rest)| (id, rest.as_chunks().0))
        else {
            return Ok(None);
        };
        let point = LogPoint { epoch: Epoch(u64::from_le_bytes(*epoch)), lsn: Lsn(u64::from_le_bytes(*lsn)) };
        Ok(Some((ShardId(*shard), point)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_knows_the_position_in_a_file_of_version_1() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(
            root.path().join("acknowledged"),
            b"ssssssssssssssssssss\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0",
        )
        .unwrap();
        let point = LogPoint { epoch: Epoch(2), lsn: Lsn(3) };
        assert_eq!(*Acknowledged::new(root.path()).newest.lock(), Some((ShardId([b's'; 20]), point)));
    }
}
