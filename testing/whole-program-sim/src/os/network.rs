//! The simulated network: turmoil's TCP stacks, joined by *wires*, each of which carries packets in one direction
//! between two machines.
//!
//! No packet is lost. A wire that is cut keeps its packets until it is mended, which looks to programs like
//! retransmission.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tercet_os::simulation::{Listener, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil_net::shim::tokio::net::{TcpListener, TcpStream};
use turmoil_net::{EnterGuard, HostId, KernelConfig, Net, Packet, TcpFlags, TcpSegment, Transport};
use xxhash_rust::xxh3::Xxh3;

use super::{clock, random};

/// The unit of which all latencies are multiples, so that packets arrive together and take fewer steps.
pub(crate) const LATENCY_UNIT: Duration = Duration::from_micros(250);

/// Whether any socket may have something to send. The flag avoids looking at all sockets, which is slow.
static HAS_OUTPUT: AtomicBool = AtomicBool::new(false);

/// The time that each [`SlowReader`] takes for [`SLOW_READ_BYTES`], by the address of its socket.
static SLOW_READERS: Mutex<BTreeMap<SocketAddr, Duration>> = Mutex::new(BTreeMap::new());
const SLOW_READ_BYTES: usize = 64 * 1024;

/// Makes the peer of a socket wait between its writes, until this is dropped. A client that merely read slowly would
/// hold nobody up, because receivers have room for everything.
pub(crate) struct SlowReader(SocketAddr);

impl SlowReader {
    pub(crate) fn new(socket: &dyn Stream, pause: Duration) -> Option<Self> {
        let address = socket.local_addr().ok()?;
        SLOW_READERS.lock().insert(address, pause);
        Some(Self(address))
    }
}

impl Drop for SlowReader {
    fn drop(&mut self) {
        SLOW_READERS.lock().remove(&self.0);
    }
}

fn note_output() {
    HAS_OUTPUT.store(true, Ordering::Relaxed);
}

/// Whether the running process has something to send to itself.
static HAS_LOOPBACK_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Returns whether a socket has had output for loopback since the last call. Such packets take no wire, but arrive during
/// [`Network::send`], so their process has to be stepped again.
pub(crate) fn has_used_loopback() -> bool {
    HAS_LOOPBACK_OUTPUT.swap(false, Ordering::Relaxed)
}

fn note_output_to(is_loopback: bool) {
    note_output();
    HAS_LOOPBACK_OUTPUT.fetch_or(is_loopback, Ordering::Relaxed);
}

/// Returns the simulated IP address of the machine with this number.
pub(crate) fn ip(machine: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, machine as u8 + 1])
}

pub(crate) fn machine(ip: IpAddr) -> usize {
    let IpAddr::V4(ip) = ip else { unreachable!("machines have IPv4 addresses") };
    usize::from(ip.octets()[3]) - 1
}

/// The path of packets from one machine to another, in one direction. Packets keep their order on it.
#[derive(Default)]
struct Wire {
    /// The number of faults that currently cut this wire.
    cuts: usize,
    /// The time that each packet takes in addition to its random latency.
    distance: Duration,
    packets: VecDeque<Packet>,
    last_arrival: Duration,
}

pub(crate) struct Network {
    stacks: EnterGuard,
    hosts: Vec<HostId>,
    /// The wires between the machines, indexed by sender and then by receiver.
    wires: Vec<Vec<Wire>>,
    /// The wires on which a packet arrives, as pairs of sender and receiver, by time of arrival.
    arrivals: BTreeMap<Duration, Vec<(usize, usize)>>,
    latency_units_max: u32,
    /// The acknowledgements that senders get as soon as they have sent, or `None` if they wait for the real ones. Each has
    /// the addresses of the receiver and the sender.
    early_acks: Option<Vec<((SocketAddr, SocketAddr), u32)>>,
    traffic: Xxh3,
}

impl Network {
    pub(crate) fn new(machines: usize, latency_units_max: u32) -> Self {
        // turmoil does not probe a window that has closed, so receivers have room for everything.
        let config = KernelConfig::default().mtu(65_535).recv_buf_cap(1 << 30).retx_threshold(u32::MAX);
        let mut net = Net::with_config(config);
        let hosts = (0..machines).map(|machine| net.add_host(ip(machine))).collect();
        let wires = (0..machines).map(|_| (0..machines).map(|_| Wire::default()).collect()).collect();
        let (arrivals, traffic) = (BTreeMap::new(), Xxh3::new());
        Self { stacks: net.enter(), hosts, wires, arrivals, latency_units_max, early_acks: None, traffic }
    }

