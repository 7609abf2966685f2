//! Explains what damage in a log means for the node that owns the log.

use std::path::Path;

use holdfast_ids::Lsn;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::format::HeaderFault;
use holdfast_storage::log::{OpenError, reader};

/// Refines `error` if `directory` is a node's log. If slot snapshots cover all damaged or missing parts, it
/// adds that nothing is lost. If they cover only some, it returns the error for the first damaged part that
/// the node needs.
pub(super) fn explain(directory: &Path, error: OpenError) -> anyhow::Error {
    let is_damage = matches!(
        error,
        OpenError::Corrupt { .. }
            | OpenError::Header { source: HeaderFault::Damaged(_), .. }
            | OpenError::Missing { .. }
            | OpenError::MissingNewest { .. }
    );
    let data = directory.parent().and_then(|root| DataDir::open_read_only(root).ok());
    let covered = data.filter(|data| data.wal() == directory).map(|data| data.identity().covered_lsn);
    let Some(covered) = covered.filter(|covered| is_damage && *covered > Lsn::ZERO) else {
        return error.into();
    };
    match reader::can_start_from(directory, covered) {
        Ok(true) => anyhow::Error::new(error).context(
            "nothing is lost: slot snapshots hold this part of the log, and the node's next start \
             quarantines it (moves it aside)",
        ),
        Ok(false) => error.into(),
        Err(needed) => needed.into(),
    }
}
