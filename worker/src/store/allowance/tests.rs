//! The allowance of a schema whose limit is 64 MiB, so that a step is a mebibyte.

use super::*;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 64 * MIB;
const SECOND: Duration = Duration::from_secs(1);

/// A model of the tables, in which a row takes free space of its own area before that area's file grows.
struct Schema {
    allowance: Allowance,
    sizes: Sizes,
    /// The bytes of live rows and of dead rows in each area.
    live: [u64; 3],
    dead: [u64; 3],
    now: Instant,
}

impl Schema {
    fn new() -> Self {
        let sizes = Sizes::default();
        Self {
            allowance: Allowance::new(LIMIT, sizes),
            sizes,
            live: [0; 3],
            dead: [0; 3],
            now: Instant::now(),
        }
    }

    /// Writes rows, and deletes `deleted` bytes of the area's live rows.
    fn write(&mut self, area: Area, bytes: u64, deleted: u64) {
        let at = area as usize;
        self.live[at] = self.live[at] + bytes - deleted;
        self.dead[at] += deleted;
        self.sizes.files.areas[at] = self.sizes.files.areas[at].max(self.live[at] + self.dead[at]);
        self.sizes.written += bytes;
        self.sizes.counted.bytes = self.live.iter().sum::<u64>() / 25 * 24;
        self.allowance.see(self.sizes);
    }

    fn end_vacuum(&mut self) {
        self.dead = [0; 3];
        let survey =
            Survey { areas: self.live, key_bytes: self.live.iter().sum(), counted: self.sizes.counted };
        self.allowance.end_vacuum(Some((survey, self.sizes)), self.now);
    }

    fn vacuum(&mut self) {
        self.allowance.begin_vacuum(self.now);
        self.now += SECOND;
        self.end_vacuum();
    }

    fn restart(&mut self) {
        self.sizes.written = 0;
        self.allowance = Allowance::new(LIMIT, self.sizes);
    }

    fn report(&self) -> LimitReport {
        self.allowance.report(self.now)
    }

    fn wants_vacuum(&self) -> bool {
        self.allowance.wants_vacuum(self.now)
    }
}

#[test]
fn vacuums_stop_pausing_long_before_writers_wait_and_pause_again_once_there_is_room() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 30 * MIB, 0);
    assert!(!schema.allowance.is_tight());
    schema.write(Area::Values, 8 * MIB, 20 * MIB);
    assert!(schema.allowance.is_tight() && !schema.report().is_behind());
    schema.vacuum();
    assert!(!schema.allowance.is_tight());
}

#[test]
fn the_store_is_full_when_its_keys_reach_three_quarters_and_deletions_end_that_at_once() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 49 * MIB, 0);
    assert!(!schema.report().is_short());
    schema.write(Area::Values, 2 * MIB, 0);
    assert!(schema.report().is_full() && schema.report().held == HeldWrites::None);
    schema.write(Area::Values, 0, 2 * MIB);
    assert!(!schema.report().is_short());
}

/// Returns the allowance of a schema with files of 40 MiB, at its start and after a survey has found that these keys take
/// `key_bytes`.
fn before_and_after_survey(counted: Counted, key_bytes: u64) -> [LimitReport; 2] {
    let files = Files { areas: [40 * MIB, 0, 0], ..Files::default() };
    let (sizes, now) = (Sizes { files, counted, written: 0 }, Instant::now());
    let mut allowance = Allowance::new(LIMIT, sizes);
    let before = allowance.report(now);
    allowance.begin_vacuum(now);
    allowance.end_vacuum(Some((Survey { areas: files.areas, key_bytes, counted }, sizes)), now);
    [before, allowance.report(now)]
}

#[test]
fn the_bytes_that_fit_follow_the_space_that_the_keys_take() {
    // In the first row, half of the files holds rows that belong to no key, such as those that evictions have left.
    for (keys, key_bytes, expected) in
        [(20, 21, [34, 47]), (75_000, 27, [27, 36]), (12_000, 29, [25, 39]), (20, 40, [18, 29])]
    {
        let [_, report] = before_and_after_survey(Counted { keys, bytes: 20 * MIB }, key_bytes * MIB);
        let found = [report.cache_bytes_max, report.data_bytes_max].map(|bytes| bytes / MIB);
        assert!((0..2).all(|at| found[at].abs_diff(expected[at]) <= 1), "{keys}, {key_bytes}: {found:?}");
    }
}

