//! A second site whose disks are full. Each test does what the site's error advises.

use std::ops::Range;

use tercet_common::Row;
use tercet_hub::disks::{DiskState, ShortDisk};

use super::*;

const DELETE: &str = "delete keys at the source";
const DISCARD: &str = "send FOLLOW DISCARD";
/// The tests write data in units of about this size, and a site begins with ten of them.
const UNIT_BYTES: usize = 40_000;
/// A unit as one large value, and as several smaller ones.
const SHAPES: [Shape; 2] = [Shape { keys: 1 }, Shape { keys: 10 }];

#[derive(Clone, Copy)]
struct Shape {
    keys: usize,
}

impl Shape {
    fn keys(self, units: Range<usize>) -> impl Iterator<Item = Key> {
        (units.start * self.keys..units.end * self.keys).map(|n| key(0, n))
    }

    fn value(self, expires_at: Option<UnixMillis>) -> Content {
        let len = (UNIT_BYTES / self.keys).saturating_sub(Row::weight_of(&key(0, 1_000), 0));
        Content::string("x".repeat(len), expires_at)
    }

    async fn write(self, cluster: &Cluster, units: Range<usize>) {
        cluster.write(self.keys(units).map(|key| (key, self.value(None)))).await;
    }

    async fn delete(self, cluster: &Cluster, units: Range<usize>) {
        cluster.write(self.keys(units).map(|key| (key, Content::Tombstone))).await;
    }

    /// Checks that the site has exactly these units.
    async fn assert_held(self, site: &Cluster, units: Range<usize>) {
        let mut held = Vec::new();
        for key in self.keys(0..20) {
            held.extend(site.content(key.clone()).await.map(|_| key));
        }
        assert!(held.iter().cloned().eq(self.keys(units)), "{} keys are held", held.len());
    }

    /// A source with ten units, and a second site that has them and is full. Its reserve has room for two units of the
    /// stream, or for a copy of three.
    async fn full_pair(self) -> (Cluster, Cluster) {
        let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
        self.write(&first, 0..10).await;
        assert_follows(&first, &second).await;
        second.fill_disks(1.0);
        (first, second)
    }
}

impl Cluster {
    /// Makes the disks short of space, with this share of their reserve left.
    fn fill_disks(&self, share: f64) {
        let reserve_bytes = 32 * UNIT_BYTES as u64;
        let tightest = ShortDisk { free_bytes: (reserve_bytes as f64 * share) as u64, reserve_bytes };
        self.coordinator.hub().set_disks(DiskState { is_short: true, tightest, limit: None });
    }

