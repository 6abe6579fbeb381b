//! Keeps the latest bytes of the replication stream in one dialect, so that a follower that
//! reconnects can continue from its offset. The oldest bytes are dropped when the backlog is full.
//! The module is pure.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use tercet_common::UnixMillis;

/// A position in a replication stream: a replication id and a byte offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The replication id. Each backlog has a random one, so no offset of another is ever taken for its own.
    pub history: String,
    pub offset: u64,
}

/// A point in time up to which the replication stream contains every acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) time: UnixMillis,
    /// Whether the cluster is demoted, so that no further write follows while it stays so.
    pub(crate) is_demoted: bool,
}

struct Chunk {
    /// The stream offset just past this chunk's last byte.
    end: u64,
    bytes: Bytes,
    /// The time of the last heartbeat before this chunk in the stream.
    previous: UnixMillis,
}

pub(crate) struct Backlog {
    history: String,
    /// The chunks that hold the stream's bytes from `start` to `end`, without a gap.
    chunks: VecDeque<Chunk>,
    start: u64,
    end: u64,
    bytes_max: usize,
    /// The time of the last heartbeat in the stream.
    time: UnixMillis,
    /// The end of the first heartbeat that says that the cluster is demoted, and that no write has followed.
    pub(crate) demoted_since: Option<u64>,
    /// Descriptions of the kinds of data that this backlog's stream or its snapshots have left out, so that its
    /// followers lack them.
    pub(crate) lacks: BTreeSet<String>,
}

impl Backlog {
    /// Makes an empty backlog that begins at `position`.
    pub(crate) fn new(Position { history, offset }: Position, bytes_max: usize, time: UnixMillis) -> Self {
        // A follower that has nothing yet acknowledges 0.
        let start = offset.max(1);
        Self {
            history,
            chunks: VecDeque::new(),
            start,
            end: start,
            bytes_max,
            time,
            demoted_since: None,
            lacks: BTreeSet::new(),
        }
    }

    pub(crate) fn end(&self) -> Position {
        Position { history: self.history.clone(), offset: self.end }
    }

    pub(crate) fn len(&self) -> u64 {
        self.end - self.start
    }

    pub(crate) fn has(&self, Position { history, offset }: &Position) -> bool {
        *history == self.history && (self.start..=self.end).contains(offset)
    }

    pub(crate) fn push(&mut self, bytes: Bytes) {
        // The cluster may have been promoted and demoted again.
        self.demoted_since = None;
        self.append(bytes);
    }

    fn append(&mut self, bytes: Bytes) {
        self.end += bytes.len() as u64;
        self.chunks.push_back(Chunk { end: self.end, bytes, previous: self.time });
        while self.len() as usize + self.chunks.len() * size_of::<Chunk>() > self.bytes_max
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.start = oldest.end;
        }
    }

    pub(crate) fn push_heartbeat(&mut self, bytes: Bytes, Moment { time, is_demoted }: Moment) {
        self.append(bytes);
        (self.time, self.demoted_since) =
            (time, is_demoted.then_some(self.demoted_since.unwrap_or(self.end)));
    }

    fn chunk_after(&self, offset: u64) -> Option<&Chunk> {
        self.chunks.get(self.chunks.partition_point(|chunk| chunk.end <= offset))
    }

    /// Returns the next bytes of the stream from a position on, up to the end of one chunk. They
    /// are empty at the end of the stream. Returns `None` if the backlog does not have that
    /// position.
    pub(crate) fn read(&self, from: &Position) -> Option<Bytes> {
        let rest =
            |chunk: &Chunk| chunk.bytes.slice(chunk.bytes.len() - (chunk.end - from.offset) as usize..);
        self.has(from).then(|| self.chunk_after(from.offset).map_or_default(rest))
    }

    /// The time of the last heartbeat before this offset.
    pub(crate) fn time_at(&self, offset: u64) -> UnixMillis {
        self.chunk_after(offset).map_or(self.time, |chunk| chunk.previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_continues_only_from_bytes_that_this_history_still_has() {
        let start = Position { history: "a".to_owned(), offset: 0 };
        let mut backlog = Backlog::new(start, 2 * (3 + size_of::<Chunk>()), UnixMillis(0));
        for (time, bytes) in [(1, "123"), (2, "456"), (3, "789")] {
            backlog.push_heartbeat(bytes.into(), Moment { time: UnixMillis(time), is_demoted: time > 1 });
        }
        let read = |history: &str, offset| backlog.read(&Position { history: history.to_owned(), offset });
        let expected = [None, Some("456"), Some("6"), Some("789"), Some(""), None];
        assert_eq!(
            [3, 4, 6, 7, 10, 11].map(|offset| read("a", offset)),
            expected.map(|it| it.map(Bytes::from))
        );
        assert_eq!(read("b", 7), None);
        assert_eq!([6, 7, 10].map(|offset| backlog.time_at(offset).0), [1, 2, 3]);
        assert_eq!(backlog.demoted_since, Some(7));
    }
}
