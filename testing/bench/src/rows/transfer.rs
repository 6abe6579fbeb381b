//! Keys a second of `tercet export`, and of `tercet import` and `tercet restore` into a new cluster.

use std::time::Instant;

use anyhow::{Context, ensure};

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::Target;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::sample::Sample;
use crate::systems::tercet::Tercet;

impl Bench<'_> {
    pub(super) async fn restore(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let mut source = Tercet::archiving(self.place, WORKERS).await?;
        let file = self.export(&mut source, report).await?;
        let archive = source.archive.as_ref().context("it has an archive")?.path().to_string_lossy();
        for _ in 0..self.settings.rounds {
            self.load("import", &file, report).await?;
            self.load("restore", &archive, report).await?;
        }
        report.compare("restore", "import", "1/s", Some(target));
        Ok(())
    }

    /// Fills the cluster, exports it and stops it. The file lasts as long as `source`.
    async fn export(&self, source: &mut Tercet, report: &mut Report) -> anyhow::Result<String> {
        let file = source.up.dir().join("keys.rdb").display().to_string();
        source.fill(Work::new(Command::Set, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys)).await?;
        self.time_and_stop(source, "export", &file, report).await?;
        Ok(file)
    }

    async fn load(&self, command: &str, path: &str, report: &mut Report) -> anyhow::Result<()> {
        self.time_and_stop(&mut Tercet::start(self.place, WORKERS).await?, command, path, report).await
    }

    async fn time_and_stop(
        &self,
        tercet: &mut Tercet,
        command: &str,
        path: &str,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        tercet.check_durable().await?;
        let (keys, begun) = (self.settings.keys, Instant::now());
        let output = tercet.up.tercet(&[command, path, "--json"]).await?;
        let sample = Sample::of(keys, begun.elapsed());
        ensure!(serde_json::from_str::<serde_json::Value>(&output)?["keys"] == keys, "{command}: {output}");
        report.add(command, "1/s", sample.per_second);
        report.sample(command, sample);
        tercet.end().await
    }
}
