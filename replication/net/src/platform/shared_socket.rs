//! A connection whose input is read by a thread that is waiting for that input anyway, namely a worker whose
//! replies wait for a replica's acknowledgement. The connection's reader is a [`shared`](super::shared) task.
//!
//! A tokio socket wakes its runtime's thread for every packet. This socket wakes only the threads that watch
//! it. The thread that owns the socket watches it whenever no other thread does. While other threads watch
//! the socket, the owning thread still reads it once every [`CHECK_PERIOD_MS`], because the other threads may
//! be busy with a long command.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use holdfast_storage::platform::locks::{Mutex, RwLock};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, coop};

use super::shared_task::run_woken_here;
use super::{OwnedReadHalf, OwnedWriteHalf};

/// The longest time for which input stays unread because the threads that watch the socket are busy.
const CHECK_PERIOD_MS: u64 = 50;

#[derive(Debug)]
struct Socket {
    stream: Arc<TcpStream>,
    reader: Mutex<Option<Waker>>,
    /// The number of other threads that watch this socket.
    guests: AtomicUsize,
    last_guest_left: Notify,
}

/// Tells the current runtime to report events of this kind, and of no other.
#[expect(
    unsafe_code,
    reason = "tokio's own sockets always report input, which costs a write one more wake-up"
)]
fn register(stream: &Arc<TcpStream>, interest: Interest) -> io::Result<AsyncFd<Arc<TcpStream>>> {
    // SAFETY: the result owns a reference to the stream, which neither closes nor replaces its descriptor.
    Ok(unsafe { AsyncFd::register_with_interest(stream.clone(), interest) }?)
}

impl Socket {
    fn wake_reader(&self) {
        let reader = self.reader.lock().take();
        reader.into_iter().for_each(Waker::wake);
    }

    /// Watches the socket on its own thread. Never returns.
    async fn watch(self: Arc<Self>) {
        let is_alone = || self.guests.load(Ordering::Acquire) == 0;
        loop {
            if is_alone()
                && let Ok(socket) = register(&self.stream, Interest::READABLE)
            {
                while is_alone()
                    && let Ok(mut input) = socket.readable().await
                {
                    self.wake_reader();
                    // A closed socket stays readable.
                    if input.ready().is_read_closed() {
                        break;
                    }
                    input.clear_ready();
                }
            }
            super::within_ms(CHECK_PERIOD_MS, self.last_guest_left.notified()).await;
            self.wake_reader();
        }
    }
}

/// Shuts the connection down when both halves have been dropped, even if a watcher still holds the socket.
#[derive(Debug)]
struct Open {
    socket: Arc<Socket>,
    watch: AbortHandle,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.watch.abort();
        // The shutdown fails only if the connection has already ended.
        self.socket.stream.shutdown(Shutdown::Both).ok();
    }
}

/// The half that reads.
#[derive(Debug)]
pub struct SharedReadHalf(Arc<Open>);

/// The half of the connection that writes. Any thread may use it. When the send buffer was full, the thread
/// that owns the socket notices that it has room again.
#[derive(Debug)]
pub struct SharedWriteHalf {
    stream: AsyncFd<Arc<TcpStream>>,
    _open: Arc<Open>,
}

/// Moves a connection that another runtime accepted to the current runtime, as a shared one.
///
/// # Errors
/// When the operating system cannot move the connection. The connection is then closed.
pub fn share(reader: OwnedReadHalf, writer: OwnedWriteHalf) -> io::Result<(SharedReadHalf, SharedWriteHalf)> {
    let stream = reader.reunite(writer).map_err(io::Error::other)?.into_std()?;
    // A runtime can register each file descriptor only once, so register a duplicate.
    let output = register(&Arc::new(stream.try_clone()?), Interest::WRITABLE)?;
    let (reader, guests, last_guest_left) = Default::default();
    let socket = Arc::new(Socket { stream: Arc::new(stream), reader, guests, last_guest_left });
    let open = Arc::new(Open { watch: super::spawn(socket.clone().watch()).abort_handle(), socket });
    Ok((SharedReadHalf(open.clone()), SharedWriteHalf { stream: output, _open: open }))
}

impl AsyncRead for SharedReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let socket = &self.0.socket;
        let budget = ready!(coop::poll_proceed(cx));
        // Store the waker before the read, so that input that arrives after the read wakes this task.
        *socket.reader.lock() = Some(cx.waker().clone());
        match (&*socket.stream).read(out.initialize_unfilled()) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
            read => {
                budget.made_progress();
                Poll::Ready(read.map(|count| out.advance(count)))
            }
        }
    }
}

impl AsyncWrite for SharedWriteHalf {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(coop::poll_proceed(cx)).made_progress();
        loop {
            match (&**self.stream.get_ref()).write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    ready!(self.stream.poll_write_ready(cx))?.clear_ready();
                }
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.get_ref().shutdown(Shutdown::Write))
    }
}

/// The sockets that other threads may watch. All clones of this value share the same sockets.
#[derive(Clone, Default)]
pub struct SharedSockets(Arc<RwLock<Vec<Arc<Socket>>>>);

/// A guard that keeps its socket in the [`SharedSockets`] until the guard is dropped.
pub struct Offered(SharedSockets, Arc<Socket>);

impl Drop for Offered {
    fn drop(&mut self) {
        self.0.0.write().retain(|socket| !Arc::ptr_eq(socket, &self.1));
    }
}