    fn add_space(&self) {
        self.coordinator.hub().set_disks(DiskState::default());
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_deletions_flushes_and_new_expiries_need_no_room() {
    for shape in SHAPES {
        let (first, second) = shape.full_pair().await;
        second.fill_disks(0.0);
        let mut importer = Importer::follow(&first, &second).await;
        shape.delete(&first, 0..1).await;
        let renewed = shape.value(Some(UnixMillis(i64::MAX / 2)));
        first.write(shape.keys(1..2).map(|key| (key, renewed.clone()))).await;
        importer.catch_up().await.unwrap();
        shape.assert_held(&second, 1..10).await;
        assert_eq!(second.content(shape.keys(1..2).next().unwrap()).await, Some(renewed));
        first.coordinator.flush(Databases::CLIENTS).await.unwrap();
        importer.catch_up().await.unwrap();
        shape.assert_held(&second, 0..0).await;
        assert_eq!(first.copies(), 1);
    }
}

#[tokio::test(start_paused = true)]
pub(super) async fn a_full_site_reaches_the_deletions_behind_ordinary_writes() {
    for shape in SHAPES {
        let (mut first, mut second) = shape.full_pair().await;
        shape.write(&first, 10..11).await;
        let error = advised(&first, &second, DELETE).await;
        shape.assert_held(&second, 0..10).await;
        first.fail_over(|_| ()).await;
        second.fail_over(|_| ()).await;
        let (goal, mut deleted) = (error.rsplit(' ').next().unwrap().parse::<u64>().unwrap(), 0);
        while first.coordinator.count(Accuracy::Any).await.unwrap()[&Database::ZERO].bytes >= goal {
            shape.delete(&first, deleted..deleted + 1).await;
            deleted += 1;
        }
        assert_follows(&first, &second).await;
        shape.assert_held(&second, deleted..11).await;
        assert_eq!(first.copies(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_site_reaches_the_expiry_of_its_keys_behind_ordinary_writes() {
    for shape in SHAPES {
        let (first, second) = shape.full_pair().await;
        [&first, &second].iter().for_each(|cluster| cluster.engine.memory.set_now(UnixMillis(1)));
        second.add_space();
        first.write(shape.keys(0..10).map(|key| (key, shape.value(Some(UnixMillis(100_000)))))).await;
        assert_follows(&first, &second).await;
        second.fill_disks(1.0);
        shape.write(&first, 10..11).await;
        advised(&first, &second, DELETE).await;
        // From here on, no count shows the keys that still take the site's space.
        [&first, &second].iter().for_each(|cluster| cluster.engine.memory.set_now(UnixMillis(200_000)));
        first.engine.disks.lock().horizon = UnixMillis(200_000);
        assert_follows(&first, &second).await;
        // A real engine keeps showing such keys to the site's sweep.
        second.engine.memory.set_now(UnixMillis(1));
        sleep(TIDYING).await;
        shape.assert_held(&second, 10..11).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_takes_a_small_copy_if_the_writes_before_the_deletions_do_not_fit() {
    for shape in SHAPES {
        let (first, second) = shape.full_pair().await;
        second.fill_disks(0.5);
        shape.write(&first, 10..15).await;
        advised(&first, &second, DELETE).await;
        // This lets the writes have a frame of their own.
        first.coordinator.swap(Databases::OTHERS.first, key(2, "").database()).await.unwrap();
        first.coordinator.flush(Databases::CLIENTS).await.unwrap();
        assert_follows(&first, &second).await;
        shape.assert_held(&second, 0..0).await;
        assert_eq!(first.copies(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_without_room_for_the_stream_or_a_copy_follows_again_with_more_space_or_after_discarding_its_data()
 {
    for (shape, is_dropped, discards) in SHAPES
        .into_iter()
        .flat_map(|shape| [(shape, false, false), (shape, false, true), (shape, true, true)])
    {
        let (first, second) = shape.full_pair().await;
        shape.write(&first, 10..15).await;
        shape.delete(&first, 0..10).await;
        if is_dropped {
            first.site.forget("second").await;
        }
        advised(&first, &second, DISCARD).await;
        shape.assert_held(&second, 0..10).await;
        if discards {
            second.site.discard().await.unwrap();
            shape.assert_held(&second, 0..0).await;
            sleep(TIDYING).await;
            assert!(second.coordinator.as_stored().count(Accuracy::Any).await.unwrap().is_empty());
        }
        second.add_space();
        assert_follows(&first, &second).await;
        shape.assert_held(&second, 10..15).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_that_has_discarded_its_data_is_not_promoted_and_empties_no_other_cluster() {
    let ((mut first, second, mut importer), third) = (pair().await, Cluster::new("third").await);
    let earlier = first.engine.disks.lock().clone();
    first.set("k", "new").await;
    first.demote(true).await;
    importer.catch_up().await.unwrap();
    drop(Importer::follow(&second, &third).await);
    assert!(first.site.discard().await.is_err());
    second.site.discard().await.unwrap();
    assert!(importer.pass().await.unwrap_err().starts_with("OUTOFSTEP"));
    assert!(second.site.promote(false).await.is_err());
    advised(&second, &third, "is loading a copy").await;
    assert_eq!(third.content(key(0, "k")).await, Some(string("new")));
    // The third site may have the only copy of a write that a restored source lacks.
    first.fail_over(|disks| *disks = earlier).await;
    advised(&first, &second, "writes that its source lacks").await;
}

#[tokio::test(start_paused = true)]
async fn a_site_that_changes_its_role_after_discarding_its_data_does_not_empty_its_own_site() {
    for is_promoted in [false, true] {
        let ((_first, second, _), third) = (pair().await, Cluster::new("third").await);
        drop(Importer::follow(&second, &third).await);
        second.site.discard().await.unwrap();
        match is_promoted {
            true => assert_eq!(second.site.promote(true).await.unwrap(), None),
            false => second.demote(false).await,
        }
        advised(&second, &third, "writes that its source lacks").await;
        assert_eq!(third.content(key(0, "k")).await, Some(string("old")));
    }
}
