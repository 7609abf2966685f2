//! A network device (TUN) that returns each packet to the kernel after a delay. Unlike a relay of TCP
//! connections, it also delays handshakes and acknowledgements. Needs root.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The device, and the thread that returns its packets. Both end when this is dropped.
pub struct DelayLine {
    is_dropped: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl DelayLine {
    /// Creates a device with this name.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn create(name: &str, delay: Duration) -> anyhow::Result<Self> {
        let device = open_device(name).with_context(|| format!("create the TUN device {name}"))?;
        let is_dropped = Arc::new(AtomicBool::new(false));
        let must_stop = is_dropped.clone();
        let thread = std::thread::spawn(move || return_packets(device, delay, &must_stop));
        Ok(Self { is_dropped, thread: Some(thread) })
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the delay line has failed, and has lost all packets since: {error}");
        }
    }
}

#[expect(unsafe_code, reason = "only an ioctl creates a TUN device")]
fn open_device(name: &str) -> anyhow::Result<File> {
    ensure!(name.len() < libc::IFNAMSIZ, "the name is too long");
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `ifreq`, and `request` has that size.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(status == 0, io::Error::last_os_error());
    Ok(device)
}

fn return_packets(mut device: File, delay: Duration, must_stop: &AtomicBool) -> io::Result<()> {
    let mut waiting: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; 1 << 16];
    while !must_stop.load(Ordering::Relaxed) {
        while let Some((_, packet)) = waiting.front().filter(|(due, _)| *due <= Instant::now()) {
            device.write_all(packet)?;
            waiting.pop_front();
        }
        let wait = waiting.front().map_or(delay, |(due, _)| due.saturating_duration_since(Instant::now()));
        let wait = Timespec::try_from(wait).map_err(io::Error::other)?;
        let mut polled = [PollFd::new(&device, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut polled, Some(&wait)))?;
        if polled[0].revents().contains(PollFlags::IN) {
            let length = device.read(&mut buffer)?;
            waiting.push_back((Instant::now() + delay, buffer[..length].to_vec()));
        } else if polled[0].revents().contains(PollFlags::ERR) {
            // The device is not up yet.
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Ok(())
}
