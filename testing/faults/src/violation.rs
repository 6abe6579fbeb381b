//! The violations that a run can find.

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Class {
    /// An acknowledged write is missing at the end.
    Lost,
    /// A key's history is not linearizable, or a command got an impossible reply.
    Wrong,
    /// The linearizability check ran out of budget.
    Undecided,
    /// The copies of a key are not equal.
    Unequal,
    /// Commands failed under a fault that clients should not notice.
    Failed,
    /// The cluster was not whole in time after a fault.
    Unhealed,
    /// No condition named the fault, or one stayed without a fault.
    Untrue,
    /// The fault could not be injected or undone, so the run proves nothing.
    Broken,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Violation {
    pub(crate) class: Class,
    /// The key that the violation concerns, if it concerns one.
    pub(crate) key: Option<String>,
    pub(crate) text: String,
    /// The full details, for the evidence file.
    #[serde(skip)]
    pub(crate) story: String,
}

impl Violation {
    pub(crate) fn new(class: Class, text: impl Into<String>) -> Self {
        Self { class, key: None, text: text.into(), story: String::new() }
    }

    pub(crate) fn of_key(class: Class, key: &str, text: impl Into<String>, story: String) -> Self {
        Self { class, key: Some(key.to_owned()), text: text.into(), story }
    }
}
