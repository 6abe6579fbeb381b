//! A minimal HTTP client for requests to a frontend's REST port, over the simulated network.

use std::net::SocketAddr;

use tercet_config::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::os::network;
use crate::scenario::frontend_name;
use crate::trace::note;

/// Sends an HTTP request to a frontend, and returns the status and body, or `None` if the connection fails.
pub(crate) async fn request(frontend: usize, method: &str, path: &str) -> Option<(u16, String)> {
    upload(frontend, method, path, "", async {}).await
}

/// Like [`request`], with a body that the client sends only after `delay`.
pub(crate) async fn upload(
    frontend: usize,
    method: &str,
    path: &str,
    body: &str,
    delay: impl Future<Output = ()>,
) -> Option<(u16, String)> {
    let address = SocketAddr::new(network::ip(frontend), Config::REST_PORT);
    let mut stream = network::connect(address.to_string()).await.ok()?;
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    if method != "GET" {
        note!("{} < {method} {path}", frontend_name(frontend));
    }
    stream.write_all(head.as_bytes()).await.ok()?;
    delay.await;
    stream.write_all(body.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let (status, body) = (head.split(' ').nth(1)?.parse().ok()?, body.trim().replace('\n', "; "));
    note!("{} > {status} to {method} {path}: {body}", frontend_name(frontend));
    Some((status, body))
}
