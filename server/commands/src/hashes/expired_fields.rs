//! Deletes expired hash fields when a command changes them, or when a client watches their key.

use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::ValueRef;

/// Whether the hash has fields that have expired and are not deleted yet.
pub fn has_expired_fields(data: &LockedSlots<'_>, key: &[u8]) -> bool {
    let now_ms = data.now_ms();
    match data.keyspace(key).peek_warm(key, now_ms) {
        Some(ValueRef::Hash(hash)) => hash.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms),
        _ => false,
    }
}

/// Deletes fields that have expired, a thousand at most. WATCH calls it, so that only fields that expire
/// later count as a change.
pub fn delete_some_expired_fields(data: &mut LockedSlots<'_>, key: &[u8]) -> Result<(), Refusal> {
    const AT_ONCE_MAX: usize = 1000;
    let now_ms = data.now_ms();
    let Some(ValueRef::Hash(hash)) = data.keyspace(key).peek_warm(key, now_ms) else { return Ok(()) };
    let fields: Vec<Vec<u8>> = hash.expired_fields(now_ms).take(AT_ONCE_MAX).map(<[u8]>::to_vec).collect();
    if !fields.is_empty() {
        data.expire_fields(key, fields.iter().map(Vec::as_slice))?;
    }
    Ok(())
}

/// Deletes the given fields if they have expired. A command that writes them must treat them as missing.
pub fn delete_expired_of<'f>(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    fields: impl Iterator<Item = &'f [u8]>,
) -> Result<(), Refusal> {
    let now_ms = data.now_ms();
    let Some(ValueRef::Hash(hash)) = data.keyspace(key).peek_warm(key, now_ms) else { return Ok(()) };
    if hash.next_expiry_ms().is_none_or(|at_ms| at_ms > now_ms) {
        return Ok(());
    }
    if hash.at(now_ms).is_none() {
        // The key no longer exists, because all of its fields have expired. The command creates a new key,
        // which must not inherit the old key's expiry time.
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        return Ok(());
    }
    let is_past = |field: &&[u8]| hash.expiry_ms(field).is_some_and(|at_ms| at_ms <= now_ms);
    let fields: Vec<&[u8]> = fields.filter(is_past).collect();
    if !fields.is_empty() {
        expire_now(data, key, &fields)?;
    }
    Ok(())
}

/// Deletes fields, because they have expired.
pub fn expire_now(data: &mut LockedSlots<'_>, key: &[u8], fields: &[&[u8]]) -> Result<(), Refusal> {
    data.expire_fields(key, fields.iter().copied())
}
