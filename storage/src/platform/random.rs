//! Random bytes and ids.

use std::fs::File;
use std::hash::{BuildHasher, Hasher};
use std::io::{self, Read};

#[cfg(feature = "simulation")]
use super::simulation;

/// Fills `bytes` with random bytes from the kernel. They are good enough for ids that must be unique
/// worldwide.
///
/// # Errors
/// When the kernel's random source cannot be read.
pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        world.fill_random(bytes);
        return Ok(());
    }
    File::open("/dev/urandom")?.read_exact(bytes)
}

/// A random seed for hash tables. If the kernel's random source fails, the seed comes from the standard
/// library.
pub fn seed() -> u64 {
    let mut seed = [0; 8];
    if let Err(error) = fill(&mut seed) {
        tracing::warn!(%error, "cannot get a random seed for hash tables; using a seed from the standard library instead");
        return std::hash::RandomState::new().build_hasher().finish();
    }
    u64::from_le_bytes(seed)
}

/// 160 random bits for a new id.
///
/// # Errors
/// As [`fill`].
pub fn id() -> io::Result<[u8; 20]> {
    let mut bytes = [0; 20];
    fill(&mut bytes)?;
    Ok(bytes)
}
