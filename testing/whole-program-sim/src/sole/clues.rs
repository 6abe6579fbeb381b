//! The facts by which `tercet serve` notices a copy or a restore. A run that withholds one must end in a violation, which
//! shows that the scenes' checks can fail.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Clue {
    /// The store reports no home, so a dump passes for a physical clone.
    Home,
    /// The store does not name the run of its server, so a physical clone passes for the original.
    Server,
    /// A change feed resumes with a cursor that names no boot of the worker.
    Boot,
    /// The database forgets the notice of a loss.
    Loss,
}
