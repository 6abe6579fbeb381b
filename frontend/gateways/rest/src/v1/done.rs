//! The result of an operation on a whole value, and its encoding in a receipt.

use tercet_commands::{Entry, Reply};
use tercet_common::value::Value;
use tercet_common::{DataType, UnixMillis};

use super::item::Item;

/// The result of a successful get, put or delete of a whole value.
pub(super) enum Done {
    Found(Item),
    /// The operation created the key. The string is the entity tag of the new value.
    Created(String),
    Replaced(String),
    Deleted,
    Absent,
}

impl Done {
    pub(super) fn to_reply(&self) -> Reply {
        match self {
            Self::Found(Item { entry: Entry { value, expires_at, .. }, media_type, .. }) => Reply::array([
                Reply::Integer(value.data_type().code().into()),
                Reply::Bulk(value.encode()),
                expires_at.map_or(Reply::Null, |at| Reply::Integer(at.0)),
                media_type.clone().map_or(Reply::Null, |name| Reply::Simple(name.into())),
            ]),
            Self::Created(tag) | Self::Replaced(tag) => Reply::array([
                Reply::Boolean(matches!(self, Self::Replaced(_))),
                Reply::Simple(tag.clone().into()),
            ]),
            Self::Deleted | Self::Absent => Reply::array([Reply::Boolean(matches!(self, Self::Deleted))]),
        }
    }

    pub(super) fn from_reply(reply: &Reply) -> Option<Self> {
        let Reply::Array(fields) = reply else { return None };
        Some(match &fields[..] {
            [Reply::Integer(code), Reply::Bulk(bytes), expiry, media_type] => {
                let value = Value::decode(DataType::from_code(u8::try_from(*code).ok()?)?, bytes).ok()?;
                let expires_at = if let Reply::Integer(at) = expiry { Some(UnixMillis(*at)) } else { None };
                let media_type =
                    if let Reply::Simple(name) = media_type { Some(name.to_string()) } else { None };
                Self::Found(Item {
                    entry: Entry { value, expires_at, is_blessed: false },
                    media_type,
                    version: None,
                })
            }
            [Reply::Boolean(false), Reply::Simple(tag)] => Self::Created(tag.to_string()),
            [Reply::Boolean(true), Reply::Simple(tag)] => Self::Replaced(tag.to_string()),
            [Reply::Boolean(false)] => Self::Absent,
            [Reply::Boolean(true)] => Self::Deleted,
            _ => return None,
        })
    }
}
