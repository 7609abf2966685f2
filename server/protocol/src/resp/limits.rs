//! A request as a client may send it: its arguments, and their limits.

/// The maximum number of arguments in a request from a client that has not authenticated.
pub(super) const UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;

/// A request's arguments, the command's name first; never empty.
pub type Arguments<'a> = &'a [&'a [u8]];

/// Limits on the requests of one client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Longest argument in bytes (`proto-max-bulk-len`).
    pub bulk_max: usize,
    /// Whether the client has authenticated, or no password is required.
    pub authenticated: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bulk_max: 512 * 1024 * 1024, authenticated: true }
    }
}
