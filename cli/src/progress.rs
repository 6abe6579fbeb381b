//! The output of `tercet up`, `drain` and `scrub`: a spinner with the current step on a terminal, plain
//! lines elsewhere.
//!
//! Write errors are ignored, so that a closed pipe (`tercet up | head`) does not stop the cluster.

use std::cell::RefCell;
use std::io::IsTerminal;
use std::rc::Rc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tercet_cli::output;
use tercet_coordinator::status::ChangeStatus;

const STEP: &str = "{spinner} {msg} ({elapsed})";
const CHANGE: &str = "{msg} {wide_bar} {percent} %";

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The spinner or progress bar. It is `None` if standard output is not a terminal, or with `--json`.
    spinner: Option<ProgressBar>,
    /// The last update that was printed as a line.
    told: Rc<RefCell<String>>,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let spinner = (std::io::stdout().is_terminal() && !output::is_json()).then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
            shape(&bar, STEP);
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { spinner, told: Rc::default() }
    }

    /// Shows the current step.
    pub(crate) fn step(&self, text: &str) {
        match self.bar(STEP) {
            Some(bar) => bar.set_message(text.to_owned()),
            None => output::message(text),
        }
    }

    /// Shows a polled status as the current step. Without a terminal, a line is printed only when the text has changed.
    pub(crate) fn news(&self, text: &str) {
        if self.spinner.is_some() || *self.told.borrow() != text {
            text.clone_into(&mut self.told.borrow_mut());
            self.step(text);
        }
    }

    /// Shows a ring change's progress: as a bar on a terminal, otherwise as a line per advance.
    pub(crate) fn change(&self, change: &ChangeStatus) {
        let text = format!("{}: {} of {} partitions copied", change.what, change.copied, change.copies);
        let obstacle = change.obstacle().map_or_default(|obstacle| format!("; {obstacle}"));
        self.advance(text + &obstacle, change.copied, change.copies);
    }

    /// Shows that `done` of `total` units are finished: as a bar on a terminal, and otherwise by printing `text` if it
    /// has changed.
    pub(crate) fn advance(&self, text: String, done: usize, total: usize) {
        match self.bar(CHANGE) {
            Some(bar) => {
                bar.set_length(total as u64);
                bar.set_position(done as u64);
                bar.set_message(text);
            }
            None => self.news(&text),
        }
    }

    /// Whether the output is a terminal, and so can show animations.
    pub(crate) fn is_live(&self) -> bool {
        self.spinner.is_some()
    }

    /// Returns the progress bar in the style of `template`, restarted if it had finished. Returns `None` without a
    /// terminal.
    fn bar(&self, template: &str) -> Option<&ProgressBar> {
        let bar = self.spinner.as_ref()?;
        if bar.is_finished() {
            bar.reset();
        }
        shape(bar, template);
        Some(bar)
    }

    /// Prints a line that stays on the screen.
    pub(crate) fn say(&self, text: &str) {
        match &self.spinner {
            Some(bar) => bar.suspend(|| output::message(text)),
            None => output::message(text),
        }
    }

    /// Ends the spinner; [`Progress::say`] still works.
    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.spinner {
            bar.finish_and_clear();
        }
    }
}

fn shape(bar: &ProgressBar, template: &str) {
    // The templates are constants; a wrong one would show in any run.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}
