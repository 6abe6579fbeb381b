//! The shards of a ring configuration on the wire. A single one travels as [`crate::active`] says.
//!
//! Earlier releases would skip the fields for several shards, and serve their keys past their logs. So
//! such a configuration also has a member with an invalid id, which they refuse and quote in their logs.

use tercet_common::ring_config::Active;
use tercet_common::shards::{Partitions, Resharding, SHARDS_MAX, Shard};
use tercet_common::{Epoch, Incarnation, RingConfig};

use crate::convert::{WireError, database_from_wire};
use crate::{active, v1};

const NOTICE: &str = "this cluster has shards, which need a newer release of Tercet";

pub(crate) fn insert(wire: &mut v1::RingConfiguration, config: &RingConfig) {
    wire.resharding = config.resharding.map(|Resharding { epoch, database, setting }| v1::Resharding {
        epoch: epoch.0,
        database: database.get().into(),
        setting: setting.into(),
    });
    match &config.shards[..] {
        [] => {}
        [only] => active::insert(wire, &only.active),
        several => {
            wire.members.push(v1::RingMember { id: NOTICE.to_owned(), ..v1::RingMember::default() });
            wire.shards.extend(several.iter().map(|Shard { active, since, .. }| v1::RingShard {
                incarnation: active.incarnation.0,
                address: active.address.clone(),
                since: since.0,
            }));
        }
    }
}

pub(crate) fn take(wire: &mut v1::RingConfiguration) -> Result<(Vec<Shard>, Option<Resharding>), WireError> {
    let malformed = || WireError::Malformed("the shards");
    let number = wire.epoch;
    let epoch = |epoch| (1..=number).contains(&epoch).then_some(Epoch(epoch)).ok_or_else(malformed);
    let resharding = wire.resharding.map(|wire| {
        let database = Some(database_from_wire(wire.database)?).filter(|database| !database.is_hidden());
        let (database, setting) = database.zip(wire.setting.try_into().ok()).ok_or_else(malformed)?;
        Ok::<_, WireError>(Resharding { epoch: epoch(wire.epoch)?, database, setting })
    });
    let resharding = resharding.transpose()?;
    if wire.shards.is_empty() {
        let only = |active| Shard { partitions: Partitions::ALL, active, since: Epoch(0) };
        return Ok((active::take(wire)?.map(only).into_iter().collect(), resharding));
    }
    let has_notice = wire.members.pop_if(|member| member.id == NOTICE).is_some();
    if !has_notice || resharding.is_none() || !(2..=SHARDS_MAX).contains(&wire.shards.len()) {
        return Err(malformed());
    }
    let shards =
        Partitions::split(wire.shards.len()).zip(wire.shards.drain(..)).map(|(partitions, shard)| {
            let active = Active::new(Incarnation(shard.incarnation), shard.address)?;
            Ok(Shard { partitions, active, since: epoch(shard.since)? })
        });
    Ok((shards.collect::<Result<_, WireError>>()?, resharding))
}

#[cfg(test)]
mod tests {
    use tercet_common::{Database, Member, WorkerId};

    use super::*;

    #[test]
    fn shards_survive_the_wire_and_an_earlier_release_reads_only_a_single_one() {
        let members = vec![Member::named(WorkerId::new("w1").unwrap(), 8, "")];
        let first = RingConfig::new("c", Epoch(1), 3, members).unwrap();
        let active = Active::new(Incarnation(7), "a:1".to_owned()).unwrap();
        for count in [1, 2, 3, SHARDS_MAX] {
            let config = first.resharded(vec![active.clone(); count], Database::new(5).unwrap(), 3);
            let wire = v1::RingConfiguration::from(&config);
            assert_eq!(RingConfig::try_from(wire.clone()).unwrap(), config);

            match RingConfig::try_from(v1::RingConfiguration { shards: Vec::new(), resharding: None, ..wire })
            {
                Ok(as_earlier) => assert_eq!(as_earlier.shards, config.shards),
                Err(error) => assert!(count > 1 && error.to_string().contains(NOTICE), "{error}"),
            }
        }
    }
}
