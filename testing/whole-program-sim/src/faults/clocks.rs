//! The fault `ClockStep`, which sets a machine's wall clock wrong and later puts it right. All steps of a seed hit the
//! same machine, because a part that is out of touch could otherwise know of two wrong clocks at once.

use std::sync::Arc;

use tokio::time::sleep;

use super::Fault;
use crate::clients::lifetimes::watch_across;
use crate::os::random::{chance, millis};
use crate::run::Run;
use crate::trace::note;
use crate::world::Action;

const HOUR_MILLIS: f64 = 3_600_000.0;
const STEP_MILLIS_MAX: f64 = 400.0 * 24.0 * HOUR_MILLIS;
/// The largest error of a clock that is only slightly wrong. Frontends believe such a clock.
const SLIGHT_MILLIS_MAX: f64 = 4_500.0;

pub(crate) fn set_wrong(run: &Run) {
    let size = match run.scenario.wrong_clock.is_slight {
        true => millis(300.0, SLIGHT_MILLIS_MAX),
        false => millis(if chance(0.5) { 2_000.0 } else { HOUR_MILLIS }, STEP_MILLIS_MAX),
    };
    let size = size.as_millis() as i64;
    let (machine, error_millis) = (run.scenario.wrong_clock.machine, if chance(0.6) { size } else { -size });
    note!("FAULT ClockStep of {} begins, by {error_millis:+} ms", run.scenario.name(machine));
    run.act(machine, Action::SetClock { error_millis });
}

pub(super) async fn step(run: &Arc<Run>) {
    let machine = run.scenario.wrong_clock.machine;
    watch_across(run, || set_wrong(run)).await;
    if run.scenario.wrong_clock.comes_with_restart {
        run.shelters.strike(machine).await;
        note!("FAULT ClockStep restarts {}", run.scenario.name(machine));
        run.act(machine, Action::Kill);
        run.act(machine, Action::Start);
    }
    sleep(Fault::ClockStep.draw_length()).await;
    run.announce();
    note!("FAULT ClockStep ends");
    watch_across(run, || run.act(machine, Action::SetClock { error_millis: 0 })).await;
}
