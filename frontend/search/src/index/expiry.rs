//! Expiry. Dropping a document takes as long as inserting it, so it is done once, in the background. Until
//! then, readers mask what has expired.

use std::borrow::Cow;
use std::sync::Arc;

use roaring::RoaringBitmap;
use tercet_common::UnixMillis;

use super::Index;
use crate::document::FieldValue;

impl Index {
    /// The index without what has expired, only to be read.
    pub(crate) fn as_of(&self, now: UnixMillis) -> Cow<'_, Self> {
        if !self.has_expired(now) {
            return Cow::Borrowed(self);
        }
        let (mut index, mut changed) = (self.clone(), RoaringBitmap::new());
        for column in &mut index.columns {
            let expired = column.expiries.due(now);
            if !expired.is_empty() {
                let column = Arc::make_mut(column);
                changed |= &column.invalid & &expired;
                column.invalid -= &expired;
                column.present -= &expired;
                column.expired = expired;
            }
        }
        changed.iter().for_each(|number| index.update_visibility(number));
        let (expired, documents) = (self.documents.expiries.due(now), Arc::make_mut(&mut index.documents));
        *Arc::make_mut(&mut documents.visible) -= &expired;
        documents.hidden -= &expired;
        Cow::Owned(index)
    }

    /// How many keys and fields [`Self::as_of`] has to mask.
    pub(crate) fn count_expired(&self, now: UnixMillis) -> usize {
        let fields = self.columns.iter().map(|column| &column.expiries);
        fields.chain([&self.documents.expiries]).map(|times| times.count_due(now)).sum()
    }

    /// Makes a key count as expired at any time, which is quicker than to remove it.
    pub fn mark_expired(&mut self, key: &[u8]) {
        if let Some(number) = self.documents.keys.find(key) {
            Arc::make_mut(&mut self.documents).expiries.set(number, &[UnixMillis(i64::MIN)]);
        }
    }

    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.next_expired(now).is_some()
    }

    /// Drops up to `count_max` expired keys and hash fields, and says whether there are more.
    pub fn expire(&mut self, now: UnixMillis, count_max: usize) -> bool {
        for _ in 0..count_max {
            match self.next_expired(now) {
                None => return false,
                Some((number, None)) => self.remove_number(number),
                Some((number, Some(field))) => {
                    Arc::make_mut(&mut self.columns[field]).set(number, &FieldValue::default());
                    self.update_visibility(number);
                }
            }
        }
        self.has_expired(now)
    }

    /// A document, and its field if only that has expired.
    fn next_expired(&self, now: UnixMillis) -> Option<(u32, Option<usize>)> {
        let fields = self.columns.iter().enumerate().map(|(field, column)| (&column.expiries, Some(field)));
        std::iter::once((&self.documents.expiries, None)).chain(fields).find_map(|(expiries, field)| {
            let (number, time) = expiries.lowest()?;
            time.is_over(now).then_some((number, field))
        })
    }
}
