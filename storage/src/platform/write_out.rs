//! Begins to write a file's bytes to the disk early, so that a later sync has less to do.

#![expect(unsafe_code, reason = "rustix does not have the system call sync_file_range")]

/// Makes the kernel begin to write the dirty pages of a range, and returns. It does not flush the disk's
/// cache, so nothing becomes durable.
///
/// # Errors
/// The kernel's error, or `Unsupported` on platforms without this system call. The caller can ignore it,
/// because nothing depends on the call.
pub fn begin_write_out(file: &std::fs::File, offset: u64, length: u64) -> std::io::Result<()> {
    #[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
    {
        use std::os::fd::AsRawFd;
        let offset = offset as libc::off64_t;
        let length = length as libc::off64_t;
        let call = libc::SYS_sync_file_range;
        let descriptor = file.as_raw_fd();
        // SAFETY: the system call takes only numbers and a file descriptor, which `file` keeps open, and it
        // accesses no memory of this process. The unsafe call is justified by a measurement: an fdatasync of
        // one second's log in one piece kept a worker on the same core from running for 4 to 14 ms.
        let result = unsafe { libc::syscall(call, descriptor, offset, length, libc::SYNC_FILE_RANGE_WRITE) };
        if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    }
    #[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
    {
        let _ = (file, offset, length);
        Err(std::io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_out_reaches_the_kernel() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(8192).unwrap();
        begin_write_out(&file, 0, 4096).unwrap();
        let refused = begin_write_out(&file, u64::MAX, 4096).unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::EINVAL), "the kernel itself refuses the offset");
    }
}
