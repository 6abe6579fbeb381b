//! Converts health symptoms to and from the wire, and limits their number and the length of their texts.

use tercet_monitoring::symptom::{Name, Symptom};

use crate::v1;

const SYMPTOMS_MAX: usize = 32;
const TEXT_CHARS_MAX: usize = 400;

pub fn to_wire(symptoms: &[Symptom]) -> Vec<v1::Symptom> {
    let one = |it: &Symptom| v1::Symptom {
        name: it.name.as_str().to_owned(),
        part: tidy(&it.part),
        cause: tidy(&it.cause),
    };
    symptoms.iter().take(SYMPTOMS_MAX).map(one).collect()
}

/// Decodes the symptoms from another process, and leaves out those whose names this release does not know.
pub fn from_wire(symptoms: &[v1::Symptom]) -> Vec<Symptom> {
    let one = |it: &v1::Symptom| {
        Some(Symptom { name: Name::parse(&it.name)?, part: tidy(&it.part), cause: tidy(&it.cause) })
    };
    symptoms.iter().take(SYMPTOMS_MAX).filter_map(one).collect()
}

/// Truncates a symptom's text and replaces its control characters. The text ends up in logs and terminals, and may
/// quote the name that an SQL client has given itself.
pub(crate) fn tidy(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
