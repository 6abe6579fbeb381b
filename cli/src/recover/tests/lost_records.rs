//! Recoveries without the ring configuration, or without a partition that holds the cluster's own data.

use tercet_core::transactions::names;
use tercet_ring::Partitions;

use super::super::metadata::{Fate, Metadata};
use super::*;

fn stored_key(name: &str, database: u16) -> Key {
    key(name).within(Database::new(database).unwrap())
}

/// Returns the number that clients select and the stored number of each database with keys.
fn numbers(findings: &Findings) -> Vec<(u16, u16)> {
    findings.databases.iter().map(|it| (it.database, it.stored_as)).collect()
}

fn logged(key: Key, value: &'static str) -> v1::RedoStep {
    v1::RedoStep {
        key: key.bytes(),
        database: key.database().get().into(),
        ..step("", Action::Value(value.into()))
    }
}

/// Returns the index of the one disk among four that is no replica of `partition`.
fn without(rig: &Rig, partition: PartitionId) -> usize {
    (0..4).find(|nth| !rig.replicas(partition).contains(nth)).unwrap()
}

#[tokio::test]
async fn keys_in_spare_databases_get_numbers_if_the_numbering_is_lost() {
    let rig = Rig::new(4).await;
    let left = without(&rig, LOG.partition());
    let tag = rig.tag(|replicas| replicas.contains(&left));
    for database in [1, 20, 16_382, 16_383] {
        rig.put(&[left], stored_key(&tag, database), 1, text("v")).await;
    }
    let mut rig = rig.only(&[left]);

    let findings = rig.recover().await;
    assert_eq!((findings.keys, numbers(&findings)), (4, vec![(0, 16_383), (1, 1), (2, 16_382), (20, 20)]));
    assert_eq!(rig.get(&LOG.numbering()), Some(text("0=16383 2=16382 16382=2 16383=0")));
    let report = findings.to_string();
    assert!(report.contains("The numbering of the databases is LOST"), "{report}");
    assert!(report.contains("SELECT 2 finds the 1 keys of stored database 16382"), "{report}");
}

#[tokio::test]
async fn the_report_names_the_metadata_of_each_lost_partition() {
    let homes = [
        (Metadata::Numbering, LOG.numbering()),
        (Metadata::Log, LOG.head()),
        (Metadata::Role, LOG.role()),
        (Metadata::Users, names::users()),
        (Metadata::Functions, names::functions()),
        (Metadata::Indexes, names::indexes()),
    ];
    for left in 0..4 {
        let mut rig = Rig::new(4).await.only(&[left]);
        let lost = homes.iter().filter(|(_, key)| without(&rig, key.partition()) == left);
        let expected = BTreeMap::from_iter(lost.map(|(metadata, _)| (*metadata, Fate::Lost)));
        let markers = [names::field_expiry(), names::blessings()]
            .map(|key| (without(&rig, key.partition()) == left, key));
        assert_eq!(rig.recover().await.metadata, expected);
        for (is_lost, key) in markers {
            assert_eq!(rig.get(&key).is_some(), is_lost);
        }
    }
}

#[tokio::test]
async fn a_current_layout_stays_and_its_flushed_keys_are_not_counted() {
    let mut rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(ALL, 0, vec![logged(LOG.numbering(), "2=16383 16383=2"), logged(LOG.retired(), "2")]).await;
    for database in [2, 16_382, 16_383] {
        rig.put(ALL, stored_key("k", database), 1, text("v")).await;
    }

    let findings = rig.recover().await;
    assert_eq!((findings.keys, findings.flushed_keys, numbers(&findings)), (1, 2, vec![(2, 16_383)]));
    assert_eq!((findings.replayed_keys, findings.metadata.len(), rig.get(&LOG.numbering())), (2, 0, None));
}

/// The later disk has keys in a database that the log's disks take for flushed, because a second flush has reused it.
#[tokio::test]
async fn an_outdated_layout_neither_hides_nor_deletes_later_keys() {
    let (mut rig, names) = beside_the_log(true).await;
    let layout = vec![logged(LOG.numbering(), "2=16383 16383=2"), logged(LOG.retired(), "2")];
    rig.put_batch(&rig.replicas(LOG.partition()), 1, layout).await;
    let later = stored_key(&names[0], 2);
    rig.put(&[without(&rig, LOG.partition())], later, 6, text("v")).await;

    let findings = rig.recover().await;
    assert_eq!(
        (numbers(&findings), findings.metadata[&Metadata::Numbering]),
        (vec![(0, 0), (1, 2)], Fate::Outdated)
    );
    for (key, value) in [(LOG.numbering(), "1=2 2=16383 16383=1"), (LOG.retired(), "")] {
        assert_eq!(rig.get(&key), Some(text(value)));
        assert!(rig.get(&exit_marker(&key)).is_some(), "the log would set {key:?} back");
    }
}

#[tokio::test]
async fn an_unreadable_layout_is_replaced_by_one_that_takes_no_writes() {
    let mut rig = Rig::new(3).await;
    rig.put(ALL, stored_key("k", 16_383), 1, text("v")).await;
    for key in [LOG.numbering(), LOG.role()] {
        rig.put(ALL, key.clone(), 1, text("")).await;
        let place = (key.partition(), key.hash());
        rig.disks.values().for_each(|disk| disk.damage_row(place, |row| row.content = text("rotten")));
    }

    assert_eq!(rig.recover().await.metadata[&Metadata::Numbering], Fate::Lost);
    assert_eq!(
        [LOG.numbering(), LOG.role()].map(|key| rig.get(&key).unwrap()),
        [text("0=16383 16383=0"), text("demoted")]
    );
}

