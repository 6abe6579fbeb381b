//! Puts members in the order in which a [`Set`] of them would list them, mostly without building that set.
//!
//! The limits here mirror those of [`Set`]. The tests of [`crate::sieve`] compare the two orders.

use bytes::Bytes;
use tercet_common::value::Set;

use crate::parse_i64;

/// The most members of a set that lists integers in ascending order.
const INTEGERS_MAX: usize = 512;
/// The most members of a set that keeps the order of insertion. A larger one is sorted by hash.
const LISTED_MAX: usize = 128;
/// A total length of members with which a set is sure to keep the order of insertion.
const LISTED_BYTES: usize = 64 * 1024;

/// Orders distinct members as a set does to which they are added one by one.
pub(super) fn of_distinct(mut members: Vec<Bytes>) -> Vec<Bytes> {
    if members.len() <= LISTED_MAX && members.iter().map(Bytes::len).sum::<usize>() <= LISTED_BYTES {
        let integers = members.iter().map_while(|member| parse_i64(member)).count();
        sort_if_integers(&mut members[..integers]);
    } else if !sort_if_integers(&mut members) {
        return Set::from_iter(members).iter().collect();
    }
    members
}

/// Does the same as [`of_distinct`] for members that come from one set, in its order.
pub(super) fn of_subset(mut members: Vec<Bytes>) -> Vec<Bytes> {
    if members.len() <= LISTED_MAX {
        return of_distinct(members);
    }
    // Unless they are few integers, so many members are sorted by hash in both sets.
    sort_if_integers(&mut members);
    members
}

/// Sorts the members by value if they are few and all are integers, and returns whether they are.
pub(super) fn sort_if_integers(members: &mut [Bytes]) -> bool {
    let are_integers =
        members.len() <= INTEGERS_MAX && members.iter().all(|member| parse_i64(member).is_some());
    if are_integers {
        members.sort_by_cached_key(|member| parse_i64(member));
    }
    are_integers
}
