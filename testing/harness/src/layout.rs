//! Reads from a cluster's status which frontend serves which hash slots.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

pub use redis_protocol::redis_keyslot as slot_of;
use serde::Deserialize;

const SLOTS: u16 = 16_384;

/// The frontends of a cluster and the shards that each serves, as the field `frontends` of its status lists them.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Layout(pub Vec<Frontend>);

#[derive(Clone, Debug, Deserialize)]
pub struct Frontend {
    pub name: String,
    /// The address at which Redis clients connect to this frontend.
    pub address: SocketAddr,
    pub incarnation: String,
    ready: bool,
    pub active: bool,
    /// The shards of this frontend. The list is empty unless the cluster has several.
    #[serde(default)]
    shards: Vec<Shard>,
}

#[derive(Clone, Debug, Deserialize)]
struct Shard {
    first_slot: u16,
    last_slot: u16,
    served: bool,
}

impl Frontend {
    /// Returns the slots of each shard that this frontend serves.
    fn served(&self) -> Vec<RangeInclusive<u16>> {
        let only = (self.active && self.shards.is_empty()).then_some(0..=SLOTS - 1);
        let served = self.shards.iter().filter(|shard| shard.served);
        served.map(|shard| shard.first_slot..=shard.last_slot).chain(only).collect()
    }
}

impl Layout {
    /// Returns each shard's slots with the frontend that serves it, in the order of the slots, so the leader's comes
    /// first. Returns `None` unless every slot is served.
    pub fn shards(&self) -> Option<Vec<(RangeInclusive<u16>, &Frontend)>> {
        let mut shards: Vec<_> =
            self.0.iter().flat_map(|it| it.served().into_iter().map(move |slots| (slots, it))).collect();
        shards.sort_by_key(|(slots, _)| *slots.start());
        (shards.iter().map(|(slots, _)| slots.len()).sum::<usize>() == usize::from(SLOTS)).then_some(shards)
    }

    /// Whether `shards` shards are served by `frontends` ready frontends, and each has its even share.
    pub fn is_even(&self, shards: usize, frontends: usize) -> bool {
        let share = shards / frontends..=shards.div_ceil(frontends);
        self.shards().is_some_and(|served| served.len() == shards)
            && self.0.len() == frontends
            && self.0.iter().all(|it| it.ready && share.contains(&it.served().len()))
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |it: &Frontend| {
            format!("{}{} serves {:?}", it.name, if it.ready { "" } else { " (not ready)" }, it.served())
        };
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_even_once_all_are_served_and_every_frontend_has_its_share() {
        let half = |nth: u16, served| Shard { first_slot: nth * 8192, last_slot: nth * 8192 + 8191, served };
        let frontend = |shards: Vec<Shard>| Frontend {
            name: String::new(),
            address: ([127, 0, 0, 1], 1).into(),
            incarnation: String::new(),
            ready: true,
            active: !shards.is_empty(),
            shards,
        };
        let layout = |both: [Vec<Shard>; 2]| Layout(both.map(frontend).into());
        let spread = layout([vec![half(0, true)], vec![half(1, true)]]);
        assert!(spread.is_even(2, 2) && !spread.is_even(2, 3) && !spread.is_even(3, 2));
        assert!(!layout([vec![half(0, true), half(1, true)], vec![]]).is_even(2, 2));
        assert!(layout([vec![half(0, true)], vec![half(1, false)]]).shards().is_none());
    }
}
