//! GET and PUT over REST against GET and SET over RESP, in turn on one cluster.

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::Target;
use crate::load::http::Request;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::sample::Sample;
use crate::systems::tercet::Tercet;

/// Values with a type come last, because a PUT that removes a type costs as much as one that sets
/// it.
const PAIRS: [(Request, Command); 3] =
    [(Request::Get, Command::Get), (Request::Put, Command::Set), (Request::TypedPut, Command::Set)];

impl Bench<'_> {
    pub(super) async fn rest(&mut self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let work = Work::new(Command::Set, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        let mut tercet = Tercet::start(self.place, WORKERS).await?;
        tercet.fill(work).await?;
        // Filling has cached the values, but not yet that they have no content type.
        tercet.measure(Work { command: Command::Rest(Request::Get), ..work }, self.settings.span).await?;
        for (request, command) in PAIRS {
            let beside = format!("{} beside {}", command.name(), request.name());
            let both = [(request.name(), Command::Rest(request)), (&*beside, command)];
            for n in 1..=self.settings.rounds {
                for (name, command) in both {
                    let sample = tercet.measure(Work { command, ..work }, self.settings.span).await?;
                    self.progress.say(&format!("{} {n}: {name}: {:.0}/s", report.row, sample.per_second));
                    report.sample(name, sample);
                }
            }
            let [of, to] = both.map(|(name, _)| report.figure(name, "1/s", |s: &Sample| Some(s.per_second)));
            report.ratio(&of, &to, Some(target));
        }
        tercet.end().await
    }
}
