//! Sends the output of many clients with one system call (io_uring) instead of one call per client. With one
//! command per request, these calls take a fifth of a node's processor time. Where the system does not
//! support io_uring, or forbids it as many containers do, nothing is sent here, and the caller sends to each
//! client separately.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::{IoUring, opcode, types};

/// How many sends go to the kernel at once.
const BATCH_MAX: usize = 128;

/// One worker's access to io_uring. The kernel accepts calls only from the thread that has created it.
pub struct BatchSender(Option<IoUring>);

/// A socket, and the bytes to send.
pub type PendingSend<'a> = (BorrowedFd<'a>, &'a [u8]);

impl BatchSender {
    /// Never sends anything.
    pub const fn unavailable() -> Self {
        Self(None)
    }

    /// Sets up io_uring for the calling thread.
    ///
    /// # Errors
    /// The system's reason when it is not available.
    pub fn new() -> io::Result<Self> {
        let entries = BATCH_MAX as u32;
        // Both options need Linux 6.1. They save the kernel some work.
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .build(entries)
            .or_else(|_| IoUring::new(entries))?;
        Ok(Self(Some(ring)))
    }

    /// Whether anything can be sent.
    pub const fn is_available(&self) -> bool {
        self.0.is_some()
    }

    /// For each of `sends`, sends as many bytes as its socket accepts now, and calls `sent` with its index
    /// and the number of bytes sent. 0 means that the socket takes nothing now, or has failed; the next
    /// ordinary call on it says which. If io_uring fails, the remaining sockets get nothing and `sent` is not
    /// called for them.
    pub fn send(&mut self, sends: &[PendingSend<'_>], mut sent: impl FnMut(usize, usize)) {
        for (first, sends) in (0..).step_by(BATCH_MAX).zip(sends.chunks(BATCH_MAX)) {
            let Some(ring) = &mut self.0 else { return };
            if let Err(error) = send_batch(ring, sends, |index, bytes| sent(first + index, bytes)) {
                tracing::warn!(%error, "io_uring failed: replies are sent one by one from now on");
                self.0 = None;
            }
        }
    }
}

#[allow(unsafe_code, reason = "a fifth of the processor time at one command a request; see the module")]
fn send_batch(
    ring: &mut IoUring,
    sends: &[PendingSend<'_>],
    mut sent: impl FnMut(usize, usize),
) -> io::Result<()> {
    for (index, (socket, bytes)) in sends.iter().enumerate() {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let send = opcode::Send::new(types::Fd(socket.as_raw_fd()), bytes.as_ptr(), length)
            // Without `MSG_DONTWAIT` the kernel would keep the bytes that the socket does not accept, and
            // would wait.
            .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
            .build()
            .user_data(index as u64);
        // SAFETY: the kernel reads `bytes` until the send is completed. With `MSG_DONTWAIT` the send
        // completes within the call that submits it. This function returns only after the kernel has reported
        // the completion of every send that it accepted (see the loop below). `sends` is borrowed until then.
        unsafe { ring.submission().push(&send) }.map_err(io::Error::other)?;
    }
    let mut left = sends.len();
    while left > 0 {
        match ring.submit_and_wait(left) {
            Ok(_) => {}
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY)) => {}
            // This call submitted nothing, and everything that earlier calls submitted is completed.
            Err(error) => return Err(error),
        }
        for completion in ring.completion() {
            left -= 1;
            sent(completion.user_data() as usize, usize::try_from(completion.result()).unwrap_or(0));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    #[ignore = "needs io_uring, which containers often forbid: .ci/run runs it"]
    fn every_socket_gets_its_own_bytes_and_a_full_or_closed_one_none() {
        let mut sender = BatchSender::new().unwrap();
        let pairs: Vec<_> = (0..2 * BATCH_MAX + 3).map(|_| UnixStream::pair().unwrap()).collect();
        let texts: Vec<_> = (0..pairs.len()).map(|number| format!("reply {number}")).collect();
        let (full, closed) = (5, BATCH_MAX + 1);
        pairs[full].0.set_nonblocking(true).unwrap();
        while io::Write::write(&mut &pairs[full].0, &[0; 4096]).is_ok() {}
        pairs[closed].1.shutdown(std::net::Shutdown::Both).unwrap();
        let wanted: Vec<_> =
            pairs.iter().zip(&texts).map(|((here, _), text)| (here.as_fd(), text.as_bytes())).collect();
        let mut sent = vec![None; pairs.len()];
        sender.send(&wanted, |index, bytes| assert_eq!(sent[index].replace(bytes), None));
        for (index, ((_, there), text)) in pairs.iter().zip(&texts).enumerate() {
            if index == full || index == closed {
                assert_eq!(sent[index], Some(0));
                continue;
            }
            assert_eq!(sent[index], Some(text.len()));
            let mut got = vec![0; text.len()];
            (&*there).read_exact(&mut got).unwrap();
            assert_eq!(got, text.as_bytes());
        }
    }

    #[test]
    #[ignore = "needs io_uring, which containers often forbid: .ci/run runs it"]
    fn the_bytes_that_a_socket_took_are_counted() {
        let mut sender = BatchSender::new().unwrap();
        let (here, there) = UnixStream::pair().unwrap();
        let bytes = vec![7; 8 << 20];
        let mut count = 0;
        sender.send(&[(here.as_fd(), &bytes)], |_, sent| count = sent);
        assert!((1..bytes.len()).contains(&count), "{count}");
        drop(here);
        let mut got = Vec::new();
        (&there).read_to_end(&mut got).unwrap();
        assert_eq!(got.len(), count);
    }
}