    /// Lengthens the wires between these machines and all others. Data is then acknowledged at once, because turmoil's
    /// window would allow only 64 KiB for each round trip.
    pub(crate) fn set_apart(&mut self, machines: Range<usize>, distance: Duration) {
        self.early_acks = (!distance.is_zero()).then(Vec::new);
        for (from, wires) in self.wires.iter_mut().enumerate() {
            let crossing = wires
                .iter_mut()
                .enumerate()
                .filter(|(to, _)| machines.contains(to) != machines.contains(&from));
            crossing.for_each(|(_, wire)| wire.distance = distance);
        }
    }

    /// Makes `machine` the owner of all sockets that are used until the next call.
    pub(crate) fn enter(&self, machine: usize) {
        self.stacks.set_current(self.hosts[machine]);
    }

    /// Returns a hash of all bytes that were sent on the network, and of their sending times. Two runs that went the
    /// same way have the same hash.
    pub(crate) fn digest(&self) -> u64 {
        self.traffic.digest()
    }

    pub(crate) fn next_arrival(&self) -> Option<Duration> {
        self.arrivals.keys().next().copied()
    }

    /// Takes the packets that the sockets have to send, and puts each on its wire. Its arrival is scheduled unless the
    /// wire is cut.
    pub(crate) fn send(&mut self) {
        if !HAS_OUTPUT.swap(false, Ordering::Relaxed) {
            return;
        }
        let mut packets = Vec::new();
        self.stacks.egress_all(&mut packets);
        for packet in packets {
            let (from, to) = (machine(packet.src), machine(packet.dst));
            self.traffic.update(&clock::now().as_nanos().to_le_bytes());
            self.traffic.update(&segment(&packet).payload);
            // turmoil never frees the port of a connection that is reset in mid-handshake.
            if let TcpSegment {
                flags: TcpFlags { syn: true, ack: true, .. }, src_port, dst_port, seq, ..
            } = *segment(&packet)
            {
                let ends = (SocketAddr::new(packet.dst, dst_port), SocketAddr::new(packet.src, src_port));
                self.forge(ends, TcpFlags { ack: true, ..TcpFlags::default() }, seq.wrapping_add(1));
            }
            let TcpSegment { src_port, dst_port, seq, payload, .. } = segment(&packet);
            if let Some(acks) = self.early_acks.as_mut().filter(|_| !payload.is_empty()) {
                let ends = (SocketAddr::new(packet.dst, *dst_port), SocketAddr::new(packet.src, *src_port));
                acks.push((ends, seq.wrapping_add(payload.len() as u32)));
                self.arrivals.entry(clock::now()).or_default();
            }
            self.wires[from][to].packets.push_back(packet);
            if self.wires[from][to].cuts == 0 {
                self.schedule(from, to);
            }
        }
    }

    fn schedule(&mut self, from: usize, to: usize) {
        let units = (clock::now().as_nanos() / LATENCY_UNIT.as_nanos()) as u32;
        let arrival = LATENCY_UNIT * (units + random::within(1..=self.latency_units_max));
        let wire = &mut self.wires[from][to];
        wire.last_arrival = wire.last_arrival.max(arrival + wire.distance);
        self.arrivals.entry(wire.last_arrival).or_default().push((from, to));
    }

    /// Delivers the packets that are due, and calls `notify` with the receiving machine of each.
    pub(crate) fn deliver(&mut self, mut notify: impl FnMut(usize)) {
        for (ends, ack) in self.early_acks.as_mut().map_or_default(std::mem::take) {
            self.forge(ends, TcpFlags { ack: true, ..TcpFlags::default() }, ack);
            note_output();
            notify(machine(ends.1.ip()));
        }
        while let Some(due) = self.arrivals.first_entry().filter(|due| *due.key() <= clock::now()) {
            for (from, to) in due.remove() {
                let wire = &mut self.wires[from][to];
                let Some(packet) = wire.packets.pop_front_if(|_| wire.cuts == 0) else { continue };
                self.stacks.deliver(packet);
                note_output();
                notify(to);
            }
        }
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.wires[from][to].cuts += 1;
    }

