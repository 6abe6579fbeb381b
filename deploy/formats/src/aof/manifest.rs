//! The manifest of an `appendonlydir`: a line for each file, of names and values in turn.
//!
//! ```text
//! file appendonly.aof.3.base.rdb seq 3 type b        the base: all data at the last rewrite
//! file appendonly.aof.2.incr.aof seq 2 type h        history, about to be deleted
//! file "my file.3.incr.aof" seq 3 type i             commands since then
//! ```

use anyhow::{Context, bail, ensure};

use crate::shown;

/// Returns the names of the files that an AOF manifest lists, in the order in which they must be read. A name that
/// would lead out of the directory is an error.
pub fn file_names(manifest: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    let (mut base, mut increments) = (None, Vec::new());
    for (line, number) in manifest.split(|byte| *byte == b'\n').zip(1..) {
        if line.trim_ascii().is_empty() || line.starts_with(b"#") {
            continue;
        }
        let (name, kind) = file(line).with_context(|| format!("line {number} is damaged"))?;
        match &kind[..] {
            b"b" => ensure!(base.replace(name).is_none(), "line {number} names a second base file"),
            b"i" => increments.push(name),
            b"h" => {}
            _ => bail!("line {number} has the unknown type {}", shown(&kind)),
        }
    }
    let names = Vec::from_iter(base.into_iter().chain(increments));
    ensure!(!names.is_empty(), "it names no file");
    Ok(names)
}

/// Parses one line of the manifest into the file's name and its type (`b`, `h` or `i`).
fn file(line: &[u8]) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    let words = words(line).context("a quoted name is not well formed")?;
    let value = |name: &str| {
        let pair = words.as_chunks().0.iter().find(|[key, _]| key == name.as_bytes());
        pair.map(|[_, value]| value.clone()).with_context(|| format!("it has no {name}"))
    };
    let name = value("file")?;
    let is_plain = !name.contains(&b'/') && !matches!(&name[..], b"" | b"." | b"..");
    ensure!(is_plain, "{} is not the name of a file in the directory", shown(&name));
    Ok((name, value("type")?))
}

fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut bytes) = (Vec::new(), line.iter().copied());
    while let Some(first) = bytes.find(|byte| !byte.is_ascii_whitespace()) {
        words.push(if first == b'"' {
            unquote(&mut bytes)?
        } else {
            std::iter::once(first)
                .chain(bytes.by_ref().take_while(|byte| !byte.is_ascii_whitespace()))
                .collect()
        });
    }
    Some(words)
}

/// Reads a quoted word whose opening quote has been consumed, and resolves its escapes. Returns `None` if it is
/// malformed.
fn unquote(bytes: &mut impl Iterator<Item = u8>) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    loop {
        word.push(match bytes.next()? {
            b'"' => return Some(word),
            b'\\' => match bytes.next()? {
                b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'a' => 0x07,
                b'b' => 0x08,
                other => other,
            },
            other => other,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let manifest = b"# note\nfile \"a b\\xc3\\xa9\" seq 2 type i startoffset 7\nfile old seq 1 type h\nseq 2 type b file base\n";
        assert_eq!(file_names(manifest).unwrap(), [&b"base"[..], "a bé".as_bytes()]);
    }

    #[test]
    fn errors_name_the_line() {
        for (manifest, expected) in [
            ("", "it names no file"),
            ("file a type b\nfile b type b", "line 2 names a second base file"),
            ("file a type b\nfile b se", "line 2 is damaged: it has no type"),
            ("file \"a type i", "line 1 is damaged: a quoted name is not well formed"),
            ("file ../a type i", "line 1 is damaged: \"../a\" is not the name of a file in the directory"),
            ("file a type x", "line 1 has the unknown type \"x\""),
        ] {
            assert_eq!(format!("{:#}", file_names(manifest.as_bytes()).unwrap_err()), expected);
        }
    }
}
