//! The faults of the row `soak`, and their schedule.

use std::time::Duration;

use anyhow::Context;
use tercet_harness::up::Up;

/// The time from one fault to the next in a long run.
const PERIOD: Duration = Duration::from_mins(2);

/// A fault kills one part of the cluster, which is started again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    ActiveFrontend,
    Worker,
    Database,
    Standby,
}

impl Fault {
    /// Returns the name of the part to kill. The same worker and the same database are killed each time, so that the
    /// other workers run long enough to show a leak.
    pub(super) async fn victim(self, up: &Up) -> anyhow::Result<String> {
        match self {
            Self::Worker => Ok("w2".to_owned()),
            Self::Database => Ok("w3-db".to_owned()),
            Self::ActiveFrontend | Self::Standby => {
                let mut frontends = up.status().await?.frontends.0.into_iter();
                let found = frontends.find(|frontend| frontend.active == (self == Self::ActiveFrontend));
                Ok(found.context("the status lists no such frontend")?.name)
            }
        }
    }
}

/// Returns the faults of a run, each with the times of its kill and its healing, counted from the start. A run of less
/// than ten minutes has a shorter period, so that each kind of fault occurs once.
pub(super) fn schedule(lasting: Duration) -> impl Iterator<Item = (Fault, [Duration; 2])> {
    let period = PERIOD.min(lasting / 5);
    let rotation =
        [Fault::ActiveFrontend, Fault::Worker, Fault::Database, Fault::Standby].into_iter().cycle();
    let times = (1..).map(move |nth| [period * nth, period * nth + period / 6]);
    rotation.zip(times.take_while(move |[_, healed]| *healed < lasting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_rotate_every_two_minutes_and_faster_in_a_short_run() {
        let of = |seconds| {
            let faults = schedule(Duration::from_secs(seconds));
            Vec::from_iter(faults.map(|(fault, times)| (fault, times.map(|time| time.as_secs()))))
        };
        let (hour, minute) = (of(3_600), of(60));
        assert_eq!(
            (hour.len(), hour[1], hour[4].0),
            (29, (Fault::Worker, [240, 260]), Fault::ActiveFrontend)
        );
        assert_eq!((minute.len(), minute[3]), (4, (Fault::Standby, [48, 50])));
    }
}
