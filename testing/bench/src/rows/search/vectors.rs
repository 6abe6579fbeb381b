//! Vector indexes beside faiss and hnswlib, which the scripts in `search/` run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::de::DeserializeOwned;
use tercet_vectors::Hnsw;
use tokio::sync::oneshot;

use super::compare_with_goal;
use super::index::{Data, Index, QUERIES, RECALL, Speed};
use crate::figure::Target;
use crate::rows::{Bench, Report};
use crate::systems::command::{command, finish};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/search");
const SCRIPT_DEADLINE: Duration = Duration::from_hours(1);
const EMBEDDING_DIMENSIONS: usize = 384;
const RATE: &str = "1/s of processor time";

impl Bench<'_> {
    pub(super) async fn exact_knn(
        &self,
        count: u64,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let data = self.embeddings(count).await?;
        for _ in 0..self.settings.rounds {
            self.exact_round(&data, report).await?;
        }
        compare(report, &data, "exact", "faiss", target);
        Ok(())
    }

    pub(super) async fn hnsw(&self, count: u64, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let data = self.embeddings(count).await?;
        for round in 0..self.settings.rounds {
            let (index, ef) = self.hnsw_round(&data, report).await?;
            // Every round builds the same graph.
            if round == 0 {
                for trial in on_thread(move || Ok(index.trials(ef))).await? {
                    report.add(trial.name, RATE, trial.queries);
                    report.add(trial.name, "% recall", 100.0 * trial.recall);
                }
            }
        }
        compare(report, &data, "inserts", "hnswlib", target);
        compare(report, &data, "queries", "hnswlib", target);
        compare_with_goal(report, "% recall", 100.0 * RECALL, Target::AtLeast(1.0));
        Ok(())
    }

    async fn exact_round(&self, data: &Data, report: &mut Report) -> anyhow::Result<()> {
        let copy = data.clone();
        let ours = on_thread(move || Ok(Index::build(&copy, None)?.exact_rate())).await?;
        report.add(&label(data, "exact", "Tercet"), RATE, ours);
        report.add(&label(data, "exact", "faiss"), RATE, self.rival("faiss", data).await?);
        Ok(())
    }

    /// Measures one round of Tercet's HNSW index and of hnswlib. Returns Tercet's index, and the `ef` at which it was
    /// timed.
    async fn hnsw_round(&self, data: &Data, report: &mut Report) -> anyhow::Result<(Index, usize)> {
        let copy = data.clone();
        let build = move || Index::build(&copy, Some(Hnsw::default())).map(|index| (index.speed(), index));
        let (ours, index) = on_thread(build).await?;
        let theirs: Speed = self.rival("hnswlib", data).await?;
        for (system, speed) in [("Tercet", &ours), ("hnswlib", &theirs)] {
            report.add(&label(data, "inserts", system), RATE, speed.inserts);
            let queries = label(data, "queries", system);
            report.add(&queries, RATE, speed.queries);
            report.add(&queries, "% recall", 100.0 * speed.recall);
            report.add(&queries, "ef", speed.ef as f64);
        }
        report.add(
            &label(data, "inserts", "Tercet"),
            "bytes each",
            (index.vectors.memory() / data.documents) as f64,
        );
        Ok((index, ours.ef))
    }

    /// Returns a file with the embeddings of `count` documents and of the queries, computing those that no earlier run
    /// has left.
    async fn embeddings(&self, count: u64) -> anyhow::Result<Data> {
        let (path, documents) = (self.search_dir()?.join("embeddings.f32"), count as usize);
        self.script(&["embed"], &path, &[QUERIES + documents]).await?;
        Ok(Data { path, dimensions: EMBEDDING_DIMENSIONS, documents })
    }

    async fn rival<T: DeserializeOwned>(&self, name: &str, data: &Data) -> anyhow::Result<T> {
        let output =
            self.script(&["rivals", name], &data.path, &[data.dimensions, QUERIES, data.documents]).await?;
        serde_json::from_str(&output).with_context(|| format!("{name} printed {output}"))
    }

    async fn script(&self, words: &[&str], file: &Path, numbers: &[usize]) -> anyhow::Result<String> {
        let mut run = command(Path::new(SCRIPTS).join("run"));
        run.arg(self.search_dir()?).args(words).arg(file).args(numbers.iter().map(usize::to_string));
        finish(&mut run, SCRIPT_DEADLINE).await
    }

    fn search_dir(&self) -> std::io::Result<PathBuf> {
        std::path::absolute(self.args.search_dir.clone().unwrap_or_else(|| Path::new(SCRIPTS).join("data")))
    }
}

fn label(data: &Data, work: &str, system: &str) -> String {
    format!("{} vectors, {work}: {system}", data.documents)
}

fn compare(report: &mut Report, data: &Data, work: &str, rival: &str, target: Target) {
    report.compare(&label(data, work, "Tercet"), &label(data, work, rival), RATE, Some(target));
}

/// Runs `work` on a thread of its own. Unlike the runtime's blocking threads, that thread does not delay the exit after
/// Ctrl-C.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    result.await.context("the measurement panicked")?
}
