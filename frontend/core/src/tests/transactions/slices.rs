//! A large transaction, whose steps reach their keys over several turns.

use super::*;
use crate::op::{Op, Update, WriteOp, Written};

/// The keys of the large transaction. Its steps reach them from the last key to the first.
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// An update that changes nothing but needs stored ballots. It makes its key's logged steps be put, and lets
/// other operations pass meanwhile.
struct BallotReader;

impl Update for BallotReader {
    fn apply(&mut self, _: Option<&Row>, _: UnixMillis) -> Change {
        Change::Keep
    }

    fn needs_ballots(&self) -> bool {
        true
    }

    fn finish(self: Box<Self>, _: Result<Written, OpError>) {}
}

fn set_all(value: &'static str) -> impl FnOnce(&Rows) -> Vec<(Key, Content)> {
    move |_| NAMES.map(|name| (key(name), Content::string(value, None))).to_vec()
}

#[test]
fn no_put_covers_a_batch_whose_steps_are_still_arriving() {
    let moment = Duration::from_millis(5);
    // Locking, staging and handing over the steps each take a turn for every key.
    for turns in 0..3 * NAMES.len() {
        let mut all = Tenures::new();
        all.limits.slice_keys = 1;
        all.claim(&[]);
        all.transact(1, &NAMES, set_all("first")).take().unwrap().unwrap();

        // The checkpoint has to put `a` again as soon as it hears that an older put has ended.
        let op = WriteOp { key: key("a"), blind: false, update: Box::new(BallotReader) };
        all.world.with(1, |core| core.submit(Op::Write(op)));
        all.turn(1);
        all.world.run_all();
        let end_of_put = all.frontends[1].1.lock().pop().unwrap();
        all.world.set(1, "a", "second");
        all.pass(1, moment);
        all.checkpoint(1);

        // Behind a batch in flight, a small write of `a` and the large transaction share the next one.
        all.world.now += moment;
        for name in ["b", "a"] {
            all.world.set(1, name, "small");
            all.turn(1);
        }
        let large = all.begin(1, &NAMES, set_all("large"));
        (0..turns).for_each(|_| all.turn(1));
        for _ in 0..3 {
            all.world.run_all();
            all.world.now += moment;
            all.turn(1);
        }

        all.frontends[1].1.lock().push(end_of_put);
        (0..3).for_each(|_| all.checkpoint(1));
        large.take().unwrap().unwrap();
        assert_eq!(text(&all.world.replicas[2].rows[&key("a")]), "large", "after {turns} turns");
    }
}
