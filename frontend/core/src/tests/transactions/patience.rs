//! How long transactions wait behind a script.

use std::assert_matches;

use super::*;

#[test]
fn waiters_do_not_time_out_while_a_script_keeps_asking_for_keys() {
    let mut all = Tenures::new();
    let ask = |all: &mut Tenures, event: fn(Lock) -> Event, id, names: &[&str]| {
        let answer = Answer::default();
        let given = answer.clone();
        let granted = Box::new(move |versions: Result<Versions, CommitError>| {
            given.give(versions.map(drop).map_err(CommitError::refusal))
        });
        let keys = names.iter().map(|name| key(name)).collect();
        all.frontends[0].1.lock().push(event(Lock { id, keys, optional: None, need: Need::Whole, granted }));
        all.run(0);
        answer
    };
    ask(&mut all, Event::Begin, 100, &["a"]);
    let behind_script = ask(&mut all, Event::Begin, 101, &["a", "b"]);
    let behind_waiter = ask(&mut all, Event::Begin, 102, &["b"]);
    for nth in 0..10 {
        all.pass(0, TUNING.request_timeout / 2);
        assert_eq!(ask(&mut all, Event::Extend, 100, &[&format!("{{a}}{nth}")]).take(), Some(Ok(())));
    }
    assert_eq!((behind_script.take(), behind_waiter.take()), (None, None));
    all.pass(0, 2 * TUNING.request_timeout);
    assert_matches!(behind_script.take(), Some(Err(OpError::Busy(_))));
}
