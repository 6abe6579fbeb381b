//! SORT, and SORT_RO without `STORE`.

mod order;
mod pattern;

use std::ops::Range;

use bytes::Bytes;
use hashbrown::HashSet;
use tercet_common::value::List;
use tercet_common::{UnixMillis, Value};

use self::order::Order;
use self::pattern::Pattern;
use super::{
    Access, Args, Call, Category, Command, CommandError, Entry, Event, Flag, KeyFlags, KeyPlace, KeySpec,
    KeyUse, Keys, Property, Reply, Syntax, Tips, View,
};

/// The command table's rows for SORT and SORT_RO.
pub static COMMANDS: &[&Command] = &[&SORT, &SORT_RO];

static SORT: Command = Command {
    name: "sort",
    arity: -2,
    syntax: Syntax(
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]",
    ),
    flags: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
    keys: Keys(&[
        KeySpec::at(1, KeyFlags::READ),
        KeySpec::new(KeyPlace::Unknown, KeyFlags::READ).noting(BY_AND_GET_NOTES),
        KeySpec::new(KeyPlace::Unknown, KeyFlags::REPLACE).noting(STORE_NOTES),
    ]),
    tips: Tips::None,
    categories: &[Category::Set, Category::SortedSet, Category::List, Category::Dangerous],
    properties: &[Property::ReadsKeysByPattern],
    group: "generic",
    summary: "Sorts the elements in a list, a set, or a sorted set, optionally storing the result.",
    since: "1.0.0",
    complexity: "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the \
                 number of returned elements. When the elements are not sorted, complexity is O(N).",
    notes: "",
    subcommands: &[],
    run: Some(|args| call(args, true)),
};

static SORT_RO: Command = Command {
    name: "sort_ro",
    syntax: Syntax("key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]"),
    flags: &[Flag::ReadOnly, Flag::MovableKeys],
    keys: Keys(&[
        KeySpec::at(1, KeyFlags::READ),
        KeySpec::new(KeyPlace::Unknown, KeyFlags::READ).noting(BY_AND_GET_NOTES),
    ]),
    tips: Tips::None,
    summary: "Returns the sorted elements of a list, a set, or a sorted set.",
    since: "7.0.0",
    run: Some(|args| call(args, false)),
    ..SORT
};

const BY_AND_GET_NOTES: &str = "For the optional BY/GET keyword. It is marked 'unknown' because the key \
                                names derive from the content of the key we sort";
const STORE_NOTES: &str = "For the optional STORE keyword. It is marked 'unknown' because the keyword can \
                           appear anywhere in the argument array";

struct Options {
    /// The order to sort by. It is `None` if the BY pattern names no key, and then nothing is sorted.
    order: Option<Order>,
    descending: bool,
    offset: i64,
    /// The number of items that LIMIT asks for. A negative count means all items.
    count: i64,
    get: Vec<Pattern>,
    is_stored: bool,
    is_from_script: bool,
}

/// The alphabetical order of the items themselves. As in Redis, it applies to a set that would be stored or
/// given to a script unsorted, so that the same set always gives the same order.
static BY_NAME: Order = Order { by: Pattern::Item, alpha: true };