#[tokio::test]
async fn rows_and_the_log_are_recovered_although_disks_have_lost_their_records() {
    for is_ring_left in [false, true] {
        let mut rig = Rig::new(4).await;
        let (of_log, other) = (rig.replicas(LOG.partition()), without(&rig, LOG.partition()));
        rig.put_head(&of_log, 0).await;
        rig.put_batch(&of_log, 0, vec![set("counter")]).await;
        // The threshold is left over from a partition that this disk has dropped.
        let name = rig.tag(|replicas| !replicas.contains(&of_log[0]));
        rig.put(&[other], key(&name), 1, text("v")).await;
        rig.collect(&of_log[..1], &name, 5).await;
        let without_records = rig.disks.iter().filter(|(nth, _)| !is_ring_left || **nth != other);
        without_records.for_each(|(_, disk)| disk.damage_promises());
        rig.zones = vec![(id(1), "b".to_owned())];

        let findings = rig.recover().await;
        assert_eq!((findings.keys, findings.replayed_keys, rig.head().own_from.index), (1, 1, 1));
        assert_eq!(findings.to_string().contains("The ring configuration is LOST"), !is_ring_left);
        assert_eq!((rig.config.members[1].zone.as_str(), rig.config.resharding), ("b", None));
    }
}

#[tokio::test]
async fn the_number_of_shards_follows_from_their_logs() {
    // The shards whose logs are there, the one that has a step, and the shards afterwards.
    for (count, with_step, expected) in [(2, Some(1), 2), (4, Some(0), 4), (3, Some(2), 3), (4, None, 1)] {
        let mut rig = Rig::new(3).await;
        for (nth, partitions) in Partitions::split(count).enumerate() {
            rig.put_head_of(Names { partitions }, ALL, 0).await;
            if with_step == Some(nth) {
                let name = format!("{{{}}}", tag_of(partitions.last));
                rig.put_batch_of(Names { partitions }, ALL, 0, vec![set(&name)]).await;
            }
        }
        rig.put(ALL, LOG.numbering(), 1, text("0=16383 16383=0")).await;
        rig.disks.values().for_each(MemoryDisk::damage_promises);

        assert_eq!(rig.recover().await.replayed_keys, usize::from(with_step.is_some()));
        assert_eq!(
            (rig.config.shards.len(), rig.config.resharding.unwrap().database.get()),
            (expected, 16_383)
        );
    }
}

/// Builds disks that have the configuration of an unsharded cluster, and the logs of three shards with a step in
/// each.
async fn founded_over_shards() -> (Rig, Vec<String>) {
    let (rig, mut logged) = (Rig::new(3).await, Vec::new());
    for partitions in Partitions::split(3) {
        let name = format!("{{{}}}", tag_of(partitions.last));
        rig.put_head_of(Names { partitions }, ALL, 0).await;
        rig.put_batch_of(Names { partitions }, ALL, 0, vec![set(&name)]).await;
        logged.push(name);
    }
    logged.sort();
    (rig, logged)
}

#[tokio::test]
async fn the_logs_of_shards_are_replayed_if_the_cluster_founded_over_them_has_never_served() {
    let (mut rig, _) = founded_over_shards().await;
    rig.put(ALL, LOG.numbering(), 1, text("0=16383 16383=0")).await;

    let findings = rig.recover().await;
    assert_eq!((findings.replayed_keys, doubts(&findings)), (3, vec![]));
    assert!(findings.to_string().contains("The new cluster gets 3 shards"));
    assert_eq!((rig.config.shards.len(), rig.config.resharding.unwrap().database.get()), (3, 16_383));
    for partitions in Partitions::split(3) {
        assert!(rig.get(&Names { partitions }.slot(0, 0)).is_some());
    }
}

#[tokio::test]
async fn the_logs_of_shards_are_named_and_left_out_if_the_cluster_founded_over_them_may_have_served() {
    // One disk alone may have missed the head that the later cluster has stored.
    for (with_later_head, named) in [(ALL, ALL), (&[1, 2][..], &[0][..])] {
        let (rig, logged) = founded_over_shards().await;
        rig.put_head(with_later_head, 0).await;
        let mut rig = rig.only(named);

        let findings = rig.recover().await;
        let expected = Vec::from_iter(logged.iter().map(|name| (Doubt::EarlierShard, name.as_str())));
        assert_eq!((findings.replayed_keys, doubts(&findings)), (0, expected));
        assert_eq!(rig.config.shards.len(), 1);
        let is_discarded = |partitions| rig.get(&Names { partitions }.slot(0, 0)).is_none();
        assert!(Partitions::split(3).all(is_discarded), "later shards would replay them");
    }
}

#[tokio::test]
async fn disks_without_records_must_have_rows_of_one_cluster() {
    let rig = Rig::new(3).await;
    let error = async || rig.plan().await.err().unwrap().to_string();
    rig.disks.values().for_each(MemoryDisk::damage_promises);
    assert!(error().await.contains("no cluster to recover"));

    rig.put(&[0], key("k"), 1, text("v")).await;
    let highest = Ballot { term: Term { n: 1, incarnation: Incarnation(8) }, ..ballot(1) };
    rig.change(&[1], PartitionChange { highest, ..PartitionChange::none(PartitionId::MIN) }).await;
    assert!(error().await.contains("different clusters"));
}
