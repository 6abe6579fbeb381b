//! The value that takes a key's place when logged edits do not fit it: `docs/protocol/damage.md#damaged-keys`.
//!
//! It is stored as a list, so workers of every release with a log accept it and the SQL views show its
//! parts. Its first byte belongs to no collection, so no release decodes it.

use bytes::Bytes;

use super::{Open, Value};
use crate::encoding::put_part;
use crate::{Content, DataType};

const QUARANTINED: u8 = 0xff;

impl Content {
    /// Builds quarantined content, which preserves a stored value together with the edits that could not be applied to
    /// it.
    pub fn quarantined(data_type: DataType, stored: &[u8], edits: &[u8]) -> Self {
        let mut data = vec![QUARANTINED];
        for part in [b"type", data_type.name().as_bytes(), b"value", stored, b"edits", edits] {
            put_part(&mut data, part);
        }
        Self::Value { data_type: DataType::List, data: data.into(), expires_at: None, is_blessed: false }
    }

    /// Builds the placeholder content for a value of which no intact copy is available.
    pub fn unreadable() -> Self {
        Self::quarantined(DataType::String, b"", b"")
    }

    /// Whether this content is a quarantined value. It is also `false` for a large value whose bytes are outside the
    /// row.
    pub fn is_quarantined(&self) -> bool {
        matches!(self, Self::Value { data_type: DataType::List, data, .. } if data.first() == Some(&QUARANTINED))
    }

    /// Applies logged edits to this content. If they do not fit, the result is a quarantined value that keeps both.
    /// Its expiry is left to the caller, and replaying the edits onto it changes nothing. Returns `None` for a
    /// tombstone, and for a large value whose bytes are outside the row.
    ///
    /// A root must have been opened if that is possible. Edits of pages are applied, and may fail, only
    /// when the result is used: see [`Open::quarantined`].
    pub fn replayed(&self, edits: &[u8]) -> Option<Self> {
        let edited = match self {
            Self::Tombstone | Self::Large { .. } => return None,
            Self::Value { .. } if self.is_quarantined() => return Some(self.clone()),
            Self::Value { data_type, data, .. } => Open::decode(*data_type, data)
                .and_then(|open| open.edited(edits))
                .map_err(|_| (*data_type, data.clone())),
            Self::Open { open, .. } => open.edited(edits).map_err(|_| (open.data_type(), open.stored_form())),
        };
        Some(match edited {
            Ok(open) => Self::Open { open: open.into(), expires_at: None, is_blessed: self.is_blessed() },
            Err((data_type, stored)) => Self::quarantined(data_type, &stored, edits),
        })
    }

    /// Whether this content may refer to pages that cannot be determined from its row, as a quarantined or undecodable
    /// root may.
    pub fn hides_pages(&self) -> bool {
        let is_undecodable = |data_type, data: &Bytes| Value::decode(data_type, data).is_err();
        match self {
            Self::Tombstone | Self::Open { .. } => false,
            Self::Value { data_type, data, .. } => self.root().is_none() && is_undecodable(*data_type, data),
            // It may be a quarantined root with long edits.
            Self::Large { data_type, .. } => *data_type == DataType::List,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::put_record;

    #[test]
    fn edits_that_do_not_fit_are_kept_with_the_value_however_often_they_are_replayed() {
        let mut edits = Vec::new();
        put_record(&mut edits, b"e", Some(b""));
        let stored = |data_type, data| Content::Value {
            data_type,
            data: Bytes::from_static(data),
            expires_at: None,
            is_blessed: false,
        };
        for base in
            [Content::string("text", None), stored(DataType::Hash, b"\x01"), stored(DataType::Set, b"\x03?")]
        {
            let kept = base.replayed(&edits).unwrap();
            assert_eq!(kept, Content::quarantined(base.data_type().unwrap(), base.inline_data(), &edits));
            assert!(kept.hides_pages(), "it does not decode");
            assert_eq!(kept.replayed(&edits), Some(kept));
        }
        assert!(stored(DataType::Set, b"\x01").replayed(&edits).unwrap().open().is_some());
        let kept = Content::quarantined(DataType::Set, b"v", b"e");
        assert_eq!(kept.inline_data(), b"\xff\x04type\x03set\x05value\x01v\x05edits\x01e");
    }
}