fn call(mut args: Args, may_store: bool) -> Result<Call, CommandError> {
    let source = args.next_key()?;
    let (mut by, mut alpha, mut destination) = (Pattern::Item, false, None);
    let (mut descending, mut offset, mut count, mut get) = (false, 0, -1, Vec::new());
    while !args.is_empty() {
        if args.take_keyword("ASC") {
            descending = false;
        } else if args.take_keyword("DESC") {
            descending = true;
        } else if args.take_keyword("ALPHA") {
            alpha = true;
        } else if args.len() > 2 && args.take_keyword("LIMIT") {
            (offset, count) = (args.next_i64()?, args.next_i64()?);
        } else if args.len() > 1 && args.take_keyword("BY") {
            let pattern = Pattern::by(args.next_bytes()?);
            // A BY pattern that names no key turns sorting off, and a later BY cannot undo that.
            if by != Pattern::Nothing {
                by = pattern;
            }
        } else if args.len() > 1 && args.take_keyword("GET") {
            get.push(Pattern::get(args.next_bytes()?));
        } else if may_store && args.len() > 1 && args.take_keyword("STORE") {
            destination = Some(args.next_key()?);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if args.limits().is_sharded {
        by.check_slot("BY", &source)?;
        get.iter().try_for_each(|pattern| pattern.check_slot("GET", &source))?;
    }
    // A pattern may name the destination, so the view must then show that key's old value.
    let finds_keys = by.finds_keys() || get.iter().any(Pattern::finds_keys);
    let access = if finds_keys { Access::Update } else { Access::Overwrite };
    let is_stored = destination.is_some();
    let keys = match destination {
        None => vec![KeyUse::read(source)],
        // Patterns read other keys, which takes a transaction: so the call keeps its two keys.
        Some(destination) if destination == source && !finds_keys => vec![KeyUse::update(source)],
        Some(destination) => vec![KeyUse::read(source), KeyUse { access, ..KeyUse::read(destination) }],
    };
    let order = (by != Pattern::Nothing).then_some(Order { by, alpha });
    let options =
        Options { order, descending, offset, count, get, is_stored, is_from_script: args.is_from_script() };
    Ok(Call::new(keys, move |view| {
        let items = options.result(view)?;
        Ok(if options.is_stored {
            store(view, items)
        } else {
            Reply::array(items.into_iter().map(Reply::bulk_or_null))
        })
    }))
}

/// Stores the items as a list in the call's last key, and returns the list's length as the reply. An empty
/// result deletes that key.
fn store(view: &mut View<'_>, items: Vec<Option<Bytes>>) -> Reply {
    let destination = view.places().end - 1;
    let mut list = List::default();
    list.push_back(&Vec::from_iter(items.into_iter().map(Option::unwrap_or_default)));
    view.store_result(destination, list.len(), Value::List(list), Event::list("sortstore"))
}

impl Options {
    /// Returns the elements that SORT answers with or stores: the sorted items, or the values that the GET
    /// patterns name for them. A value that a pattern does not find is `None`.
    fn result(&self, view: &View<'_>) -> Result<Vec<Option<Bytes>>, CommandError> {
        let items = self.items(view)?;
        if self.get.is_empty() {
            return Ok(items.into_iter().map(Some).collect());
        }
        need(view, &items, &self.get)?;
        let pairs = items.iter().flat_map(|item| self.get.iter().map(move |pattern| (pattern, item)));
        pairs.map(|(pattern, item)| pattern.find(view, item)).collect()
    }

    /// Returns the items of the source key in the order that SORT gives them, limited to those that LIMIT
    /// selects.
    fn items(&self, view: &View<'_>) -> Result<Vec<Bytes>, CommandError> {
        let Some(Entry { value, .. }) = view.entry(0) else { return Ok(Vec::new()) };
        let order = match value {
            Value::Set(_) if self.is_stored || self.is_from_script => self.order.as_ref().or(Some(&BY_NAME)),
            _ => self.order.as_ref(),
        };
        let Some(order) = order else { return self.unsorted(value, view.now()) };
        let items: Vec<Bytes> = match value {
            Value::List(list) => list.range(0..list.len()).collect(),
            Value::Set(set) => set.as_of(view.now()).iter().collect(),
            Value::SortedSet(set) => set.iter().map(|(member, _)| member.clone()).collect(),
            _ => return Err(CommandError::WRONG_TYPE),
        };
        let window = self.window(items.len());
        // Where all items are in the result, the keys for GET are asked for together with those for
        // BY.
        let get = if window.len() == items.len() { &self.get[..] } else { &[] };
        need(view, &items, [&order.by].into_iter().chain(get))?;
        order.sort(view, items, window, self.descending)
    }

    /// Returns the items that LIMIT selects from `value` when SORT does no sorting. They keep the
    /// collection's own order, which DESC reverses for a list or sorted set.
    fn unsorted(&self, value: &Value, now: UnixMillis) -> Result<Vec<Bytes>, CommandError> {
        let stretch = |len: usize| match self.window(len) {
            window if self.descending => len - window.end..len - window.start,
            window => window,
        };
        let mut items: Vec<Bytes> = match value {
            Value::List(list) => list.range(stretch(list.len())).collect(),
            Value::SortedSet(set) => {
                set.range(stretch(set.len())).map(|(member, _)| member.clone()).collect()
            }
            // A set has no order that DESC could reverse.
            Value::Set(set) => {
                let set = set.as_of(now);
                let window = self.window(set.len());
                return Ok(set.iter().skip(window.start).take(window.len()).collect());
            }
            _ => return Err(CommandError::WRONG_TYPE),
        };
        if self.descending {
            items.reverse();
        }
        Ok(items)
    }

    /// Returns the range of positions that LIMIT selects among `len` sorted items.
    fn window(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).map_or(len, |start| start.min(len));
        let count = usize::try_from(self.count).unwrap_or(len).min(len - start);
        start..start + count
    }
}

/// Makes sure that the view has all keys that the patterns name for these items. If any are missing, the
/// command is run again with them.
fn need<'a>(
    view: &View<'_>,
    items: &[Bytes],
    patterns: impl IntoIterator<Item = &'a Pattern>,
) -> Result<(), CommandError> {
    let sorted = view.key(0);
    let keys =
        patterns.into_iter().flat_map(|pattern| items.iter().filter_map(|item| pattern.key(sorted, item)));
    view.need(keys.collect::<HashSet<_>>())
}

#[cfg(test)]
mod tests;
