//! A TCP proxy that lengthens the round trip without limiting throughput.
//!
//! It uses threads, because tokio's timers are only precise to a millisecond.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Starts a proxy to `target` that adds `delay`, and returns its address. It runs until this program ends. With no
/// delay, `target` itself is returned.
pub(super) fn proxy(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    if delay.is_zero() {
        return Ok(target);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    // A client whose connection fails sees it closed, and tries again.
    spawn(move || listener.incoming().flatten().for_each(|client| drop(relay(client, target, delay))));
    Ok(address)
}

fn relay(mut client: TcpStream, target: SocketAddr, delay: Duration) -> io::Result<()> {
    let mut server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut to_client, mut to_server) = (client.try_clone()?, server.try_clone()?);
    let (sender, chunks) = mpsc::channel();
    spawn(move || {
        let mut chunk = vec![0; 64 << 10];
        while let Ok(length @ 1..) = client.read(&mut chunk) {
            let _ = sender.send((Instant::now() + delay, chunk[..length].to_vec()));
        }
    });
    spawn(move || {
        for (due, chunk) in chunks {
            sleep(due - Instant::now());
            to_server.write_all(&chunk)?;
        }
        to_server.shutdown(Shutdown::Both)
    });
    spawn(move || io::copy(&mut server, &mut to_client).and(to_client.shutdown(Shutdown::Both)));
    Ok(())
}