    pub(crate) fn mend(&mut self, from: usize, to: usize) {
        self.wires[from][to].cuts -= 1;
        for _ in 0..self.wires[from][to].packets.len() {
            self.schedule(from, to);
        }
    }

    /// Sends the last packets of a process that has ended, and then resets its sockets so that turmoil forgets them.
    /// Otherwise turmoil would not let the machine's next process have their ports.
    pub(crate) fn forget_sockets(&mut self, machine: usize) {
        self.send();
        for socket in turmoil_net::netstat(ip(machine)).entries {
            let Some(peer) = socket.peer else { continue };
            self.forge((peer, socket.local), TcpFlags { rst: true, ..TcpFlags::default() }, 0);
        }
        note_output();
        self.send();
    }

    /// Delivers an empty TCP segment with these flags to the simulated socket `to` at once, as if `from` had sent it.
    /// This works around turmoil's keeping the ports of dead connections.
    fn forge(&self, (from, to): (SocketAddr, SocketAddr), flags: TcpFlags, ack: u32) {
        let (src_port, dst_port, payload) = (from.port(), to.port(), Bytes::new());
        let segment = TcpSegment { src_port, dst_port, seq: 0, ack, flags, window: u16::MAX, payload };
        self.stacks.deliver(Packet {
            src: from.ip(),
            dst: to.ip(),
            ttl: 1,
            payload: Transport::Tcp(segment),
        });
    }
}

fn segment(packet: &Packet) -> &TcpSegment {
    let Transport::Tcp(segment) = &packet.payload else { unreachable!("nobody uses UDP") };
    segment
}

pub(super) fn listen(address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
    let listener = TcpListener::bind(address).now_or_never().expect("binding does not wait")?;
    Ok(Arc::new(Socket(listener, false, None)))
}

pub(crate) async fn connect(address: String) -> io::Result<Box<dyn Stream>> {
    let is_loopback = address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    note_output_to(is_loopback);
    Ok(Box::new(Socket(TcpStream::connect(address).await?, is_loopback, None)))
}

/// A wrapper around one of turmoil's sockets, which sets [`HAS_OUTPUT`] whenever the socket may have packets to send.
/// The flag says whether its peer is on loopback. The timer runs while a [`SlowReader`] is busy with the last write.
struct Socket<T>(T, bool, Option<Pin<Box<Sleep>>>);

impl Socket<TcpStream> {
    /// Returns the pause of the [`SlowReader`] at the other end, if there is one.
    fn reader_pause(&self) -> Option<Duration> {
        let readers = Some(SLOW_READERS.lock()).filter(|readers| !readers.is_empty())?;
        readers.get(&self.0.peer_addr().ok()?).copied()
    }
}

impl<T> Drop for Socket<T> {
    fn drop(&mut self) {
        note_output_to(self.1);
    }
}

impl Listener for Socket<TcpListener> {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn Stream>, SocketAddr)>> {
        self.0.poll_accept(cx).map_ok(|(stream, remote)| {
            (Box::new(Socket(stream, remote.ip().is_loopback(), None)) as _, remote)
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Stream for Socket<TcpStream> {
    fn poll_peek(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        self.0.poll_peek(cx, buf)
    }

    fn try_write(&self, buf: &[u8]) -> io::Result<usize> {
        if self.reader_pause().is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        note_output_to(self.1);
        self.0.try_write(buf)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }
}

impl AsyncRead for Socket<TcpStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket<TcpStream> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        note_output_to(self.1);
        let Some(pause) = self.reader_pause() else { return Pin::new(&mut self.0).poll_write(cx, buf) };
        if let Some(timer) = &mut self.2 {
            ready!(timer.poll_unpin(cx));
        }
        let written = ready!(Pin::new(&mut self.0).poll_write(cx, &buf[..buf.len().min(SLOW_READ_BYTES)]))?;
        self.2 = Some(Box::pin(sleep(pause.mul_f64(written as f64 / SLOW_READ_BYTES as f64))));
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        note_output_to(self.1);
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
