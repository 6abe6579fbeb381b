//! The status of a search index, as operators see it: its size, the progress of its build, and any failure.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct IndexStatus {
    pub name: String,
    pub documents: usize,
    pub bytes: usize,
    /// The progress of the index's build, from 0 to 1, or `None` if it is not being built.
    pub progress: Option<f64>,
    /// The error with which searches fail, if it is one that waiting does not cure.
    pub failure: Option<String>,
}

impl fmt::Display for IndexStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, documents, bytes, progress, failure } = self;
        match (failure, progress) {
            (Some(failure), _) => write!(f, "index {name} cannot be searched: {failure}"),
            (None, Some(share)) => write!(f, "index {name} is being built: {:.0} %", share * 100.0),
            (None, None) => {
                write!(f, "index {name} has {documents} documents in {} MiB", bytes.div_ceil(1 << 20))
            }
        }
    }
}