impl SharedSockets {
    /// Adds a socket.
    pub fn offer(&self, half: &SharedReadHalf) -> Offered {
        self.0.write().push(half.0.socket.clone());
        Offered(self.clone(), half.0.socket.clone())
    }

    /// A watcher for the calling thread. It watches nothing yet.
    pub fn watcher(&self) -> SocketWatcher {
        SocketWatcher { offered: self.clone(), watched: Vec::new() }
    }
}

/// The sockets that one thread watches. The thread keeps watching a socket until input arrives that it did
/// not expect. So a series of writes needs no system calls to start and stop watching.
pub struct SocketWatcher {
    offered: SharedSockets,
    watched: Vec<Watched>,
}

struct Watched {
    socket: Arc<Socket>,
    events: AsyncFd<Arc<TcpStream>>,
    is_expected: bool,
}

impl Drop for Watched {
    fn drop(&mut self) {
        if self.socket.guests.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.socket.last_guest_left.notify_one();
        }
    }
}

impl SocketWatcher {
    /// Declares that this thread is waiting for the next input on every socket.
    pub fn expect_input(&mut self) {
        for socket in self.offered.0.read().iter() {
            if let Some(known) = self.watched.iter_mut().find(|it| Arc::ptr_eq(&it.socket, socket)) {
                known.is_expected = true;
            } else if let Ok(events) = register(&socket.stream, Interest::READABLE) {
                // If the operating system refuses to let this thread watch the socket, the socket's own
                // thread reads it.
                socket.guests.fetch_add(1, Ordering::AcqRel);
                self.watched.push(Watched { socket: socket.clone(), events, is_expected: true });
            }
        }
    }

    /// Runs the readers of the watched sockets that have input. `cx` is woken when more input arrives.
    pub fn take_input(&mut self, cx: &mut Context<'_>) {
        self.watched.retain_mut(|Watched { socket, events, is_expected }| {
            while let Poll::Ready(input) = events.poll_read_ready(cx) {
                let Ok(mut input) = input else { return false };
                input.clear_ready();
                run_woken_here(|| socket.wake_reader());
                if !std::mem::take(is_expected) {
                    return false;
                }
            }
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::mpsc;
    use std::thread::{ThreadId, current};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::platform::{OwnThread, shared, spawn, within_ms};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A connection whose reader reports the thread on which it has got each byte, and ends at a zero.
    fn connection(thread: &OwnThread, sockets: &SharedSockets) -> (TcpStream, mpsc::Receiver<ThreadId>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (near, (report, reports)) = (listener.accept().unwrap().0, mpsc::channel());
        near.set_nonblocking(true).unwrap();
        far.set_nodelay(true).unwrap();
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        thread.enter(|| {
            let (reader, writer) = tokio::net::TcpStream::from_std(near).unwrap().into_split();
            let (mut reader, mut writer) = share(reader, writer).unwrap();
            let offered = sockets.offer(&reader);
            spawn(shared(async move {
                let _offered = offered;
                while let Ok(1..) = reader.read_u8().await {
                    report.send(current().id()).unwrap();
                }
                writer.write_all(&vec![7; 16 << 20]).await.ok();
            }));
        });
        (far, reports)
    }

    /// Takes input until the reader has reported a byte.
    async fn reader_of_next(watcher: &mut SocketWatcher, reports: &mpsc::Receiver<ThreadId>) -> ThreadId {
        loop {
            let report = poll_fn(|cx| {
                watcher.take_input(cx);
                reports.try_recv().map_or(Poll::Pending, Poll::Ready)
            });
            if let Some(thread) = within_ms(10, report).await {
                return thread;
            }
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn input_is_read_by_the_thread_that_expects_it_and_also_when_that_thread_is_busy() {
        let (thread, sockets, me) =
            (OwnThread::start("own").unwrap(), SharedSockets::default(), current().id());
        let ((mut far, reports), mut watcher) = (connection(&thread, &sockets), sockets.watcher());
        let mut read_here = 0;
        for _ in 0..200 {
            watcher.expect_input();
            far.write_all(&[1]).unwrap();
            read_here += usize::from(reader_of_next(&mut watcher, &reports).await == me);
        }
        assert!(read_here > 100, "only {read_here} of 200 bytes were read by the thread that waits for them");

        watcher.expect_input();
        far.write_all(&[1]).unwrap();
        assert_ne!(reports.recv_timeout(TIMEOUT).unwrap(), me);

        for _ in 0..200 {
            far.write_all(&[1]).unwrap();
            reader_of_next(&mut watcher, &reports).await;
        }
        assert!(watcher.watched.is_empty(), "a thread that expects nothing is woken by every packet");

        watcher.expect_input();
        far.write_all(&[0]).unwrap();
        let rest = io::copy(&mut far, &mut io::sink());
        assert_eq!(rest.unwrap(), 16 << 20, "the connection ends although this thread still watches it");
    }

    #[test]
    fn the_reader_learns_that_the_other_side_has_closed() {
        let thread = OwnThread::start("own").unwrap();
        let (mut far, reports) = connection(&thread, &SharedSockets::default());
        far.write_all(&[1]).unwrap();
        reports.recv_timeout(TIMEOUT).unwrap();
        drop(far);
        assert_eq!(reports.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
    }
}
