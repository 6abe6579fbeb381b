//! Parses the steps and options of FT.AGGREGATE.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::search::{COUNT_DEFAULT, parse_limit, projections, property};
use super::{Projection, QueryKind, Selection};
use crate::Result;
use crate::errors::{about, bad_value, check_limit};
use crate::pipeline::Reducer;
use crate::words::{Words, keyword};

const OPERATIONS_MAX: usize = 1024;
const SORT_KEYS_MAX: usize = 32;
const CURSOR_COUNT_DEFAULT: usize = 1000;
const CURSOR_IDLE_MAX: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(crate) struct Aggregate {
    pub operations: Vec<Operation>,
    pub adds_scores: bool,
    pub paging: Option<Paging>,
}

pub(crate) enum Operation {
    LoadAll,
    Load(Vec<Projection>),
    Apply {
        expression: Bytes,
        name: Bytes,
    },
    Filter(Bytes),
    Group {
        keys: Vec<Bytes>,
        reductions: Vec<Reduction>,
    },
    /// SORTBY: sorts by these properties, each with whether its order is descending.
    Sort {
        keys: Vec<(Bytes, bool)>,
        max: Option<usize>,
    },
    Limit(Range<usize>),
}

impl Operation {
    pub(super) fn is_limit(&self) -> bool {
        matches!(self, Self::Limit(_) | Self::Sort { max: Some(_), .. })
    }
}

pub(crate) struct Reduction {
    pub reducer: Reducer,
    pub properties: Vec<Bytes>,
    pub name: Bytes,
}

/// The options of WITHCURSOR, which make an aggregation return its rows in pages.
#[derive(Clone, Copy)]
pub(crate) struct Paging {
    /// The number of rows in each page of the cursor. It is at least 1.
    pub count: usize,
    pub idle_max: Duration,
}

pub(super) fn parse(mut selection: Selection, words: &mut Words) -> Result<QueryKind> {
    let aggregate = parse_steps(&mut selection, words, &[])?;
    Ok(QueryKind::Aggregate(selection, aggregate))
}

/// Parses the steps of an aggregation. The `ignored` keywords may stand between the steps.
pub(super) fn parse_steps(
    selection: &mut Selection,
    words: &mut Words,
    ignored: &[&[u8]],
) -> Result<Aggregate> {
    let mut aggregate = Aggregate::default();
    while let Some(word) = words.next() {
        let operations = &mut aggregate.operations;
        match &keyword(word)[..] {
            b"LOAD" if words.eat("*") => operations.push(Operation::LoadAll),
            b"LOAD" => operations.push(Operation::Load(projections(words.list("LOAD")?, property)?)),
            b"APPLY" => {
                let expression = words.value("APPLY")?.clone();
                let name = words.alias()?.unwrap_or(&expression).clone();
                operations.push(Operation::Apply { expression, name });
            }
            b"FILTER" => operations.push(Operation::Filter(words.value("FILTER")?.clone())),
            b"GROUPBY" => operations.push(parse_group(words)?),
            b"SORTBY" => {
                // As in Redis, a LIMIT right before it applies to the sorted rows.
                let limit = operations.pop_if(|last| matches!(last, Operation::Limit(_)));
                operations.push(parse_sort(words)?);
                operations.extend(limit);
            }
            b"LIMIT" => {
                // It replaces the LIMIT or MAX right before it.
                operations.pop_if(|last| matches!(last, Operation::Limit(_)));
                if let Some(Operation::Sort { max, .. }) = operations.last_mut() {
                    *max = None;
                }
                operations.push(Operation::Limit(parse_limit(words)?));
            }
            b"ADDSCORES" => aggregate.adds_scores = true,
            b"WITHCURSOR" => aggregate.paging = Some(parse_paging(words)?),
            option if ignored.contains(&option) => {}
            _ => selection.parse_option(word, words)?,
        }
        check_limit(aggregate.operations.len(), OPERATIONS_MAX, "steps")?;
    }
    if aggregate.paging.is_none() {
        limit_last_sort(&mut aggregate.operations);
    }
    Ok(aggregate)
}

