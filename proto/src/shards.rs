//! Encodes the shards of a ring configuration on the wire. A single shard travels as a pseudo-member: see
//! [`crate::active`].

use tercet_common::{Epoch, Incarnation};
use tercet_ring::RingConfig;
use tercet_ring::ring_config::Active;
use tercet_ring::shards::{Partitions, Resharding, SHARDS_MAX, Shard};

use crate::convert::{WireError, database_from_wire};
use crate::{active, earlier, v1};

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
            wire.shards.extend(several.iter().map(|Shard { active, since, .. }| v1::RingShard {
                incarnation: active.incarnation.0,
                address: active.address.clone(),
                since: since.0,
            }));
        }
    }
    earlier::insert_notice(wire);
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
    earlier::take_notice(wire).ok_or_else(malformed)?;
    if wire.shards.is_empty() {
        let only = |active| Shard { partitions: Partitions::ALL, active, since: Epoch(0) };
        return Ok((active::take(wire)?.map(only).into_iter().collect(), resharding));
    }
    if resharding.is_none() || !(2..=SHARDS_MAX).contains(&wire.shards.len()) {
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
    use tercet_common::{Database, WorkerId};
    use tercet_ring::Member;

    use super::*;

    #[test]
    fn shards_survive_the_wire_and_an_earlier_release_refuses_them() {
        let members = vec![Member::named(WorkerId::new("w1").unwrap(), 8, "")];
        let first = RingConfig::new("c", Epoch(1), 3, members).unwrap();
        let active = Active::new(Incarnation(7), "a:1".to_owned()).unwrap();
        for count in [1, 2, 3, SHARDS_MAX] {
            let config = first.resharded(vec![active.clone(); count], Database::new(5).unwrap(), 3);
            let wire = v1::RingConfiguration::from(&config);
            assert_eq!(RingConfig::try_from(wire.clone()).unwrap(), config);

            let as_earlier = v1::RingConfiguration { shards: Vec::new(), resharding: None, ..wire };
            assert!(RingConfig::try_from(as_earlier).unwrap_err().to_string().contains(earlier::NOTICE));
        }
    }
}
