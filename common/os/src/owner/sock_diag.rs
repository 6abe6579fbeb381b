//! Asks Linux about one TCP socket of this machine, by its addresses: see `sock_diag(7)`. The kernel finds it in its
//! hash table, so unlike a search of `/proc/net/tcp`, the cost does not grow with the number of sockets.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::LazyLock;

use nix::libc;
use nix::unistd::Uid;
use socket2::{Domain, Protocol, SockRef, Socket, Type};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attributes of a reply that hold the traffic class of an IPv4 and of an IPv6 socket.
const CLASS_ATTRIBUTES: [u16; 2] = [5, 6];
/// The two bits of a traffic class that the kernel uses to signal congestion.
const ECN_BITS: u8 = 0b11;
const LOOPBACK_INTERFACE: u32 = 1;
/// The states of a socket whose connection the other end has yet to close: ESTABLISHED, FIN_WAIT1 and FIN_WAIT2.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];

/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const MESSAGE_BYTES: usize = 72;
/// The offsets of fields in `inet_diag_msg`.
const STATE_AT: usize = 1;
const UID_AT: usize = 64;
const INODE_AT: usize = 68;

/// The facts about a socket that tell who uses it.
pub(super) struct Found {
    /// The user whom the kernel names. It is `None` unless the socket is connected, and the kernel still has all of it.
    user: Option<Uid>,
    /// Whether no process has the socket any more.
    is_closed: bool,
    /// The socket's traffic classes for IPv4 and IPv6.
    pub(super) traffic_classes: [u8; 2],
}

impl Found {
    /// Returns the user who has made the socket, if the kernel tells. It keeps a closed socket until its end has been
    /// acknowledged, which takes some tens of milliseconds. Older kernels name root for every such socket.
    pub(super) fn owner(&self) -> Option<Uid> {
        self.user.filter(|user| !self.is_closed || !user.is_root() || names_owners_of_closed_sockets())
    }
}

/// Finds the socket at the address `local` that is connected to `remote`. If there is none, the kernel answers with a
/// listener at `local`, or else with an error. The call does not block, since the kernel answers while it is asked.
pub(super) fn look_up(local: SocketAddr, remote: SocketAddr) -> io::Result<Found> {
    let (domain, protocol) = (Domain::from(libc::AF_NETLINK), Protocol::from(libc::NETLINK_SOCK_DIAG));
    let mut kernel = Socket::new(domain, Type::DGRAM.nonblocking(), Some(protocol))?;
    kernel.send(&request(local, remote))?;
    let mut reply = [0; 512];
    let len = kernel.read(&mut reply)?;
    parse(&reply[..len]).unwrap_or(Err(ErrorKind::InvalidData.into()))
}

/// Whether this system answers [`look_up`] at all. A sandbox may forbid it, and a kernel may be built without it, which
/// gives the same error as a socket that does not exist. So this asks for one that does.
pub(super) fn is_available() -> bool {
    static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        use libc::{EACCES, EAFNOSUPPORT, EINVAL, ENOENT, EOPNOTSUPP, EPERM, EPROTONOSUPPORT};
        let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)) else { return true };
        let Ok(address) = listener.local_addr() else { return true };
        let Err(error) = look_up(address, address) else { return true };
        // A lack of memory or of descriptors passes, and clients can cause it.
        let lasting = [EACCES, EAFNOSUPPORT, EINVAL, ENOENT, EOPNOTSUPP, EPERM, EPROTONOSUPPORT];
        if !error.raw_os_error().is_some_and(|code| lasting.contains(&code)) {
            return true;
        }
        tracing::warn!(%error, "this system does not tell who connects, so protected mode admits all of its users");
        false
    });
    *IS_AVAILABLE
}

/// Finds out, by closing a socket that is not root's, whether the kernel remembers the owner.
pub(super) fn names_owners_of_closed_sockets() -> bool {
    static NAMES_THEM: LazyLock<bool> = LazyLock::new(|| {
        let probe = || -> io::Result<Found> {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let server = listener.local_addr()?;
            let client = TcpStream::connect(server)?;
            let address = client.local_addr()?;
            if Uid::effective().is_root() {
                std::os::unix::fs::fchown(&client, Some(1), None)?;
            }
            close_with_unsent_bytes(client)?;
            look_up(address, server)
        };
        probe().is_ok_and(|found| found.is_closed && found.user.is_some_and(|user| !user.is_root()))
    });
    *NAMES_THEM
}

/// Closes a socket so that the kernel keeps it for as long as the other end does not read.
pub(super) fn close_with_unsent_bytes(mut stream: TcpStream) -> io::Result<()> {
    SockRef::from(&stream).set_send_buffer_size(4096)?;
    stream.set_nonblocking(true)?;
    while stream.write(&[0; 16 * 1024]).is_ok() {}
    Ok(())
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.ip().to_canonical().is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let wanted_attributes = CLASS_ATTRIBUTES.iter().map(|attribute| 1_u8 << (attribute - 1)).sum();
    [
        // `nlmsghdr`: the length, the type, the flags, and neither a sequence number nor a sender.
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, for a socket in any state.
        &[family as u8, libc::IPPROTO_TCP as u8, wanted_attributes, 0],
        &[0xff; 4],
        // `inet_diag_sockid`, without a cookie. The interface matters only to a socket that is bound to one.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(remote.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &[0xff; 8],
    ]
    .concat()
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Reads the kernel's reply. Returns `None` if it is cut short.
fn parse(reply: &[u8]) -> Option<io::Result<Found>> {
    let (header, body) = reply.split_at_checked(HEADER_BYTES)?;
    if u16::from_ne_bytes(field(header, 4)?) != SOCK_DIAG_BY_FAMILY {
        let code = i32::from_ne_bytes(field(body, 0)?);
        return Some(Err(io::Error::from_raw_os_error(code.saturating_neg())));
    }
    let (message, mut attributes) = body.split_at_checked(MESSAGE_BYTES)?;
    let user = Uid::from_raw(u32::from_ne_bytes(field(message, UID_AT)?));
    let is_closed = field(message, INODE_AT)? == [0; 4];
    // The remnant of a closed socket has no traffic class, and is reported as root's.
    let (mut traffic_classes, mut is_whole) = ([0; 2], false);
    // Each attribute has its length and its type, then its value, and is padded to four bytes.
    while !attributes.is_empty() {
        let len = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let kind = u16::from_ne_bytes(field(attributes, 2)?);
        if let Some(family) = CLASS_ATTRIBUTES.iter().position(|attribute| *attribute == kind) {
            traffic_classes[family] = attributes.get(4)? & !ECN_BITS;
            is_whole = true;
        }
        attributes = attributes.get(len.max(4).next_multiple_of(4)..)?;
    }
    let user = (is_whole && CONNECTED_STATES.contains(&message[STATE_AT])).then_some(user);
    Some(Ok(Found { user, is_closed, traffic_classes }))
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
