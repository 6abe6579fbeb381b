//! Turns hashes, sets and sorted sets, and their edits, into commands for a follower. Each member that an
//! edit has touched is sent once, in its final state.

use bytes::Bytes;
use tercet_common::UnixMillis;
use tercet_common::value::{Field, Hash, Score, Set, SortedSet, Touched};

use crate::target::{Target, word};
use crate::{BEFORE_ALL, FollowerFeatures, Omission};

/// The latest Unix time, in milliseconds, that HPEXPIREAT accepts in every version of Redis. It lies in the
/// year 4199.
const FIELD_EXPIRY_MAX: i64 = (1 << 46) - 1;

pub(crate) fn edit_hash(
    to: &mut Target<'_>,
    after: &Hash,
    touched: &Touched<'_>,
    abilities: FollowerFeatures,
) -> Option<Omission> {
    let (mut put, removed) =
        look_up(touched, |names| after.prefetch(names), |name| after.get(name, BEFORE_ALL));
    let mut omission = None;
    for (_, field) in &mut put {
        if !abilities.field_expiry && field.expires_at.take().is_some() {
            omission = Some(Omission::FieldExpiry);
        }
    }
    put_fields(to, put.into_iter());
    to.each("HDEL", removed);
    omission
}

/// Writes the commands that set these fields of a hash. HSET removes a field's expiry, so each
/// expiring field also gets an HPEXPIREAT.
pub(crate) fn put_fields(to: &mut Target<'_>, fields: impl Iterator<Item = (Bytes, Field)>) {
    let mut expiring = Vec::new();
    let pairs = fields.map(|(name, field)| {
        expiring.extend(field.expires_at.map(|at| (name.clone(), at)));
        [name, field.value]
    });
    to.each_tuple("HSET", pairs);
    for (name, at) in expiring {
        to.command("HPEXPIREAT", &[&word(at.0.clamp(1, FIELD_EXPIRY_MAX)), b"FIELDS", b"1", &name]);
    }
}

pub(crate) fn edit_set(
    to: &mut Target<'_>,
    before: &Set,
    after: &Set,
    touched: &Touched<'_>,
    abilities: FollowerFeatures,
) -> Option<Omission> {
    let (put, removed) = look_up(touched, |names| after.prefetch(names), |name| after.expiry(name));
    let omits = !abilities.member_expiry && put.iter().any(|(_, expires_at)| expires_at.is_some());
    put_members(to, put.iter().map(|(name, at)| (name.clone(), at.filter(|_| abilities.member_expiry))));
    if abilities.member_expiry && before.has_expiries() {
        // Unlike HSET, SADD leaves an expiry as it is.
        for (name, _) in
            put.iter().filter(|(name, at)| at.is_none() && before.expiry(name).flatten().is_some())
        {
            to.command("SPERSIST", &[b"MEMBERS", b"1", name]);
        }
    }
    to.each("SREM", removed);
    omits.then_some(Omission::MemberExpiry)
}

/// Writes the commands that add these members to a set, and give them their expiries.
pub(crate) fn put_members(to: &mut Target<'_>, members: impl Iterator<Item = (Bytes, Option<UnixMillis>)>) {
    let mut expiring = Vec::new();
    let names = members.map(|(name, expires_at)| {
        expiring.extend(expires_at.map(|at| (name.clone(), at)));
        name
    });
    to.each("SADD", names);
    for (name, at) in expiring {
        to.command("SPEXPIREAT", &[&word(at.0.clamp(1, FIELD_EXPIRY_MAX)), b"MEMBERS", b"1", &name]);
    }
}

pub(crate) fn edit_sorted_set(
    to: &mut Target<'_>,
    before: &SortedSet,
    after: &SortedSet,
    touched: &Touched<'_>,
) {
    for ranks in before.ranks_removed(touched).into_iter().rev() {
        to.command("ZREMRANGEBYRANK", &[&word(ranks.start), &word(ranks.end - 1)]);
    }
    let (put, removed) = look_up(touched, |names| after.prefetch(names), |name| after.score(name));
    put_scores(to, put.into_iter());
    to.each("ZREM", removed);
}

pub(crate) fn put_scores(to: &mut Target<'_>, members: impl Iterator<Item = (Bytes, Score)>) {
    // `Debug` gives the fewest digits that read back exactly, with an exponent where that is shorter.
    to.each_tuple("ZADD", members.map(|(name, score)| [format!("{:?}", score.get()).into(), name]));
}

/// Looks up each member that the edits have touched with `get`, after `prefetch` has loaded their pages.
/// Returns the members that exist with their values, and the names of those that do not.
fn look_up<T>(
    touched: &Touched<'_>,
    prefetch: impl FnOnce(&[Bytes]),
    get: impl Fn(&[u8]) -> Option<T>,
) -> (Vec<(Bytes, T)>, Vec<Bytes>) {
    let names: Vec<_> = touched.names().map(Bytes::copy_from_slice).collect();
    prefetch(&names);
    let (mut put, mut removed) = (Vec::new(), Vec::new());
    for name in names {
        match get(&name) {
            Some(found) => put.push((name, found)),
            None => removed.push(name),
        }
    }
    (put, removed)
}
