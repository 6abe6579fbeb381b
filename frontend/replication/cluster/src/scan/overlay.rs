//! Brings a page of the workers' keys up to date with the transaction log. Pure.

use std::collections::HashSet;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, KeyFilter, ListedKey, UnixMillis};
use tercet_coordinator::api::RowId;
use tercet_core::transactions::{KeyState, LoggedKey};

use super::listing::Merged;

/// The keys of one page whose state counts instead of the workers'.
pub(super) struct Overlay<'a> {
    /// The logged keys whose state overrides the workers' listing. None of them lies before the start of the page.
    pub(super) logged: Vec<LoggedKey>,
    /// The first logged key that `logged` lacks. The page must end there at the latest.
    pub(super) next: Option<RowId>,
    pub(super) filter: &'a KeyFilter,
    /// The time by which the page judges expiry.
    pub(super) now: UnixMillis,
}

impl<'a> Overlay<'a> {
    /// An overlay that leaves the workers' pages as they are.
    pub(super) fn empty(filter: &'a KeyFilter, now: UnixMillis) -> Self {
        Self { logged: Vec::new(), next: None, filter, now }
    }

    /// Corrects a page, which grows to `limit` keys at most. Its keys are then in no particular order.
    pub(super) fn apply(&self, mut page: Merged, limit: usize) -> Merged {
        let len_max = page.len().max(limit);
        if let Some(next) = self.next.filter(|_| !mutants::on(Mutant::ListingPastLogged)) {
            page.end_at(next);
        }
        let end = page.next;
        let logged = || self.logged.iter().filter(|logged| end.is_none_or(|end| logged.id < end));
        let places: HashSet<_> = logged().map(|logged| (logged.id.partition, logged.id.hash)).collect();
        page.retain(|listed| !places.contains(&listed.place));
        logged().for_each(|logged| self.add(logged, &mut page));
        if page.len() > len_max {
            let mut places =
                Vec::from_iter(page.keys.iter().chain(&page.in_doubt).map(|listed| listed.place));
            let (partition, hash) = *places.select_nth_unstable(len_max).1;
            page.end_at(RowId { partition, hash });
        }
        page
    }

    /// The most keys in doubt that this overlay adds to a page. No worker's answer can settle those.
    pub(super) fn in_doubt_max(&self) -> usize {
        let needs_read = |logged: &&LoggedKey| {
            logged.may_be_void || matches!(logged.state, KeyState::Present { data_type: None, .. })
        };
        self.logged.iter().filter(needs_read).count()
    }

    fn add(&self, logged: &LoggedKey, page: &mut Merged) {
        let LoggedKey { id, ref key, state, may_be_void } = *logged;
        let is_blessed = matches!(state, KeyState::Present { is_blessed: true, .. });
        let listed = |data_type, expires_at| ListedKey {
            is_blessed,
            place: (id.partition, id.hash),
            key: key.clone(),
            data_type,
            expires_at,
        };
        match state {
            _ if may_be_void => page.in_doubt.push(listed(self.presumed_type(), None)),
            KeyState::Present { data_type, expires_at, .. } if state.is_live(self.now) => match data_type {
                Some(data_type) => {
                    page.keys.extend(Some(listed(data_type, expires_at)).filter(|it| self.filter.wants(it)))
                }
                None => page.in_doubt.push(listed(self.presumed_type(), expires_at)),
            },
            KeyState::Present { .. } | KeyState::Absent => {}
        }
    }

    /// The type with which a key is listed if it cannot be read. No caller's filter may drop such a key.
    fn presumed_type(&self) -> DataType {
        self.filter.data_type.or(Content::unreadable().data_type()).unwrap_or(DataType::String)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tercet_common::{Database, Key, PartitionId};

    use super::*;

    const NOW: UnixMillis = UnixMillis(100);

    fn logged(number: usize, content: Content) -> LoggedKey {
        LoggedKey::new(Key::new(Database::ZERO, number.to_string()).unwrap(), &content)
    }

    fn value(number: usize) -> LoggedKey {
        logged(number, Content::string("v", None))
    }

    fn listed(LoggedKey { id, key, .. }: LoggedKey) -> ListedKey {
        ListedKey {
            place: (id.partition, id.hash),
            key,
            data_type: DataType::String,
            expires_at: None,
            is_blessed: false,
        }
    }

    /// The first `limit` keys at or after `from`, and where the rest begins.
    fn page_of(all: &[LoggedKey], from: RowId, limit: usize) -> (Vec<LoggedKey>, Option<RowId>) {
        let mut rest = Vec::from_iter(all.iter().filter(|key| key.id >= from).cloned());
        rest.sort_by_key(|key| key.id);
        let next = rest.get(limit).map(|key| key.id);
        rest.truncate(limit);
        (rest, next)
    }

    #[test]
    fn a_scan_shows_exactly_the_live_keys_wherever_the_pages_of_the_log_and_the_workers_end() {
        let stored = Vec::from_iter((0..40).map(value));
        let deleted = (10..35).map(|number| logged(number, Content::Tombstone));
        let expired = (35..38).map(|number| logged(number, Content::string("v", Some(UnixMillis(1)))));
        let log = Vec::from_iter(deleted.chain(expired).chain((38..90).map(value)));
        let live = BTreeSet::from_iter((0..10).chain(38..90).map(|number| value(number).key));
        for limit in [1, 3, 20, 1_000] {
            let (mut next, mut seen) = (Some(RowId::start_of(PartitionId::MIN)), Vec::new());
            while let Some(from) = next {
                let (logged, logged_next) = page_of(&log, from, limit);
                let (keys, stored_next) = page_of(&stored, from, limit);
                let keys = keys.into_iter().map(listed).collect();
                let page = Overlay { logged, next: logged_next, filter: &KeyFilter::default(), now: NOW }
                    .apply(Merged { keys, in_doubt: Vec::new(), next: stored_next }, limit);
                assert!(page.len() <= limit && page.in_doubt.is_empty());
                seen.extend(page.keys.into_iter().map(|listed| listed.key));
                next = page.next;
            }
            seen.sort();
            assert_eq!(seen, Vec::from_iter(live.clone()), "in pages of {limit}");
        }
    }

    #[test]
    fn a_page_that_goes_past_the_known_logged_keys_is_noticed() {
        assert!(mutants::fails_without(
            Mutant::ListingPastLogged,
            a_scan_shows_exactly_the_live_keys_wherever_the_pages_of_the_log_and_the_workers_end
        ));
    }

    #[test]
    fn a_logged_key_is_read_only_if_the_log_cannot_tell_its_state() {
        let untyped = KeyState::Present { data_type: None, expires_at: None, data_len: 0, is_blessed: false };
        let logged = vec![
            value(0),
            LoggedKey { state: untyped, ..value(1) },
            LoggedKey { may_be_void: true, ..logged(2, Content::Tombstone) },
        ];
        let filter = KeyFilter { data_type: Some(DataType::Hash), ..KeyFilter::default() };
        let page = Merged { keys: Vec::new(), in_doubt: vec![listed(value(0))], next: None };
        let overlay = Overlay { logged, next: None, filter: &filter, now: NOW };
        let page = overlay.apply(page, 10);
        assert_eq!(overlay.in_doubt_max(), 2);
        let as_hash = |number| ListedKey { data_type: DataType::Hash, ..listed(value(number)) };
        assert_eq!((page.keys, page.in_doubt), (Vec::new(), vec![as_hash(1), as_hash(2)]));
    }
}
