//! A listening Unix socket, and its file.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

use super::{TcpStream, stream_of_unix_socket};

/// A Unix socket that listens. Dropping it removes its file.
pub struct UnixListener {
    socket: std::os::unix::net::UnixListener,
    path: PathBuf,
    /// The inode of the socket's file. By the time this node stops, another one may have replaced the file.
    inode: u64,
}

/// Accepts the connections of a [`UnixListener`] on the current thread's tokio runtime.
pub struct Acceptor(tokio::net::UnixListener);

/// Creates a socket whose file has the permission bits `mode`. A socket that an ended process has left at
/// `path` is replaced.
///
/// # Errors
/// When another file or a socket in use is at `path`, and the operating system's errors.
pub fn bind(path: &Path, mode: u32, backlog: i32) -> io::Result<UnixListener> {
    let address = SockAddr::unix(path)?;
    remove_if_abandoned(path, &address)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&address)?;
    // No client can connect before `listen`, so the permissions apply to the first one, too.
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    socket.listen(backlog)?;
    socket.set_nonblocking(true)?;
    Ok(UnixListener {
        socket: OwnedFd::from(socket).into(),
        path: path.into(),
        inode: fs::metadata(path)?.ino(),
    })
}

fn remove_if_abandoned(path: &Path, address: &SockAddr) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(file) if !file.file_type().is_socket() => {
            return Err(io::Error::other("a file that is not a socket has this name; choose another path"));
        }
        Ok(_) => {}
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // A blocking call would hang if the other process is frozen and its backlog is full.
    probe.set_nonblocking(true)?;
    match probe.connect(address) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::other("another process listens on this socket; give each node its own path")),
    }
}

impl UnixListener {
    /// Registers the socket with the current thread's tokio runtime.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn acceptor(&self) -> io::Result<Acceptor> {
        tokio::net::UnixListener::from_std(self.socket.try_clone()?).map(Acceptor)
    }
}

impl Acceptor {
    /// Waits for a connection: see [`stream_of_unix_socket`].
    ///
    /// # Errors
    /// The operating system's error.
    pub async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.0.accept().await?;
        stream_of_unix_socket(stream)
    }
}

impl Drop for UnixListener {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "the Unix socket could not be removed");
        }
    }
}
