//! One connection of the closed loop.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use tercet_harness::client::socket;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::wire::{Reply, Scan, scan};
use super::work::{append_wait, is_get};
use super::{OVER, Shared};

pub(super) const READ_BYTES: usize = 16 << 10;

/// Runs until there is nothing more to send and every reply has arrived. If the work waits for a replica, one WAITAOF
/// follows the commands that are sent together, unless they only read. None of them counts before its reply.
pub(super) async fn run(shared: Arc<Shared>) -> anyhow::Result<()> {
    let mut stream = socket(shared.at).await?;
    let mut rng = rand::make_rng();
    let (mut out, mut key) = (Vec::new(), Vec::new());
    let mut input = BytesMut::with_capacity(READ_BYTES);
    let mut sent = VecDeque::with_capacity(shared.pipeline);
    let (mut more, mut lacks) = (true, 0);
    loop {
        let now = Instant::now();
        more = more && shared.section.load(Ordering::Relaxed) != OVER;
        let mut waits = false;
        while more && sent.len() < shared.pipeline {
            let start = out.len();
            more = shared.source.next(&mut out, &mut key, &mut rng);
            if more {
                sent.push_back(now);
                waits |= shared.source.work.waits_for_replica && !is_get(&out[start..]);
            }
        }
        if sent.is_empty() {
            return Ok(());
        }
        if waits {
            append_wait(&mut out);
        }
        if !out.is_empty() {
            stream.write_all(&out).await.context("sending")?;
            out.clear();
        }
        receive(&mut stream, &mut input, lacks).await?;
        while waits && !take_confirmation(&mut input, sent.len())? {
            receive(&mut stream, &mut input, 0).await?;
        }
        lacks = answers(&shared, &mut input, &mut sent)?;
    }
}

/// Reads some more bytes, after making room for at least `lacks` of them.
async fn receive(stream: &mut TcpStream, input: &mut BytesMut, lacks: usize) -> anyhow::Result<()> {
    input.reserve(lacks.max(READ_BYTES));
    if stream.read_buf(input).await.context("receiving")? == 0 {
        bail!("the server closed the connection");
    }
    Ok(())
}

/// Removes the reply to WAITAOF, which is the last one in `input` and follows `earlier` others. Returns false if it has
/// not arrived, and fails if it is an error.
fn take_confirmation(input: &mut BytesMut, earlier: usize) -> anyhow::Result<bool> {
    let mut start = 0;
    for _ in 0..earlier {
        let Scan::Whole(_, length) = scan(&input[start..])? else { return Ok(false) };
        start += length;
    }
    match scan(&input[start..])? {
        Scan::Incomplete(_) => return Ok(false),
        Scan::Whole(Reply::Error(text), _) => bail!("WAITAOF got {}", String::from_utf8_lossy(text)),
        Scan::Whole(..) => {}
    }
    input.truncate(start);
    Ok(true)
}

/// Consumes the complete replies in `input`. Returns how much room to make for the next one.
fn answers(shared: &Shared, input: &mut BytesMut, sent: &mut VecDeque<Instant>) -> anyhow::Result<usize> {
    let now = Instant::now();
    let section = shared.section.load(Ordering::Relaxed);
    let mut sections = shared.sections();
    let mut done = 0;
    let mut lacks = 0;
    while !input.is_empty() {
        let (reply, length) = match scan(input)? {
            Scan::Whole(reply, length) => (reply, length),
            Scan::Incomplete(length) => {
                lacks = length - input.len();
                break;
            }
        };
        let Some(at) = sent.pop_front() else { bail!("an answer to nothing") };
        match reply {
            Reply::Done | Reply::Value(_) => {
                done += 1;
                if section != OVER {
                    sections.of(section).took(now - at);
                }
            }
            // Commands still in flight at the end are not counted, unless they fail.
            Reply::Absent => sections.last(section).failed(|| super::ABSENT.to_owned()),
            Reply::Error(text) => {
                sections.last(section).failed(|| String::from_utf8_lossy(text).into_owned());
            }
        }
        input.advance(length);
    }
    if done > 0 {
        shared.done.fetch_add(done, Ordering::Relaxed);
    }
    Ok(lacks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_confirmed_only_by_a_whole_reply_to_waitaof() {
        const EARLIER: &str = "+OK\r\n$1\r\nv\r\n";
        let replies = format!("{EARLIER}*2\r\n:1\r\n:1\r\n");
        for length in 0..replies.len() {
            assert!(!take_confirmation(&mut BytesMut::from(&replies[..length]), 2).unwrap(), "{length}");
        }
        let mut input = BytesMut::from(replies.as_str());
        assert!(take_confirmation(&mut input, 2).unwrap());
        assert_eq!(&input[..], EARLIER.as_bytes());
        let refusal = take_confirmation(&mut BytesMut::from("+OK\r\n-ERR no\r\n"), 1).unwrap_err();
        assert_eq!(refusal.to_string(), "WAITAOF got ERR no");
    }
}
