//! The report of `tercet doctor`: a list of findings, each with a level, a subject and advice, printed as text or JSON.

pub(crate) mod machine;

use std::fmt::{self, Display};

use clap::builder::styling::{AnsiColor, Style};
use serde::Serialize;
use tercet_cli::output;

use crate::secrecy::without_secrets;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Ok,
    Warning,
    Problem,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    subject: String,
    finding: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    advice: String,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report(Vec<Finding>);

impl Report {
    pub(crate) fn ok(&mut self, subject: &str, finding: impl Display) {
        self.add(Level::Ok, subject, finding, "");
    }

    pub(crate) fn warning(&mut self, subject: &str, finding: impl Display, advice: &str) {
        self.add(Level::Warning, subject, finding, advice);
    }

    /// Adds a finding at the level of a problem. `advice` may be empty if the finding itself says what to do.
    pub(crate) fn problem(&mut self, subject: &str, finding: impl Display, advice: &str) {
        self.add(Level::Problem, subject, finding, advice);
    }

    /// Reports the error in the settings, or that they are valid.
    pub(crate) fn settings(&mut self, error: Option<anyhow::Error>) {
        match error {
            Some(error) => self.problem("settings", error, ""),
            None => self.ok("settings", "valid"),
        }
    }

    pub(crate) fn add(&mut self, level: Level, subject: &str, finding: impl Display, advice: &str) {
        let advice = if level == Level::Ok { String::new() } else { advice.to_owned() };
        let finding = without_secrets(format!("{finding:#}"));
        self.0.push(Finding { level, subject: subject.to_owned(), finding, advice });
    }

    pub(crate) fn has_problem(&self) -> bool {
        self.levels().contains(&Level::Problem)
    }

    pub(crate) fn levels(&self) -> Vec<Level> {
        self.0.iter().map(|finding| finding.level).collect()
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.0.iter().map(|finding| finding.subject.len()).max().unwrap_or_default();
        let has_color = output::has_color(&std::io::stdout());
        for Finding { level, subject, finding, advice } in &self.0 {
            let (word, color) = match level {
                Level::Ok => ("ok", AnsiColor::Green),
                Level::Warning => ("warning", AnsiColor::Yellow),
                Level::Problem => ("PROBLEM", AnsiColor::Red),
            };
            let style = if has_color { color.on_default() } else { Style::new() };
            writeln!(f, "{style}{word:7}{style:#}  {subject:width$}  {finding}")?;
            if !advice.is_empty() {
                writeln!(f, "{:7}  {:width$}  → {advice}", "", "")?;
            }
        }
        let count = |level| self.0.iter().filter(|finding| finding.level == level).count();
        write!(f, "problems: {}, warnings: {}", count(Level::Problem), count(Level::Warning))
    }
}
