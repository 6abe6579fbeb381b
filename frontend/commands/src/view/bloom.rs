//! Typed access to Bloom filters, which have no empty value to begin with.

use tercet_common::Value;
use tercet_common::value::Bloom;

use super::View;
use crate::CommandError;

impl View<'_> {
    /// Fails unless all workers can store Bloom filters. Call it before creating a filter: an earlier
    /// release's worker would accept it into the transaction log, and then refuse its row at every
    /// checkpoint.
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

    /// Returns the Bloom filter of key number `at`, to be changed in place. Returns `None` for a missing key,
    /// and `WRONGTYPE` for another type.
    pub fn bloom_mut(&mut self, at: usize) -> Result<Option<&mut Bloom>, CommandError> {
        self.bloom(at)?;
        Ok(match self.slot_mut(at).entry.as_mut().map(|entry| &mut entry.value) {
            Some(Value::Bloom(bloom)) => Some(bloom),
            _ => None,
        })
    }
}
