//! The keys that a count must not take from the workers.

use tercet_common::Databases;

use super::*;

fn recounted(all: &mut Tenures) -> Vec<Key> {
    let answer = Answer::default();
    let given = answer.clone();
    all.frontends[0].1.lock().push(Event::Unapplied(
        Databases::CLIENTS,
        Box::new(move |found| {
            given.give(
                found.map(|found| found.recounted.iter().map(|row| row.key.clone()).collect::<Vec<_>>()),
            )
        }),
    ));
    all.run(0);
    answer.take().unwrap().unwrap()
}

#[test]
fn a_deleted_key_is_counted_in_memory_until_its_replicas_have_the_deletion() {
    for has_quorum in [true, false] {
        let mut all = Tenures::new();
        all.set_both(0, "new").take().unwrap().unwrap();
        assert_eq!(recounted(&mut all), []);
        all.set(0, "a", Content::Tombstone).take().unwrap().unwrap();
        assert_eq!(recounted(&mut all), [key("a")]);
        if !has_quorum {
            all.cut_off(0, KEYS_ONLY);
        }
        for _ in 0..3 {
            all.pass(0, LogLimits::default().segment_age_max);
            assert_eq!(recounted(&mut all).is_empty(), has_quorum);
        }
    }
}
