//! One client of a closed loop that sends its commands to Tercet's REST gateway, each as a request of its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::Request;
use http::header::HOST;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tercet_harness::client::socket;
use tercet_harness::resp::{Decoder, Reply};

use super::template::Template;
use super::work::Command;
use super::{OVER, Shared};

pub(super) async fn run(shared: Arc<Shared>) -> anyhow::Result<()> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket(shared.at).await?)).await?;
    tokio::spawn(connection);
    let (source, host) = (&shared.source, shared.at.to_string());
    let template = matches!(source.work.command, Command::Template(_)).then(|| Template::of(source.work));
    let (mut rng, mut decoder, mut commands, mut key) =
        (rand::make_rng(), Decoder::default(), Vec::new(), Vec::new());
    let section = || shared.section.load(Ordering::Relaxed);
    while section() != OVER {
        commands.clear();
        let has_more = match &template {
            Some(template) => template.next(source, &mut commands, &mut rng)?,
            None => source.next(&mut commands, &mut key, &mut rng),
        };
        if !has_more {
            break;
        }
        decoder.input.extend_from_slice(&commands);
        let (begun, mut failure) = (Instant::now(), None);
        while let Some(command) = decoder.decode()? {
            sender.ready().await?;
            let (head, body) = sender.send_request(request(command, &host)?).await?.into_parts();
            let body = body.collect().await.context("receiving")?.to_bytes();
            if !head.status.is_success() {
                failure = Some(format!("{} {}", head.status, String::from_utf8_lossy(&body)));
            }
        }
        match failure {
            Some(failure) => shared.sections().last(section()).failed(|| failure),
            None => {
                shared.sections().last(section()).took(begun.elapsed());
                shared.done.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

/// Returns the request for a command: GET and SET use the route for whole values, and the others Upstash's protocol.
fn request(command: Reply, host: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    let Reply::Array(words) = command else { bail!("a command is an array") };
    let words = Vec::from_iter(words.iter().map(Reply::expect_text));
    let (request, body) = match &words[..] {
        [name, key] if name == "GET" => (Request::get(format!("/v1/kv/{key}")), Vec::new()),
        [name, key, value] if name == "SET" => (Request::put(format!("/v1/kv/{key}")), value.clone().into()),
        _ => (Request::post("/"), serde_json::to_vec(&words)?),
    };
    Ok(request.header(HOST, host).body(body.into())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whole_values_have_their_own_route() {
        for (command, expected) in
            [("GET k", "GET /v1/kv/k "), ("SET k v", "PUT /v1/kv/k v"), ("LPOP k", r#"POST / ["LPOP","k"]"#)]
        {
            let words = Reply::Array(command.split(' ').map(Reply::bulk).collect());
            let (head, body) = request(words, "host").unwrap().into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            assert_eq!(format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&body)), expected);
        }
    }
}
