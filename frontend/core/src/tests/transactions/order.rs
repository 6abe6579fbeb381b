//! Tests that the writes of one client keep their order, also through a crash.

use super::*;

const LARGE: usize = 40 * 1024;

impl Tenures {
    /// Commits a string of this length to `b`, and lets one turn pass. The returned `Arc` has a second owner
    /// for as long as the commit has no place in the order of writes.
    fn commit_in_order(&mut self, len: usize, follows_write: bool) -> Arc<()> {
        self.last_id += 1;
        let (id, unplaced) = (self.last_id, Arc::new(()));
        let lock =
            Lock { id, keys: vec![key("b")], optional: None, need: Need::Nothing, granted: Box::new(drop) };
        let changes = vec![KeyChange::new(key("b"), Content::string("v".repeat(len), None), None)];
        let order = Order { follows_write, unplaced: Some(Box::new(unplaced.clone())), ..Order::default() };
        let commit = Event::Commit { id, changes, order, done: Box::new(drop) };
        self.frontends[0].1.lock().extend([Event::Begin(lock), commit]);
        self.turn(0);
        unplaced
    }
}

#[test]
fn a_commit_has_its_place_only_after_the_puts_that_it_needs() {
    for (len, follows_write) in [(1, false), (1, true), (LARGE, false), (LARGE, true)] {
        let mut all = Tenures::new();
        let unplaced = all.commit_in_order(len, follows_write);
        assert_eq!(Arc::strong_count(&unplaced) > 1, len == LARGE);
        all.run(0);
        assert_eq!(Arc::strong_count(&unplaced), 1);
        assert_eq!(all.texts(0)[1].len(), len);
    }
}

#[test]
fn a_lone_command_creates_a_key_of_some_kilobytes_without_the_log() {
    let (lone, new) = (|| Order { is_lone: true, ..Order::default() }, "{a}new");
    for (case, name, need, len, order, is_squashed) in [
        ("direct", new, Need::Whole, 4096, lone(), false),
        ("small", new, Need::Whole, 4095, lone(), false),
        ("existing", "b", Need::Whole, 4096, lone(), false),
        ("unread", "b", Need::Nothing, 4096, lone(), false),
        ("pipelined", new, Need::Whole, 4096, Order::default(), false),
        ("squashed", new, Need::Whole, 4096, lone(), true),
        ("behind a write", new, Need::Whole, 4096, Order { follows_write: true, ..lone() }, false),
    ] {
        let mut all = Tenures::new();
        all.loses = |row, _| is_log(row);
        all.last_id += 1;
        let (id, optional) = (all.last_id, is_squashed.then(Vec::new));
        let lock = Lock { id, keys: vec![key(name)], optional, need, granted: Box::new(drop) };
        all.frontends[0].1.lock().extend([Event::Begin(lock)]);
        all.run(0);
        let changes = vec![KeyChange::new(key(name), Content::string("v".repeat(len), None), None)];
        let (tell, told) = std::sync::mpsc::channel();
        let done = Box::new(move |outcome: Result<(), CommitError>| _ = tell.send(outcome));
        all.frontends[0].1.lock().extend([Event::Commit { id, changes, order, done }]);
        all.run(0);
        // Only a commit that needs no log can end while the log's puts are lost.
        assert_eq!(told.try_recv().ok(), (case == "direct").then_some(Ok(())), "{case}");
    }
}

#[test]
fn a_write_does_not_survive_the_logged_write_that_it_follows() {
    for (len, is_log_up) in [(LARGE, true), (1, false)] {
        for follows_write in [true, false] {
            let mut all = Tenures::new();
            all.loses = |row, _| is_log(row);
            assert!(all.set(0, "a", Content::string("lost", None)).take().is_none());
            if !is_log_up {
                all.cut_off(0, LOG_ONLY);
            }
            all.commit_in_order(len, follows_write);
            all.run(0);
            all.claim(&[]);
            assert_eq!(all.texts(1) == ["old", "old"], follows_write, "{len} bytes");
        }
    }
}
