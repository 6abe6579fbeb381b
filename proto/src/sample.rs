//! Converts the requests and the pages of a [sample](tercet_monitoring::sample) from and to the wire.

use bytes::Bytes;
use tercet_common::{DataType, KeyHash, PARTITIONS, UnixMillis};
use tercet_monitoring::sample::{SamplePage, SamplePosition, SampleRequest, SizedKey};

use crate::convert::{WireError, database_from_wire, partition_from_wire};
use crate::v1;
use crate::v1::sample_position::Stage;

impl From<SamplePosition> for v1::SamplePosition {
    fn from(position: SamplePosition) -> Self {
        let stage = match position {
            SamplePosition::Memtable(from) => Stage::Memtable(from.into()),
            SamplePosition::Index => Stage::Index(v1::Nothing {}),
            SamplePosition::Blocks { next, end, stride } => {
                Stage::Blocks(v1::SampleBlocks { next, end, stride })
            }
        };
        Self { stage: Some(stage) }
    }
}

impl TryFrom<v1::SamplePosition> for SamplePosition {
    type Error = WireError;
    fn try_from(wire: v1::SamplePosition) -> Result<Self, WireError> {
        Ok(match wire.stage.ok_or(WireError::Missing("stage"))? {
            Stage::Memtable(from) => Self::Memtable(from.try_into()?),
            Stage::Index(_) => Self::Index,
            Stage::Blocks(v1::SampleBlocks { stride: 0, .. }) => return Err(WireError::Missing("stride")),
            Stage::Blocks(v1::SampleBlocks { next, end, stride }) => Self::Blocks { next, end, stride },
        })
    }
}

impl From<&SampleRequest> for v1::SampleRequest {
    fn from(request: &SampleRequest) -> Self {
        Self {
            partitions: request.partitions.iter().map(|id| id.get().into()).collect(),
            database: request.database.get().into(),
            prefix: request.prefix.clone().into(),
            now_ms: request.now.0,
            blocks_max: request.blocks_max,
            page_blocks: request.page_blocks,
            from: Some(request.from.into()),
        }
    }
}

impl TryFrom<v1::SampleRequest> for SampleRequest {
    type Error = WireError;
    fn try_from(wire: v1::SampleRequest) -> Result<Self, WireError> {
        if wire.partitions.len() > PARTITIONS.into() {
            return Err(WireError::Malformed("partitions"));
        }
        Ok(Self {
            partitions: wire.partitions.into_iter().map(partition_from_wire).collect::<Result<_, _>>()?,
            database: database_from_wire(wire.database)?,
            prefix: wire.prefix.into(),
            now: UnixMillis(wire.now_ms),
            blocks_max: wire.blocks_max,
            page_blocks: wire.page_blocks,
            from: wire.from.ok_or(WireError::Missing("from"))?.try_into()?,
        })
    }
}

impl From<SamplePage> for v1::SampleReply {
    fn from(SamplePage { keys, deleted, next }: SamplePage) -> Self {
        let hash_to_wire = |hash: KeyHash| Bytes::copy_from_slice(&hash.0);
        let keys = keys.into_iter().map(|(hash, key)| v1::SampledKey {
            hash: hash_to_wire(hash),
            name: key.name.into(),
            is_cut: key.is_cut,
            data_type: key.data_type.code().into(),
            bytes: key.bytes,
        });
        Self {
            keys: keys.collect(),
            deleted_hashes: deleted.into_iter().map(hash_to_wire).collect(),
            next: next.map(Into::into),
        }
    }
}

impl TryFrom<v1::SampleReply> for SamplePage {
    type Error = WireError;
    fn try_from(wire: v1::SampleReply) -> Result<Self, WireError> {
        let hash =
            |bytes: Bytes| bytes[..].try_into().map(KeyHash).map_err(|_| WireError::Malformed("key hashes"));
        let key = |wire: v1::SampledKey| {
            let known = u8::try_from(wire.data_type).ok().and_then(DataType::from_code);
            let data_type = known.ok_or(WireError::DataType(wire.data_type))?;
            Ok((
                hash(wire.hash)?,
                SizedKey { name: wire.name.into(), is_cut: wire.is_cut, data_type, bytes: wire.bytes },
            ))
        };
        Ok(Self {
            keys: wire.keys.into_iter().map(key).collect::<Result<_, WireError>>()?,
            deleted: wire.deleted_hashes.into_iter().map(hash).collect::<Result<_, _>>()?,
            next: wire.next.map(TryInto::try_into).transpose()?,
        })
    }
}
