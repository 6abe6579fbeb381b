//! The Unix socket at which Redis clients of the same machine connect, and its file.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tercet_monitoring::metrics;
use tercet_os::net::keep_accepting;
use tercet_os::owner;
use tercet_session::clients::Peer;
use tokio::net::{UnixSocket, UnixStream};

/// The most connections that may wait to be accepted. The kernel may lower it.
const BACKLOG: u32 = 4_096;

/// A listening Unix socket. Dropping it removes its file.
pub struct UnixListener {
    /// It is dropped before the socket, while no other process can take the file for a stale one.
    file: SocketFile,
    socket: tokio::net::UnixListener,
    /// Whether the operator has limited the file to its owner or group. Protected mode then admits whoever can connect.
    is_restricted: bool,
}

/// The file of a bound socket, which is removed on drop unless another file has taken its place.
struct SocketFile {
    path: PathBuf,
    identity: (u64, u64),
}

impl UnixListener {
    /// Listens at `path`, which must be absolute. The file gets the permission bits `mode` before anybody can
    /// connect. With 0 it keeps those that the umask has left.
    ///
    /// A socket that a dead process has left at `path` is replaced. A live one, or another kind of file, is an
    /// error.
    pub async fn bind(path: &Path, mode: u32) -> io::Result<Self> {
        if check_free(path).await? == Occupant::Stale {
            fs::remove_file(path)?;
        }
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = SocketFile { path: path.to_owned(), identity: identity(path)? };
        if mode != 0 {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        Ok(Self { file, socket: socket.listen(BACKLOG)?, is_restricted: mode != 0 && mode & 0o007 == 0 })
    }

    /// Passes new connections to `serve`. Dropping the future closes the listener.
    pub async fn accept(self, mut serve: impl FnMut(UnixStream, Peer)) {
        let accepted = metrics::CLIENTS_ACCEPTED.counter(&["resp"]);
        loop {
            let (stream, _) = keep_accepting(|| self.socket.accept()).await;
            accepted.increment(1);
            let peer = Peer::at_unix_socket(&self.file.path, stream.as_raw_fd());
            let is_other_user = !self.is_restricted && owner::is_other_user_at_unix_socket(&stream);
            serve(stream, Peer { is_other_user, ..peer });
        }
    }
}

/// Sends as much of `message` as the socket takes without waiting, and closes the connection.
pub fn refuse(stream: UnixStream, message: &[u8]) {
    // Tokio would not write to a socket that it has never polled.
    drop(stream.into_std().and_then(|mut stream| stream.write(message)));
}

/// What is at a path where a socket can be made.
#[derive(Debug, PartialEq, Eq)]
enum Occupant {
    Empty,
    /// A socket is there on which nobody listens.
    Stale,
}

/// Fails if something is at `path` that must not be removed.
async fn check_free(path: &Path) -> io::Result<Occupant> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Occupant::Empty),
        Err(error) => return Err(error),
        Ok(file) if file.file_type().is_socket() => {}
        Ok(_) => return Err(io::Error::new(ErrorKind::AlreadyExists, "a file that is no socket is there")),
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(Occupant::Stale),
        // A full backlog shows as `WouldBlock`.
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::new(ErrorKind::AddrInUse, "another program listens there")),
    }
}

/// Returns the device and inode of the file at `path`.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|found| found == self.identity)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "the Unix socket's file cannot be removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn refusal(path: &Path) -> ErrorKind {
        UnixListener::bind(path, 0).await.map(drop).unwrap_err().kind()
    }

    #[tokio::test]
    async fn the_file_has_its_permissions_and_goes_with_the_listener() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        for mode in [0o700, 0o777] {
            let listener = UnixListener::bind(&path, mode).await.unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, mode);
            drop(listener);
            assert!(!path.exists());
        }
    }

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [stale, file, link] = ["stale", "file", "link"].map(|name| dir.path().join(name));
        UnixSocket::new_stream().unwrap().bind(&stale).unwrap();
        std::os::unix::fs::symlink(&stale, &link).unwrap();
        fs::write(&file, "kept").unwrap();
        assert_eq!([refusal(&file).await, refusal(&link).await], [ErrorKind::AlreadyExists; 2]);
        assert_eq!(fs::read(&file).unwrap(), b"kept");

        let _listener = UnixListener::bind(&stale, 0).await.unwrap();
        assert_eq!(refusal(&stale).await, ErrorKind::AddrInUse);
        UnixStream::connect(&stale).await.unwrap();
        assert_eq!(refusal(&dir.path().join("missing/s")).await, ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_listener_leaves_the_file_of_its_successor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        let first = UnixListener::bind(&path, 0).await.unwrap();
        fs::remove_file(&path).unwrap();
        let _second = UnixListener::bind(&path, 0).await.unwrap();
        drop(first);
        UnixStream::connect(&path).await.unwrap();
    }

    #[tokio::test]
    async fn a_refused_client_is_told_why() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        let listener = UnixListener::bind(&path, 0).await.unwrap();
        tokio::spawn(listener.accept(|stream, _| refuse(stream, b"-ERR full\r\n")));
        let mut said = String::new();
        UnixStream::connect(&path).await.unwrap().read_to_string(&mut said).await.unwrap();
        assert_eq!(said, "-ERR full\r\n");
    }
}
