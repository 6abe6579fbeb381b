//! Valkey's rules for databases: `db=0,2`, `alldbs` and `resetdbs`.

use std::collections::BTreeSet;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_commands::DatabaseOperation::{FlushAll, Swap};
use tercet_commands::{Property, parse_i64};
use tercet_common::Database;
use tercet_table::Entry;

use super::{Denial, RuleError};

/// The databases that a selector allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Databases {
    All,
    Only(BTreeSet<i64>),
}

/// The databases on which one call works.
pub(crate) enum Needed {
    All,
    Numbers(SmallVec<i64, 2>),
}

impl Databases {
    /// Parses the numbers behind `db=`. They need not exist, since the setting `databases` may grow.
    pub(crate) fn parse(list: &[u8]) -> Result<Self, RuleError> {
        let number = |text: &[u8]| {
            let number = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
            let is_in_range = |number: &i64| (0..=i32::MAX.into()).contains(number);
            Some(number.ok_or(RuleError::Syntax)?).filter(is_in_range).ok_or(RuleError::DatabaseOutOfRange)
        };
        list.split(|byte| *byte == b',').map(number).collect::<Result<_, _>>().map(Self::Only)
    }

    /// Returns the rule that gives a new selector these databases. It has all of them without one.
    pub(crate) fn rule(&self) -> Option<Vec<u8>> {
        let Self::Only(numbers) = self else { return None };
        let list = Vec::from_iter(numbers.iter().map(i64::to_string)).join(",");
        Some(if list.is_empty() { b"resetdbs".to_vec() } else { format!("db={list}").into() })
    }

    pub(crate) fn check(&self, needed: &Needed) -> Result<(), Denial> {
        let missing = match (self, needed) {
            (Self::All, _) => None,
            (Self::Only(_), Needed::All) => Some("*".to_owned()),
            (Self::Only(allowed), Needed::Numbers(numbers)) => {
                numbers.iter().find(|number| !allowed.contains(number)).map(i64::to_string)
            }
        };
        missing.map_or(Ok(()), |name| Err(Denial::Database(name.into())))
    }
}

impl Needed {
    /// Finds the databases of a call with these arguments, from a client that has `selected` one. A malformed number
    /// needs no permission, since the command refuses it.
    pub(crate) fn of(entry: &Entry, args: &[Bytes], has_keys: bool, selected: Database) -> Self {
        let operation = entry.database_operation();
        if operation == Some(FlushAll)
            || entry.is(Property::ReadsAllKeys)
            || entry.is(Property::ChangesAllKeys)
        {
            return Self::All;
        }
        let mut numbers = SmallVec::new();
        let mut add = |word: Option<&Bytes>| numbers.extend(word.and_then(|word| parse_i64(word)));
        if entry.is(Property::SelectsDatabase) || operation == Some(Swap) {
            args.iter().take(2).for_each(|word| add(Some(word)));
            return Self::Numbers(numbers);
        }
        if entry.is(Property::MovesToDatabase) {
            add(args.get(1));
        }
        if entry.is(Property::CopiesToDatabase) {
            let options = args.windows(2).skip(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"db"));
            options.for_each(|pair| add(pair.last()));
        }
        let runs_code = entry.spec.properties.iter().any(|property| matches!(property, Property::Runs(_)));
        // Search indexes cover database 0, whichever is selected.
        if entry.spec.group == "search" {
            numbers.push(0);
        } else if has_keys || operation.is_some() || runs_code || entry.is(Property::ShowsKeysOfSlot) {
            numbers.push(selected.get().into());
        }
        Self::Numbers(numbers)
    }
}
