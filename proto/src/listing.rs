//! Converts the filter and the keys of a key listing to and from the wire. The keys travel as columns, with one buffer
//! or array for each attribute, so that a page needs few allocations.

use bytes::{BufMut, Bytes, BytesMut};
use tercet_common::{DataType, Database, Key, KeyFilter, KeyHash, ListedKey, UnixMillis};

use crate::convert::{WireError, database_from_wire, partition_from_wire};
use crate::v1;

/// The size of a key's position in a listing, in bytes: a partition number and a key hash.
const PLACE_BYTES: usize = 2 + size_of::<KeyHash>();

/// The expiry on the wire of a key that never expires. It is unambiguous, because a key that expired in 1970 is not
/// listed.
const NEVER: i64 = 0;

/// The data type in a scan request that stands for keys of any type.
const ANY: u32 = 0;

/// Adds a filter to a scan request.
pub fn with_filter(request: v1::ScanRequest, filter: &KeyFilter) -> v1::ScanRequest {
    v1::ScanRequest {
        first_database: filter.database.get().into(),
        last_database: filter.database.get().into(),
        prefix: filter.prefix.clone(),
        data_type: filter.data_type.map_or(ANY, |data_type| data_type.code().into()),
        ..request
    }
}

pub fn filter_of(request: &v1::ScanRequest) -> Result<KeyFilter, WireError> {
    let data_type = match request.data_type {
        ANY => None,
        code => Some(data_type_from_wire(code)?),
    };
    let database = database_from_wire(request.first_database)?;
    Ok(KeyFilter { database, prefix: request.prefix.clone(), data_type })
}

fn data_type_from_wire(code: u32) -> Result<DataType, WireError> {
    u8::try_from(code).ok().and_then(DataType::from_code).ok_or(WireError::DataType(code))
}

pub fn keys_to_wire<'a>(keys: impl ExactSizeIterator<Item = &'a ListedKey> + Clone) -> v1::ScanKeys {
    let len = keys.len();
    let mut places = BytesMut::with_capacity(len * PLACE_BYTES);
    let mut data_types = BytesMut::with_capacity(len);
    let mut bytes = BytesMut::with_capacity(keys.clone().map(|key| key.key.as_bytes().len()).sum());
    let mut key_lengths = Vec::with_capacity(len);
    for ListedKey { place: (partition, hash), key, data_type, is_blessed, .. } in keys.clone() {
        places.put_u16(partition.get());
        places.put_slice(&hash.0);
        data_types.put_u8(data_type.kind(*is_blessed));
        bytes.put_slice(key.as_bytes());
        key_lengths.push(key.as_bytes().len() as u32);
    }
    let expires_at_ms = match keys.clone().any(|key| key.expires_at.is_some()) {
        true => keys.map(|key| key.expires_at.map_or(NEVER, |at| at.0)).collect(),
        false => Vec::new(),
    };
    v1::ScanKeys {
        places: places.freeze(),
        keys: bytes.freeze(),
        key_lengths,
        data_types: data_types.freeze(),
        expires_at_ms,
    }
}

/// Decodes and validates the keys of a listing of `database`. The keys share the buffer that they arrived in.
pub fn keys_from_wire(wire: v1::ScanKeys, database: Database) -> Result<Vec<ListedKey>, WireError> {
    let v1::ScanKeys { places, keys: mut bytes, key_lengths, data_types, expires_at_ms } = wire;
    let (places, rest) = places.as_chunks::<PLACE_BYTES>();
    let len = places.len();
    let columns = rest.is_empty()
        && key_lengths.len() == len
        && data_types.len() == len
        && (expires_at_ms.is_empty() || expires_at_ms.len() == len);
    if !columns {
        return Err(WireError::Malformed("columns of keys"));
    }
    let mut keys = Vec::with_capacity(len);
    for (at, [high, low, hash @ ..]) in places.iter().enumerate() {
        let key = take(&mut bytes, key_lengths[at]).ok_or(WireError::Malformed("lengths of keys"))?;
        let (data_type, is_blessed) =
            DataType::from_kind(data_types[at]).ok_or(WireError::DataType(data_types[at].into()))?;
        keys.push(ListedKey {
            place: (partition_from_wire(u16::from_be_bytes([*high, *low]).into())?, KeyHash(*hash)),
            key: Key::new(database, key)?,
            data_type,
            is_blessed,
            expires_at: expires_at_ms.get(at).filter(|at| **at != NEVER).map(|at| UnixMillis(*at)),
        });
    }
    match bytes.is_empty() {
        true => Ok(keys),
        false => Err(WireError::Malformed("lengths of keys")),
    }
}

fn take(bytes: &mut Bytes, len: u32) -> Option<Bytes> {
    let len = usize::try_from(len).ok().filter(|len| *len <= bytes.len())?;
    Some(bytes.split_to(len))
}

#[cfg(test)]
mod tests {
    use tercet_common::PartitionId;

    use super::*;

    fn keys(expiries: [Option<i64>; 3], database: Database) -> Vec<ListedKey> {
        let key = |(n, at): (usize, &Option<i64>)| {
            let key = Key::new(database, "k".repeat(n)).unwrap();
            let data_type = [DataType::String, DataType::Hash, DataType::Stream][n];
            let place = (PartitionId::new(n as u16 * 500).unwrap(), key.hash());
            ListedKey { place, key, data_type, expires_at: at.map(UnixMillis), is_blessed: n == 1 }
        };
        expiries.iter().enumerate().map(key).collect()
    }

    #[test]
    fn listed_keys_round_trip() {
        for (expiries, database) in [([None; 3], Database::ZERO), ([None, Some(5), Some(-1)], Database::MAX)]
        {
            let keys = keys(expiries, database);
            assert_eq!(keys_from_wire(keys_to_wire(keys.iter()), database).unwrap(), keys);
        }
        assert_eq!(keys_from_wire(v1::ScanKeys::default(), Database::ZERO).unwrap(), []);
    }

    #[test]
    fn filters_round_trip() {
        for data_type in [None, Some(DataType::Stream)] {
            let filter = KeyFilter { database: Database::MAX, prefix: "user:".into(), data_type };
            let request = with_filter(v1::ScanRequest::default(), &filter);
            assert_eq!(filter_of(&request).unwrap(), filter);
            assert!(filter_of(&v1::ScanRequest { data_type: 257, ..request.clone() }).is_err());
            assert!(filter_of(&v1::ScanRequest { first_database: 65_536, ..request }).is_err());
        }
    }

    #[test]
    fn columns_that_do_not_fit_are_refused() {
        let wire = keys_to_wire(keys([Some(1); 3], Database::ZERO).iter());
        let breaks: [fn(&mut v1::ScanKeys); 8] = [
            |wire| wire.places.truncate(17),
            |wire| wire.places.truncate(36),
            |wire| wire.places = vec![0xff; 54].into(),
            |wire| wire.keys.truncate(2),
            |wire| wire.key_lengths[1] = u32::MAX,
            |wire| wire.key_lengths[2] = 1,
            |wire| wire.data_types = vec![1, 2, 200].into(),
            |wire| wire.expires_at_ms.truncate(1),
        ];
        for (nth, damage) in breaks.into_iter().enumerate() {
            let mut wire = wire.clone();
            damage(&mut wire);
            assert!(keys_from_wire(wire, Database::ZERO).is_err(), "{nth}");
        }
    }
}
