//! Search. Vector indexes are measured in this process, like the libraries that they are compared
//! with. Everything else goes through a cluster.

mod documents;
mod failover;
mod index;
mod vectors;

pub(super) use self::documents::wait_for_count;
use super::{Bench, Report};
use crate::figure::{Figure, Target};
use crate::load::documents::GROUP;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Search {
    Exact(Target),
    Hnsw(Target),
    Queries { to_mget: Target, to_postgres: Target },
    Writes(Target),
    Failover,
}

impl Search {
    /// Estimates the duration of one round of this row, as a number of ordinary measurements.
    pub(super) fn measurements(self) -> usize {
        match self {
            Self::Exact(_) => 1,
            Self::Writes(_) => 3,
            Self::Queries { .. } | Self::Failover => 9,
            Self::Hnsw(_) => 20,
        }
    }
}

impl Bench<'_> {
    pub(super) async fn search(&self, row: Search, report: &mut Report) -> anyhow::Result<()> {
        // Documents come in whole groups.
        let count = self.settings.keys.next_multiple_of(GROUP);
        report.wide = true;
        match row {
            Search::Exact(target) => self.exact_knn(count, target, report).await,
            Search::Hnsw(target) => self.hnsw(count, target, report).await,
            Search::Queries { to_mget, to_postgres } => {
                self.queries(count, to_mget, to_postgres, report).await
            }
            Search::Writes(target) => self.indexed_writes(count, target, report).await,
            Search::Failover => Box::pin(self.search_failover(report)).await,
        }
    }
}

/// Adds the ratio of each figure in this unit to a fixed goal.
fn compare_with_goal(report: &mut Report, unit: &'static str, goal: f64, target: Target) {
    for figure in report.figures.clone().iter().filter(|figure| figure.unit == unit) {
        let goal = Figure::new(format!("{goal} {unit}"), unit, vec![goal; figure.values.len()]);
        report.ratio(figure, &goal, Some(target));
    }
}
