//! A part of step 2 of a request: lets a reader thread fetch the request's cold values, so that the worker
//! serves its other clients meanwhile, and the slots stay unlocked.

use std::sync::Arc;

use holdfast_storage::slots::{ColdReads, LockedSlots};
use tokio::sync::Semaphore;

use super::run::Request;
use crate::client::session::{DiskWait, Session};
use crate::node::Node;
use crate::platform;
use crate::request::outcome::Stop;

/// The most reader threads that run at once. This many reads keep an SSD busy.
const READERS_MAX: usize = 32;
/// A reader takes one permit for each this many bytes, so that all readers together need little memory.
const BYTES_PER_PERMIT: usize = 512 << 10;
static READERS: Semaphore = Semaphore::const_new(READERS_MAX);
/// After this many ms, the request runs and reads its values itself. If the disk hangs, the worker then hangs
/// too, and the node's watch on its threads makes a master hand over.
const TIMEOUT_MS: u64 = 2000;

/// Checks that the values of the request's keys are in memory. A request waits for the disk only once,
/// because its values may have left memory again by the time of its next attempt.
///
/// # Errors
/// [`Stop::Read`] if a reader thread has to fetch some values first.
#[inline(never)]
pub(super) fn check_values_in_memory(
    node: &Arc<Node>,
    session: &Session,
    request: &Request<'_>,
    data: &LockedSlots<'_>,
) -> Result<(), Stop> {
    if session.retry.disk_wait != DiskWait::NotYet {
        return Ok(());
    }
    let (mut reads, database) = (ColdReads::default(), session.database());
    let calls = [&request.call].into_iter().chain(request.queued).filter(|call| call.may_read_values());
    for key in calls.flat_map(|call| call.keys()) {
        data.find_among_cold(database, key).inspect(|found| reads.add(database, *found));
    }
    if reads.is_empty() {
        return Ok(());
    }
    let node = node.clone();
    let reading = async move {
        let permit =
            READERS.acquire_many(reads.bytes().div_ceil(BYTES_PER_PERMIT).min(READERS_MAX) as u32).await;
        let read = move || {
            reads.read(node.store.slots());
            drop(permit);
        };
        // If the reader was cancelled, the request reads its values itself.
        _ = platform::spawn_blocking(read).await;
    };
    Err(Stop::Read(Box::pin(async { _ = platform::within_ms(TIMEOUT_MS, reading).await })))
}