#[test]
fn a_start_evicts_and_refuses_nothing_that_a_survey_would_allow() {
    // These keys have 170 bytes each, and take 230.
    let [before, after] = before_and_after_survey(Counted { keys: 160_000, bytes: 26 * MIB }, 35 * MIB);
    assert!(after.data_bytes < after.cache_bytes_max, "{after:?}");
    assert!(before.cache_bytes_max >= after.cache_bytes_max, "{before:?}");
    assert!(before.data_bytes_max >= after.data_bytes_max, "{before:?}");
}

#[test]
fn keys_that_fill_their_blocks_badly_may_take_seven_eighths() {
    let mut schema = Schema::new();
    schema.sizes.files.rest = 2 * MIB;
    while !schema.report().is_full() {
        assert_eq!(schema.report().held, HeldWrites::None, "{:?}", schema.sizes);
        schema.write(Area::Rows, MIB / 4, 0);
        schema.sizes.counted.bytes = schema.live[0] / 3 * 2;
        schema.vacuum();
    }
    assert!((56 * MIB..58 * MIB).contains(&schema.live[0]), "{:?}", schema.sizes);
    assert!(schema.report().cache_bytes_max < 26 * MIB);
}

#[test]
fn a_full_store_is_vacuumed_again_only_after_deletions() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 61 * MIB, 0);
    schema.vacuum();
    schema.now += Duration::from_hours(1);
    assert!(schema.report().held == HeldWrites::Growing && !schema.wants_vacuum());
    schema.write(Area::Values, 0, 2 * MIB);
    assert!(schema.wants_vacuum());
}

#[test]
fn the_time_for_which_a_store_was_full_does_not_make_the_vacuums_after_evictions_futile() {
    let mut schema = Schema::new();
    schema.sizes.files.rest = 7 * MIB;
    schema.write(Area::Values, 52 * MIB, 0);
    for is_full in [true, true, false] {
        schema.vacuum();
        assert_eq!((schema.report().is_full(), schema.report().waiting()), (is_full, HeldWrites::Growing));
        schema.now += Duration::from_hours(1);
        schema.write(Area::Values, 0, 3 * MIB / 2);
    }
}

#[test]
fn a_cache_that_turns_over_for_ever_is_paced_but_never_refused_and_its_files_stop_growing() {
    const TICK: Duration = Duration::from_millis(100);
    for vacuum_ticks in [1, 50, 1_000] {
        let (mut schema, mut ticks_left) = (Schema::new(), None);
        schema.write(Area::Values, 36 * MIB, 0);
        for _ in 0..20_000 {
            if ticks_left.is_none() && schema.wants_vacuum() {
                schema.allowance.begin_vacuum(schema.now);
                ticks_left = Some(vacuum_ticks);
            }
            let report = schema.report();
            assert!(!report.is_short() && report.held == HeldWrites::None, "{vacuum_ticks}: {report:?}");
            let bytes = (TICK.div_duration_f64(report.pause) * 1024.0).min(MIB as f64) as u64;
            schema.write(Area::Values, bytes, bytes);
            schema.now += TICK;
            ticks_left = ticks_left.map(|left| left - 1);
            if ticks_left.take_if(|left| *left == 0).is_some() {
                schema.end_vacuum();
            }
        }
        assert!(schema.sizes.files.total() <= 52 * MIB && schema.sizes.written > LIMIT, "{vacuum_ticks}");
    }
}

#[test]
fn dead_rows_make_writers_wait_and_only_a_snapshot_has_them_refused() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 52 * MIB, 50 * MIB);
    schema.allowance.begin_vacuum(schema.now);
    assert_eq!((schema.report().waiting(), schema.report().is_short()), (HeldWrites::Growing, false));
    schema.allowance.see_snapshot(true, schema.now);
    assert_eq!(
        (schema.report().waiting(), schema.report().refused()),
        (HeldWrites::None, HeldWrites::Growing)
    );
    schema.write(Area::Values, 4 * MIB, 4 * MIB);
    assert!(schema.report().refused() == HeldWrites::All && !schema.allowance.is_used_up());
    schema.write(Area::Values, 4 * MIB, 4 * MIB);
    assert!(schema.allowance.is_used_up());

    schema.allowance.see_snapshot(false, schema.now);
    schema.end_vacuum();
    assert!(schema.report().held < HeldWrites::All && !schema.allowance.is_used_up());
}

