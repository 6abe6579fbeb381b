//! Writing commands.

use bytes::Bytes;
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::BorrowedFrame;

/// A command with many items ends once it has this many words or bytes.
const PIECE_WORDS: usize = 1024;
pub(crate) const PIECE_BYTES: usize = 4 * 1024 * 1024;

/// Appends a command in RESP.
pub fn push_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    let words: Vec<_> = words.iter().map(|word| BorrowedFrame::BulkString(word)).collect();
    let (frame, start) = (BorrowedFrame::Array(&words), out.len());
    out.resize(start + frame.encode_len(false), 0);
    let len = encode_borrowed(&mut out[start..], &frame, false).expect("there is room for the frame");
    out.truncate(start + len);
}

pub(crate) fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

/// Takes the commands for one key.
pub(crate) struct Target<'a> {
    out: &'a mut Vec<u8>,
    key: &'a [u8],
}

impl<'a> Target<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, key: &'a [u8]) -> Self {
        Self { out, key }
    }

    /// The key goes between the name, which may include a subcommand, and the arguments.
    pub(crate) fn command(&mut self, name: &str, args: &[&[u8]]) {
        let words = name.split(' ').map(str::as_bytes).chain([self.key]).chain(args.iter().copied());
        push_command(self.out, &Vec::from_iter(words));
    }

    pub(crate) fn unlink(&mut self) -> &mut Self {
        self.command("UNLINK", &[]);
        self
    }

    /// As many commands as the items need, so none without items.
    pub(crate) fn each(&mut self, name: &str, items: impl IntoIterator<Item = Bytes>) {
        self.each_tuple(name, items.into_iter().map(|item| [item]));
    }

    /// The same for items of several words.
    pub(crate) fn each_tuple<const N: usize>(&mut self, name: &str, items: impl Iterator<Item = [Bytes; N]>) {
        let (mut items, mut piece, mut bytes) = (items.peekable(), Vec::new(), 0);
        while let Some(item) = items.next() {
            bytes += item.iter().map(Bytes::len).sum::<usize>();
            piece.extend(item);
            if piece.len() >= PIECE_WORDS || bytes >= PIECE_BYTES || items.peek().is_none() {
                self.command(name, &Vec::from_iter(piece.iter().map(|word| &word[..])));
                piece.clear();
                bytes = 0;
            }
        }
    }
}
