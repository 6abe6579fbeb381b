//! Code that only the stored formats of earlier releases need.
//!
//! Format 1 has large values inside their rows. Format 2 has large collections as append-only logs, whose
//! bodies share a file. They are read and copied, but nothing is appended to them:
//!
//! ```text
//! file at a worker   ┆ root: elements ┆ edits of one put ┆ edits of the next ┆
//! bodies             └─────── a ──────┘
//!                    └──────────────── b ────────────────┘
//!                    └────────────────────────── c ──────────────────────────┘   what the row names
//! ```

use crate::body::{APART, INLINE_BYTES_MAX};
use crate::encoding::{Damaged, Record, parse_records};
use crate::{Ballot, Body, BodyId, Content, Incarnation, Row};

/// Flag in [`BodyId::seq`], for format 2: the bytes are a log, that is elements followed by edits.
const LOG: u64 = 1 << 61;
/// Flag in [`BodyId::seq`], for format 2: the file was copied later to a worker that lacked the body.
const COPY: u64 = 1 << 60;

/// The first byte of a collection that format 2 has stored as a log. Puts and removals of elements follow it.
pub(crate) const LOG_FORM: u8 = 2;

/// Decodes a collection that format 2 has stored as a log. Bytes of any other form are damaged.
pub(crate) fn records_of_log(bytes: &[u8]) -> Result<Vec<Record<'_>>, Damaged> {
    parse_records(bytes.strip_prefix(&[LOG_FORM]).ok_or(Damaged)?)
}

impl BodyId {
    /// Creates the id of a body that holds a collection as an append-only log, as format 2 has it. The frontend
    /// `incarnation` must give `seq` to no other body.
    pub fn of_log(incarnation: Incarnation, seq: u64) -> Self {
        Self { incarnation, seq: seq | APART | LOG }
    }

    /// Whether this body is a log of format 2.
    pub fn is_log(self) -> bool {
        self.seq & LOG != 0
    }

    /// The file id under which this log of format 2 is copied to a worker that lacks it. The original file there may
    /// have other bytes appended.
    pub fn copy(self) -> Self {
        Self { seq: self.seq | COPY, ..self }
    }

    /// The id of a large value that is stored inside its row, as in format 1. No other row can refer to it.
    pub fn in_row(ballot: Ballot) -> Self {
        Self { incarnation: ballot.term.incarnation, seq: ballot.seq }
    }

    /// Whether this body is stored inside its row, as in format 1.
    pub fn is_in_row(self) -> bool {
        self.seq & APART == 0
    }

    /// Whether this body has a layout of the stored formats 1 or 2: inside its row, or as a log. The next put of its
    /// key gives the value a new body.
    pub fn is_obsolete(self) -> bool {
        self.is_in_row() || self.is_log()
    }
}

impl Body {
    /// Whether this body was made by appending to an earlier body, whose file it shares. Only format 2 has such bodies.
    pub fn is_grown(self) -> bool {
        self.root != self.id && self.root != self.id.copy()
    }
}

impl Row {
    /// The row as it is sent: an oversized inline value of format 1 is replaced by a [body](crate::body) reference.
    pub fn outlined(&self) -> Self {
        let content = match &self.content {
            Content::Value { data_type, data, expires_at, is_blessed } if data.len() > INLINE_BYTES_MAX => {
                let body = Body::new(BodyId::in_row(self.ballot), data.len() as u64);
                Content::Large {
                    data_type: *data_type,
                    body,
                    expires_at: *expires_at,
                    is_blessed: *is_blessed,
                }
            }
            _ => return self.clone(),
        };
        Self {
            key: self.key.clone(),
            ballot: self.ballot,
            clock: self.clock.clone(),
            content,
            checksum: None,
        }
    }
}
