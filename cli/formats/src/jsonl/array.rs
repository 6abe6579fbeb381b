//! Reads records from a JSON array, as `jq -s` writes it. Only one record is in memory at a time.

use std::io::{BufRead, Read};

use anyhow::{Context, bail, ensure};

use super::{Braces, take_records};
use crate::{Entry, Input, shown};

/// Gives each entry of one or more arrays to `take`. No record may be longer than `record_bytes_max`.
pub(crate) fn read(
    input: &mut Input<impl Read>,
    record_bytes_max: usize,
    mut take: impl FnMut(Entry) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut number = 0_u64;
    while next_token(input)?.is_some() {
        expect(input, b"[")?;
        input.consume(1);
        let mut next = expect(input, b"{]")?;
        while next != b']' {
            number += 1;
            let position = input.position();
            let place = || format!("record {number}, at byte {position}");
            take_records(&object(input, record_bytes_max).with_context(place)?, place, &mut take)?;
            next = expect(input, b",]")?;
            if next == b',' {
                input.consume(1);
                next = expect(input, b"{")?;
            }
        }
        input.consume(1);
    }
    // `jq -s` makes an empty array of an empty pipe, which must not pass for an empty database.
    ensure!(number > 0, "it is an empty array");
    Ok(())
}

/// Skips white space, and returns the next byte without consuming it.
fn next_token(input: &mut Input<impl Read>) -> anyhow::Result<Option<u8>> {
    loop {
        match input.fill_buf()?.first().copied() {
            Some(byte) if byte.is_ascii_whitespace() => input.consume(1),
            next => return Ok(next),
        }
    }
}

/// Does [`next_token`], and fails unless that is one of the `allowed` bytes.
fn expect(input: &mut Input<impl Read>, allowed: &[u8]) -> anyhow::Result<u8> {
    match next_token(input)? {
        Some(byte) if allowed.contains(&byte) => Ok(byte),
        Some(byte) => {
            bail!("at byte {}: {} is out of place in an array of records", input.position(), shown(&[byte]))
        }
        None => bail!("it is cut off at byte {}, in its array", input.position()),
    }
}

/// Reads the text of the object that begins here, up to its closing brace or the end of the input.
fn object(input: &mut Input<impl Read>, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    let (mut text, mut braces) = (Vec::new(), Braces::default());
    loop {
        let buffered = input.fill_buf()?;
        let end = buffered.iter().position(|byte| braces.feed(*byte) == 0);
        let len = end.map_or(buffered.len(), |end| end + 1);
        ensure!(text.len() + len <= bytes_max, "it is longer than {bytes_max} bytes");
        text.extend(&buffered[..len]);
        input.consume(len);
        if end.is_some() || len == 0 {
            return Ok(text);
        }
    }
}
