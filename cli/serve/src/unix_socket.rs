//! Makes sure that a standby can open its Unix socket when it takes over. Until then it does not listen there.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;

use tercet_config::Config;
use tercet_frontend::StartError;
use tercet_resp::unix::UnixListener;

use super::note::{Note, Refusal};

/// A standby's knowledge of the place that its setting `unixsocket` names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SocketPlace {
    #[default]
    Untried,
    Usable,
    /// The holder is given the same place.
    Shared,
}

impl SocketPlace {
    /// Fails if this process could not listen there after the process of this `note`, which is alive.
    pub(super) async fn check(&mut self, config: &Config, note: &Note) -> Result<(), Refusal> {
        let Some(path) = &config.unix_socket else { return Ok(()) };
        // Release 0.8.0 does not tell its path.
        let is_shared = note.settings.as_ref().map(|holder| holder.unix_socket.as_ref() == Some(path));
        if *self == Self::Untried
            && let Err(reason) = UnixListener::bind(path, config.unix_socket_mode).await
            && (reason.kind() != ErrorKind::AddrInUse || is_shared == Some(false))
        {
            return Err(Refusal::Listener(StartError::UnixSocket { path: path.clone(), reason }));
        }
        *self = if is_shared == Some(true) { Self::Shared } else { Self::Usable };
        Ok(())
    }

    /// Removes the socket of the former holder, which still listens there if it is paused. Call it under the lock.
    pub(super) fn clear(self, config: &Config) {
        if let Some(path) = config.unix_socket.as_ref().filter(|_| self == Self::Shared)
            && path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket())
        {
            // If the file stays, opening the socket tells why.
            let _ = std::fs::remove_file(path);
        }
    }
}