/// Appends the default limit if the steps after the last grouping sort without a limit. As in Redis, a sorted
/// result is one page unless the client says how long it may be.
fn limit_last_sort(operations: &mut Vec<Operation>) {
    let mut last_steps = operations.iter().rev().take_while(|it| !matches!(it, Operation::Group { .. }));
    if last_steps.clone().any(|it| matches!(it, Operation::Sort { .. }))
        && !last_steps.any(Operation::is_limit)
    {
        operations.push(Operation::Limit(0..COUNT_DEFAULT));
    }
}

/// Parses the arguments of SORTBY: `count property [ASC | DESC] … [MAX n]`.
fn parse_sort(words: &mut Words) -> Result<Operation> {
    let (mut list, mut keys) = (Words(words.list("SORTBY")?), Vec::new());
    while let Some(word) = list.next() {
        keys.push((property(word), list.descending()));
    }
    check_limit(keys.len(), SORT_KEYS_MAX, "properties in SORTBY")?;
    let max = words.eat("MAX").then(|| words.integer("MAX")).transpose()?;
    Ok(Operation::Sort { keys, max: max.filter(|max| *max > 0) })
}

/// Parses the arguments of GROUPBY: `count property … [REDUCE …] …`.
fn parse_group(words: &mut Words) -> Result<Operation> {
    let keys = words.list("GROUPBY")?.iter().map(property).collect();
    let mut reductions = Vec::new();
    while words.eat("REDUCE") {
        reductions.push(parse_reduction(words)?);
    }
    Ok(Operation::Group { keys, reductions })
}

/// Parses the arguments of REDUCE: `function count argument … [AS name]`.
fn parse_reduction(words: &mut Words) -> Result<Reduction> {
    let (function, list) = (words.value("REDUCE")?, words.list("REDUCE")?);
    let mut args = Words(list);
    let mut properties = Vec::from_iter(args.next().map(property));
    let reducer = match &keyword(function)[..] {
        b"COUNT" => Reducer::Count,
        b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => Reducer::CountDistinct,
        b"SUM" => Reducer::Sum,
        b"AVG" => Reducer::Average,
        b"MIN" => Reducer::Min,
        b"MAX" => Reducer::Max,
        b"STDDEV" => Reducer::Deviation,
        b"QUANTILE" => Reducer::Quantile(args.fraction("QUANTILE")?),
        b"TOLIST" => Reducer::ToList,
        b"RANDOM_SAMPLE" => Reducer::Sample(args.integer("RANDOM_SAMPLE")?),
        b"FIRST_VALUE" if args.eat("BY") => {
            properties.push(property(args.value("BY")?));
            Reducer::FirstBy { is_descending: args.descending() }
        }
        b"FIRST_VALUE" => Reducer::First,
        _ => return Err(about("The reducer {} is not supported", function)),
    };
    args.finish()?;
    if properties.is_empty() != matches!(reducer, Reducer::Count) {
        return Err(bad_value("REDUCE", "a property for every reducer but COUNT"));
    }
    let name = words.alias()?.cloned().unwrap_or_else(|| {
        let args = Vec::from_iter(list.iter().map(property)).join(&b',');
        [b"__generated_alias", &function[..], &args].concat().to_ascii_lowercase().into()
    });
    Ok(Reduction { reducer, properties, name })
}

/// Parses the options of WITHCURSOR: `[COUNT n] [MAXIDLE milliseconds]`.
fn parse_paging(words: &mut Words) -> Result<Paging> {
    let mut paging = Paging { count: CURSOR_COUNT_DEFAULT, idle_max: CURSOR_IDLE_MAX };
    loop {
        if words.eat("COUNT") {
            paging.count = words.integer_in("COUNT", 1..=usize::MAX)?;
        } else if words.eat("MAXIDLE") {
            let millis = words.integer_in("MAXIDLE", 1..=usize::MAX)?;
            paging.idle_max = Duration::from_millis(millis as u64).min(CURSOR_IDLE_MAX);
        } else {
            return Ok(paging);
        }
    }
}
