//! Typed access to Bloom filters, which have no empty value to begin with.

use tercet_common::Value;
use tercet_common::value::Bloom;

use super::View;
use crate::CommandError;

impl View<'_> {
    /// Must precede the creation of a filter. An earlier release's worker would accept it into the
    /// transaction log, and then refuse its row at every checkpoint.
    pub(crate) fn admit_bloom(&self) -> Result<(), CommandError> {
        if self.server.refuses_bloom_filters() {
            return Err(CommandError::text("ERR upgrade all workers before creating a Bloom filter"));
        }
        Ok(())
    }

    pub fn bloom(&self, at: usize) -> Result<Option<&Bloom>, CommandError> {
        match self.entry(at).map(|entry| &entry.value) {
            None => Ok(None),
            Some(Value::Bloom(bloom)) => Ok(Some(bloom)),
            Some(_) => Err(CommandError::WRONG_TYPE),
        }
    }

    /// To be changed in place.
    pub fn bloom_mut(&mut self, at: usize) -> Result<Option<&mut Bloom>, CommandError> {
        self.bloom(at)?;
        Ok(match self.slot_mut(at).entry.as_mut().map(|entry| &mut entry.value) {
            Some(Value::Bloom(bloom)) => Some(bloom),
            _ => None,
        })
    }
}
