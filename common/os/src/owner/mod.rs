//! Tells whether a local connection comes from another Unix user, whom protected mode keeps out.
//!
//! Every system names the user at the other end of a Unix socket. For TCP on loopback, only Linux does. Wherever the
//! system tells, a client that it cannot name counts as another user: otherwise one could send its commands and leave
//! before anybody has looked.
//!
//! A process that forwards a client's bytes would lend that client its own user. So it *marks* its onward socket, with
//! [`connect_for`], and the owner of a marked socket counts as another user too. The mark is no secret, since it only
//! takes rights away. It is no part of the stream either, so it works with TLS, and a server that does not know it
//! ignores it.

#[cfg(target_os = "linux")]
mod sock_diag;

use std::io;
use std::net::SocketAddr;

use nix::unistd::Uid;
use tokio::net::{TcpSocket, UnixStream};

use crate::net::TcpStream;

/// The traffic class that marks a socket. Its code point is one of those that RFC 2474 leaves to local use.
const MARK: u8 = 0b00_1011 << 2;

/// Whether the client of an accepted connection has come over loopback, and is not known to be this process's user or
/// root. It is `false` where the system does not tell, and in a simulation.
pub fn is_other_user(client: &TcpStream) -> bool {
    match client {
        #[cfg(target_os = "linux")]
        TcpStream::Real(client) => is_other_user_on_linux(client),
        #[cfg(any(feature = "simulation", not(target_os = "linux")))]
        _ => false,
    }
}

#[cfg(target_os = "linux")]
fn is_other_user_on_linux(client: &tokio::net::TcpStream) -> bool {
    let (Ok(local), Ok(remote)) = (client.local_addr(), client.peer_addr()) else { return true };
    if ![local, remote].iter().any(|end| end.ip().to_canonical().is_loopback()) {
        return false;
    }
    match sock_diag::look_up(remote, local) {
        // If the client had reset its connection, the socket that was found may be a later one with the same port.
        Ok(_) if client.peer_addr().is_err() => true,
        Ok(socket) => socket.traffic_classes.contains(&MARK) || !socket.owner().is_some_and(is_trusted),
        Err(_) => sock_diag::is_available(),
    }
}

/// Whether the client of a Unix socket is not known to be this process's user or root.
pub fn is_other_user_at_unix_socket(client: &UnixStream) -> bool {
    !client.peer_cred().is_ok_and(|credentials| is_trusted(Uid::from_raw(credentials.uid())))
}

fn is_trusted(user: Uid) -> bool {
    user.is_root() || user == Uid::effective()
}

/// Connects to `server` in order to forward the bytes of `client`. If that [is another user](is_other_user), then so
/// is the new connection in the eyes of the server.
pub async fn connect_for(client: &TcpStream, server: SocketAddr) -> io::Result<TcpStream> {
    if !is_other_user(client) {
        return TcpStream::connect(&server.to_string()).await;
    }
    let socket = if server.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    match server {
        SocketAddr::V4(_) => socket.set_tos_v4(MARK.into())?,
        SocketAddr::V6(_) => socket.set_tclass_v6(MARK.into())?,
    }
    socket.connect(server).await.map(TcpStream::Real)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::net::TcpListener;

    /// Returns a listener for each pair of families that this machine has, with the address at which to connect.
    async fn listeners() -> Vec<(TcpListener, SocketAddr)> {
        let mut all = Vec::new();
        for (bound, dialed) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
            ("127.0.0.1", "::ffff:127.0.0.1"),
        ] {
            let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
            if has_ipv6 || all.is_empty() {
                let listener = TcpListener::bind(SocketAddr::new(bound.parse().unwrap(), 0)).await.unwrap();
                let address = SocketAddr::new(dialed.parse().unwrap(), listener.local_addr().unwrap().port());
                all.push((listener, address));
            }
        }
        all
    }

    /// Returns the client's and the server's end of a new connection.
    async fn connect(listener: &TcpListener, address: SocketAddr) -> (tokio::net::TcpStream, TcpStream) {
        (tokio::net::TcpStream::connect(address).await.unwrap(), listener.accept().await.0)
    }

    /// Waits until the server's end has learned that the client sends no more.
    async fn until_ended(accepted: &mut TcpStream) {
        assert!(!matches!(accepted.read(&mut [0]).await, Ok(1)));
    }

    #[tokio::test]
    async fn the_own_user_is_trusted_only_while_the_kernel_names_it() {
        for (listener, address) in listeners().await {
            let (mut client, mut accepted) = connect(&listener, address).await;
            assert!(!is_other_user(&accepted), "{address}");
            client.shutdown().await.unwrap();
            until_ended(&mut accepted).await;
            assert!(!is_other_user(&accepted), "a client at {address} may still wait for replies");
            // Once the end is acknowledged, only a remnant of a closed socket is left, which passes for root's.
            drop(client);
            while !is_other_user(&accepted) {
                tokio::task::yield_now().await;
            }

            let (client, accepted) = connect(&listener, address).await;
            sock_diag::close_with_unsent_bytes(client.into_std().unwrap()).unwrap();
            assert_eq!(is_other_user(&accepted), !sock_diag::names_owners_of_closed_sockets(), "{address}");

            let (client, mut accepted) = connect(&listener, address).await;
            client.set_zero_linger().unwrap();
            drop(client);
            until_ended(&mut accepted).await;
            assert!(is_other_user(&accepted), "{address}");
        }
    }

    #[tokio::test]
    async fn a_forwarded_client_is_trusted_no_more_than_it_was() {
        for (listener, address) in listeners().await {
            let server = SocketAddr::new(address.ip().to_canonical(), address.port());
            let (client, mut accepted) = connect(&listener, address).await;
            let _onward = connect_for(&accepted, server).await.unwrap();
            assert!(!is_other_user(&listener.accept().await.0), "{address}");
            client.set_zero_linger().unwrap();
            drop(client);
            until_ended(&mut accepted).await;
            let _onward = connect_for(&accepted, server).await.unwrap();
            assert!(is_other_user(&listener.accept().await.0), "{address}");
        }
    }

    #[tokio::test]
    async fn the_owner_of_the_clients_socket_decides() {
        for (listener, address) in listeners().await {
            let (client, accepted) = connect(&listener, address).await;
            // Only root can give a socket away.
            let is_given_away = std::os::unix::fs::fchown(&client, Some(54_321), None).is_ok();
            assert_eq!(is_other_user(&accepted), is_given_away, "{address}");
            sock_diag::close_with_unsent_bytes(client.into_std().unwrap()).unwrap();
            assert!(is_other_user(&accepted) || !is_given_away, "{address}");
        }
        assert!(!is_other_user_at_unix_socket(&UnixStream::pair().unwrap().0));
    }

    #[test]
    fn a_listener_is_not_taken_for_a_client() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(sock_diag::look_up(address, address).unwrap().owner(), None);
        assert!(sock_diag::is_available());
    }
}
