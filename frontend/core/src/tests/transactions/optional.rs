//! Squashed pipelines wait for nothing but their required keys.

use super::*;

impl Tenures {
    /// Asks for locks, and keeps them. The answer is the number of keys that were granted.
    fn squash(&mut self, event: fn(Lock) -> Event, required: &[&str], optional: &[&str]) -> Answer<usize> {
        self.last_id += 1;
        let (nth, answer) = (self.frontends.len() - 1, Answer::default());
        let given = answer.clone();
        let granted = Box::new(move |versions: Result<Versions, CommitError>| {
            given.give(versions.map(|versions| versions.rows.len()).map_err(CommitError::refusal))
        });
        let [keys, optional] = [required, optional].map(|names| names.iter().map(|name| key(name)).collect());
        let lock = Lock { id: self.last_id, keys, optional: Some(optional), need: Need::Whole, granted };
        self.frontends[nth].1.lock().push(event(lock));
        self.run(nth);
        answer
    }
}

#[test]
fn optional_keys_are_taken_once_the_required_ones_are_held() {
    let mut all = Tenures::new();
    assert_eq!(all.squash(Event::Begin, &["a"], &[]).take(), Some(Ok(1)));
    let (holder, waiting) = (all.last_id, all.squash(Event::Begin, &["a"], &["b"]));
    assert_eq!(waiting.take(), None);
    all.set(0, "b", Content::string("a bystander's", None)).take().unwrap().unwrap();
    all.frontends[0].1.lock().push(Event::Abort(holder));
    all.run(0);
    assert_eq!(waiting.take(), Some(Ok(2)));
}

#[test]
fn a_locked_key_ends_the_optional_ones_except_for_a_read() {
    let mut all = Tenures::new();
    all.squash(Event::Begin, &["b"], &[]);
    assert_eq!(all.squash(Event::Begin, &[], &["b", "a"]).take(), Some(Ok(0)));
    assert_eq!(all.squash(Event::Begin, &[], &["a", "b"]).take(), Some(Ok(1)));
    assert_eq!(all.squash(Event::BeginRead, &[], &["a", "b"]).take(), Some(Ok(2)));
}

#[test]
fn optional_keys_that_are_not_ready_are_left_out() {
    type Prepare = fn(&mut Tenures);
    let troubles: [(&str, Prepare); 6] = [
        ("not in memory", |all| all.claim(&[])),
        ("recovered", |all| {
            all.set_both(0, "new");
            all.claim(&KEYS_ONLY);
        }),
        ("out of reach", |all| all.cut_off(0, KEYS_ONLY)),
        ("the log is out of reach", |all| all.cut_off(0, LOG_ONLY)),
        ("a flush waits", |all| all.frontends[0].1.lock().push(Event::Pause(Box::new(drop)))),
        ("expired", |all| {
            all.set(0, "a", Content::string("v", Some(tercet_common::UnixMillis(all.world.wall.0 + 1))));
            all.world.wall.0 += 2;
        }),
    ];
    for (trouble, prepare) in troubles {
        for event in [Event::Begin, Event::BeginRead] {
            let mut all = Tenures::new();
            prepare(&mut all);
            assert_eq!(all.squash(event, &[], &["a", "b"]).take(), Some(Ok(0)), "{trouble}");
        }
    }
}

#[test]
fn a_commit_that_would_wait_with_its_locks_is_refused_at_once() {
    let large = LogLimits::default().inline_value_max + 1;
    for (len, is_log_up, is_refused) in [(1, true, false), (large, true, true), (1, false, true)] {
        let mut all = Tenures::new();
        if !is_log_up {
            all.cut_off(0, LOG_ONLY);
        }
        all.squash(Event::Begin, &["a"], &["b"]);
        let answer = Answer::default();
        let given = answer.clone();
        let done = Box::new(move |outcome| given.give(Ok(outcome)));
        let changes = vec![KeyChange::new(key("a"), Content::string("v".repeat(len), None), None)];
        all.frontends[0].1.lock().push(Event::Commit {
            id: all.last_id,
            changes,
            order: Order::default(),
            done,
        });
        all.turn(0);
        assert_eq!(answer.take(), is_refused.then_some(Ok(Err(CommitError::Again))));
        assert_eq!(all.texts(0), [if is_refused { "old" } else { "v" }, "old"]);
    }
}