#[test]
fn vacuums_that_make_no_room_end_the_waiting_and_become_rare() {
    let mut schema = Schema::new();
    schema.sizes.files.rest = 53 * MIB;
    schema.write(Area::Rows, 0, 0);
    let began = schema.now;
    while !schema.report().is_blocked {
        schema.now += SECOND;
        assert!(schema.wants_vacuum());
        schema.vacuum();
    }
    assert!((FRUITLESS_TIME_MAX..Duration::from_secs(30)).contains(&(schema.now - began)));
    assert!(!schema.allowance.wants_vacuum(schema.now + FUTILE_RETRY_AFTER - SECOND));
    assert!(schema.allowance.wants_vacuum(schema.now + FUTILE_RETRY_AFTER));
    schema.sizes.files.rest = 40 * MIB;
    schema.write(Area::Rows, 0, 0);
    assert!(!schema.report().is_blocked);
}

#[test]
fn a_start_measures_afresh_and_does_not_raise_the_bound_on_the_files() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 52 * MIB, 50 * MIB);
    schema.restart();
    assert!(schema.wants_vacuum() && schema.report().held == HeldWrites::None);
    schema.write(Area::Values, 4 * MIB, 4 * MIB);
    schema.restart();
    assert_eq!(schema.report().held, HeldWrites::All);
}

#[test]
fn data_above_a_lowered_limit_can_be_deleted() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 200 * MIB, 0);
    schema.restart();
    assert!(!schema.allowance.is_used_up());
    schema.vacuum();
    assert!(schema.report().is_full() && schema.report().held == HeldWrites::Growing);
    assert_eq!(schema.allowance.as_disk().free_bytes, 0);
}

#[test]
fn an_area_is_packed_if_that_is_cheap_or_another_needs_its_space() {
    for (live, free, other, is_packed) in [
        (8, 40, 0, true),
        (30, 20, 0, false),
        (30, 20, 5, true),
        (47, 3, 5, false),
        (49, 6, 0, false),
        (1, 10, 30, false),
    ] {
        let mut schema = Schema::new();
        schema.write(Area::Values, (live + free) * MIB, free * MIB);
        schema.write(Area::Pieces, other * MIB, 0);
        schema.vacuum();
        let packing = schema.allowance.begin_packing(schema.now);
        let expected = is_packed.then_some((Area::Values, live * MIB));
        assert_eq!(packing.map(|it| (it.area, it.live_bytes)), expected, "{live}, {free}, {other}");
    }
}

#[test]
fn packing_that_has_gained_nothing_is_repeated_only_after_a_pause() {
    let mut schema = Schema::new();
    schema.write(Area::Rows, 50 * MIB, 45 * MIB);
    schema.vacuum();
    assert!(schema.allowance.begin_packing(schema.now).is_some());
    schema.allowance.end_packing(schema.now + SECOND);
    let is_begun =
        [8, 9].map(|seconds| schema.allowance.begin_packing(schema.now + seconds * SECOND).is_some());
    assert_eq!(is_begun, [false, true]);
}

#[test]
fn packing_that_has_grown_the_file_is_repeated_only_once_more_space_is_free() {
    let mut schema = Schema::new();
    schema.write(Area::Values, 55 * MIB, 10 * MIB);
    schema.vacuum();
    assert!(schema.allowance.begin_packing(schema.now).is_some());
    schema.sizes.files.areas[Area::Values as usize] += 2 * MIB;
    schema.vacuum();
    schema.allowance.end_packing(schema.now);
    schema.now += Duration::from_hours(1);
    assert_eq!(schema.allowance.begin_packing(schema.now), None);
    schema.write(Area::Values, 0, 5 * MIB);
    schema.vacuum();
    assert!(schema.allowance.begin_packing(schema.now).is_some());
}

#[test]
fn clients_are_held_and_a_vacuum_is_wanted_before_the_store_stops() {
    for vacuumed in 0..80 {
        let mut schema = Schema::new();
        schema.write(Area::Rows, vacuumed * MIB, vacuumed * MIB);
        schema.vacuum();
        while schema.report().held != HeldWrites::All {
            schema.write(Area::Pieces, MIB / 8, MIB / 8);
        }
        assert!(schema.wants_vacuum(), "{vacuumed}");
        schema.write(Area::Pieces, MIB - 1, MIB - 1);
        assert!(!schema.allowance.is_used_up(), "{vacuumed}");
    }
}
