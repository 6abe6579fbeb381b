//! Answers the questions of those who run `tercet serve`, in the same words for the page and for `tercet status`.

use tercet_monitoring::symptom::Name;

use crate::health::Condition;
use crate::overview::latency;
use crate::status::{ClusterStatus, Health, SizeLimitStatus, counted};

/// The answer to one question, such as whether there is a standby.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
#[display("{short}: {detail}")]
pub struct Fact {
    pub is_fine: bool,
    /// The answer in a few words.
    pub short: String,
    /// A clause that explains it. It may have `code` between backticks.
    pub detail: String,
}

impl Fact {
    fn new(is_fine: bool, short: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { is_fine, short: short.into(), detail: detail.into() }
    }
}

fn condition<'a>(status: &'a ClusterStatus, names: &[Name]) -> Option<&'a Condition> {
    status.conditions().iter().find(|it| names.iter().any(|name| it.is(*name)))
}

/// Says how full the store is, against the point at which writes are refused or keys are evicted.
pub fn fullness(status: &ClusterStatus, limit: &SizeLimitStatus) -> Fact {
    let SizeLimitStatus { bytes, bytes_max, set_by, policy } = limit;
    let percent = bytes.saturating_mul(100).checked_div(*bytes_max).unwrap_or(0).min(100);
    let is_refusing = condition(status, &[Name::GrowthRefused, Name::MaxmemoryReached]).is_some();
    let is_filling = condition(status, &[Name::DiskFilling, Name::DiskNearlyFull]).is_some();
    let consequence = match policy.as_str() {
        // Dead rows can stop writes before the keys have reached their limit.
        _ if is_refusing => "writes that add data are refused now".to_owned(),
        "noeviction" => "at 100 %, writes that add data are refused".to_owned(),
        _ => format!("at 100 %, keys are evicted by {policy}"),
    };
    let short = if is_refusing && percent < 100 { "no room".to_owned() } else { format!("{percent} %") };
    Fact::new(!is_refusing && !is_filling, short, format!("{consequence}; `{set_by}` sets the limit"))
}

pub fn standby(status: &ClusterStatus) -> Fact {
    let hosts = |is_ready: bool| {
        let standbys = status.standbys.iter().filter(|it| it.ready == is_ready);
        Vec::from_iter(standbys.map(|it| match it.host.is_loopback() {
            true => "this machine".to_owned(),
            false => it.host.to_string(),
        }))
    };
    let (ready, unready) = (hosts(true), hosts(false));
    if !unready.is_empty() {
        let short = format!("{} of {} ready", ready.len(), status.standbys.len());
        return Fact::new(
            false,
            short,
            format!("the database cannot be used from {}", unready.join(" and ")),
        );
    }
    if ready.is_empty() {
        return Fact::new(
            true,
            "none",
            "a second `tercet serve` on this database would take over if this one failed",
        );
    }
    Fact::new(
        true,
        counted(ready.len() as u64, "is ready", "are ready"),
        format!("on {}", ready.join(" and ")),
    )
}

/// Says how fast the database answers.
pub fn database(status: &ClusterStatus) -> Fact {
    let worker = status.workers.iter().find(|worker| worker.partitions > 0);
    let is_failing =
        worker.is_some_and(|it| it.database_commits == Some(false) || it.health != Health::Alive);
    let trouble = condition(status, &[Name::DatabaseFailing, Name::TableLocked, Name::DurabilityOff]);
    match (trouble, worker.and_then(|worker| worker.commit_micros)) {
        (Some(trouble), _) => Fact::new(false, "failing", &trouble.cause),
        _ if is_failing => Fact::new(false, "failing", "PostgreSQL does not commit"),
        (None, None) => Fact::new(true, "–", "not measured yet"),
        (None, Some(micros)) => {
            let is_fast = condition(status, &[Name::SlowCommits]).is_none();
            Fact::new(is_fast, latency(micros), "the time of the last test commit in PostgreSQL")
        }
    }
}

/// Says what holds the database's vacuum back.
pub fn vacuum(status: &ClusterStatus) -> Fact {
    match condition(status, &[Name::VacuumBlocked]) {
        Some(blocked) => Fact::new(false, "held back", &blocked.cause),
        None => Fact::new(true, "not held back", "no old transaction or replication slot keeps dead rows"),
    }
}

#[cfg(test)]
mod tests {
    use tercet_monitoring::symptom::Symptom;

    use super::*;
    use crate::status::StandbyStatus;

    fn status(symptoms: &[(Name, &str)]) -> ClusterStatus {
        let symptoms = symptoms.iter().map(|(name, cause)| Symptom::new(*name, cause)).collect();
        ClusterStatus { one_database: true, ready: true, epoch: 1, symptoms, ..Default::default() }.judged()
    }

    #[test]
    fn a_store_that_refuses_writes_never_seems_to_have_room() {
        let refused = [(Name::GrowthRefused, "")];
        for (symptoms, bytes, policy, is_fine, expected) in [
            (&[][..], 259, "noeviction", true, "25 %: at 100 %, writes that add data are refused;"),
            (&[], 1_010, "allkeys-lru", true, "100 %: at 100 %, keys are evicted by allkeys-lru;"),
            (&refused, 1_000, "noeviction", false, "100 %: writes that add data are refused now;"),
            (&refused, 100, "allkeys-lru", false, "no room: writes that add data are refused now;"),
        ] {
            let limit = SizeLimitStatus {
                bytes,
                bytes_max: 1_000,
                set_by: "maxmemory".into(),
                policy: policy.into(),
            };
            let fact = fullness(&status(symptoms), &limit);
            assert!(fact.is_fine == is_fine && fact.to_string().starts_with(expected), "{fact}");
        }
    }

    #[test]
    fn standbys_are_counted_and_an_unready_one_is_named() {
        let with = |standbys: &[([u8; 4], bool)]| {
            let standbys = standbys.iter().map(|&(host, ready)| StandbyStatus { host: host.into(), ready });
            standby(&ClusterStatus { standbys: standbys.collect(), ..status(&[]) }).to_string()
        };
        assert!(with(&[]).starts_with("none: "));
        assert_eq!(with(&[([127, 0, 0, 1], true)]), "1 is ready: on this machine");
        assert_eq!(
            with(&[([127, 0, 0, 1], true), ([192, 0, 2, 7], false)]),
            "1 of 2 ready: the database cannot be used from 192.0.2.7"
        );
    }

    #[test]
    fn the_trouble_of_the_database_is_named() {
        let troubled =
            status(&[(Name::VacuumBlocked, "backend 7 holds it"), (Name::TableLocked, "backend 8 locks")]);
        assert_eq!(vacuum(&troubled).to_string(), "held back: backend 7 holds it");
        assert_eq!(database(&troubled).to_string(), "failing: backend 8 locks");
        assert!(vacuum(&status(&[])).is_fine);
    }
}
