//! The commands ZMOVE, BZMOVE and ZMOVEMEMBER.

use bytes::Bytes;

use tercet_common::Key;
use tercet_common::value::SortedSet;

use super::ROW;
use super::bounds::{Bounds, By};
use super::pop::{End, Popped, pop_from};
use crate::wait::next_seconds;
use crate::{
    Args, Awaited, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Reply, Syntax,
    Tips, View, Wait,
};

pub(super) static ZMOVE: Command = Command {
    name: "zmove",
    arity: -4,
    syntax: Syntax("source destination <MIN | MAX | BYSCORE min max> [COUNT count]"),
    flags: &[Flag::Write, Flag::DenyOom],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Moves the lowest or highest members, or those in a range of scores, to another sorted set.",
    since: "8.12.0",
    complexity: "O(M*log(N)) where M is the number of members moved, and N that of the larger sorted set.",
    run: Some(zmove),
    ..ROW
};

pub(super) static BZMOVE: Command = Command {
    name: "bzmove",
    arity: -5,
    syntax: Syntax("source destination <MIN | MAX> timeout [COUNT count]"),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Blocking],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Moves the lowest or highest members to another sorted set. Blocks until there is one.",
    run: Some(bzmove),
    ..ZMOVE
};

pub(super) static ZMOVEMEMBER: Command = Command {
    name: "zmovemember",
    arity: -6,
    syntax: Syntax("source destination [NX | XX] MEMBERS nummembers member [member ...]"),
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_REMOVE), KeySpec::at(2, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Moves the named members to another sorted set.",
    run: Some(zmovemember),
    ..ZMOVE
};

/// The members that a command moves.
enum Choice {
    /// Up to this many from one end.
    End(End, usize),
    /// Up to this many from a range of scores, beginning with the lowest.
    Scores(Bounds, usize),
    /// These members, if the destination has them (`XX`), lacks them (`NX`), or in any case.
    Named(Vec<Bytes>, Option<bool>),
}

impl Choice {
    /// Removes the chosen members from the source, and returns them with the source's keyspace event.
    fn take(&self, view: &mut View<'_>) -> Result<(Popped, Event), CommandError> {
        let removed = Event::sorted_set("zrem");
        Ok(match self {
            Self::End(end, count) => (pop_from(view.sorted_set_mut(0)?, *end, *count), end.event()),
            Self::Scores(bounds, count) => {
                let source = view.sorted_set_mut(0)?;
                let ranks = bounds.ranks(source, false);
                let ranks = ranks.start..ranks.start + ranks.len().min(*count);
                let taken = source.range(ranks.clone()).collect();
                source.remove_range(ranks);
                (taken, removed)
            }
            Self::Named(names, must_exist) => {
                let destination = view.sorted_set(1)?.inspect(|set| set.prefetch(names));
                let exists = |name: &Bytes| destination.is_some_and(|set| set.score(name).is_some());
                let allowed = Vec::from_iter(
                    names.iter().filter(|name| must_exist.is_none_or(|must| must == exists(name))),
                );
                let source = view.sorted_set_mut(0)?;
                source.prefetch(names);
                let take = |name: &Bytes| Some((name.clone(), source.remove(name)?));
                (allowed.into_iter().filter_map(take).collect(), removed)
            }
        })
    }
}

fn moving([source, destination]: [Key; 2], choice: Choice) -> Call {
    if source == destination {
        return Call::update(source, |view| view.sorted_set(0).map(|_| Reply::NullArray));
    }
    Call::new([KeyUse::update(source), KeyUse::update(destination)], move |view| {
        // As in Redis, the destination's type is not checked if the source is missing.
        if view.sorted_set(0)?.is_none() {
            return Ok(Reply::NullArray);
        }
        view.sorted_set(1)?;
        let (moved, event) = choice.take(view)?;
        if moved.is_empty() {
            return Ok(Reply::NullArray);
        }
        view.notify(0, event);
        let is_changed = add_all(view.sorted_set_mut(1)?, &moved);
        view.notify_if(is_changed, 1, Event::sorted_set("zadd"));
        Ok(Reply::array(
            moved
                .into_iter()
                .map(|(name, score)| Reply::array([Reply::Bulk(name), Reply::Double(score.get())])),
        ))
    })
}

/// Gives the members their scores in `set`, and returns whether that has changed it.
fn add_all(set: &mut SortedSet, members: &Popped) -> bool {
    set.prefetch_changes(members.iter().map(|(name, score)| (&name[..], Some(*score))));
    members.iter().filter(|(name, score)| set.insert(name.clone(), *score) != Some(*score)).count() > 0
}

fn next_end(args: &mut Args) -> Result<End, CommandError> {
    args.take_choice(&[("MIN", End::Lowest), ("MAX", End::Highest)]).ok_or(CommandError::SYNTAX)
}

/// Takes the option `COUNT`, which must end the command if it is given.
fn last_count(args: &mut Args) -> Result<Option<usize>, CommandError> {
    if args.len() == 2 && args.take_keyword("COUNT") {
        return args.next_count(1, "ERR count should be greater than 0").map(Some);
    }
    args.finish().map(|()| None)
}

fn zmove(mut args: Args) -> Result<Call, CommandError> {
    let keys = [args.next_key()?, args.next_key()?];
    let choice = if !args.take_keyword("BYSCORE") {
        Choice::End(next_end(&mut args)?, last_count(&mut args)?.unwrap_or(1))
    } else if args.len() >= 2 {
        let bounds = Bounds::parse(By::Score, &args.next_bytes()?, &args.next_bytes()?)?;
        Choice::Scores(bounds, last_count(&mut args)?.unwrap_or(usize::MAX))
    } else {
        return Err(args.wrong_arity());
    };
    Ok(moving(keys, choice))
}

fn bzmove(mut args: Args) -> Result<Call, CommandError> {
    let keys = [args.next_key()?, args.next_key()?];
    let (end, timeout) = (next_end(&mut args)?, next_seconds(&mut args)?);
    // Nothing ever moves from a key to itself.
    let waits = keys[0] != keys[1];
    let call = moving(keys, Choice::End(end, last_count(&mut args)?.unwrap_or(1)));
    Ok(if waits { call.waiting(Wait::new(timeout, Awaited::Members, 1)) } else { call })
}

fn zmovemember(mut args: Args) -> Result<Call, CommandError> {
    let keys = [args.next_key()?, args.next_key()?];
    let (mut names, mut only_new, mut only_existing) = (None, false, false);
    while !args.is_empty() {
        if !only_new && args.take_keyword("NX") {
            only_new = true;
        } else if !only_existing && args.take_keyword("XX") {
            only_existing = true;
        } else if names.is_none() && args.len() >= 2 && args.take_keyword("MEMBERS") {
            let count = args.next_count(1, "ERR Number of members must be a positive integer")?;
            if count > args.len() {
                return Err(CommandError::text(
                    "ERR The `num-members` parameter must match the number of arguments",
                ));
            }
            names = Some((0..count).map(|_| args.next_bytes()).collect::<Result<_, _>>()?);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let names = names.ok_or(CommandError::text("ERR Mandatory argument MEMBERS is missing"))?;
    if only_new && only_existing {
        return Err(CommandError::text("ERR XX and NX options at the same time are not compatible"));
    }
    Ok(moving(keys, Choice::Named(names, (only_new || only_existing).then_some(only_existing))))
}

#[cfg(test)]
mod tests {
    use crate::testing::{Store, call};

    #[test]
    fn members_move_with_their_scores() {
        for (command, reply, source, destination) in [
            ("zmove s d min", r#"[["a", ,1]]"#, r#""b", "c""#, r#""a", "b""#),
            ("bzmove s d max 0 count 2", r#"[["c", ,3], ["b", ,2]]"#, r#""a""#, r#""b", "c""#),
            ("zmove s d byscore (1 +inf", r#"[["b", ,2], ["c", ,3]]"#, r#""a""#, r#""b", "c""#),
            ("zmove s d byscore 2 3 count 1", r#"[["b", ,2]]"#, r#""a", "c""#, r#""b""#),
            ("zmove s d min count 9", r#"[["a", ,1], ["b", ,2], ["c", ,3]]"#, "", r#""a", "b", "c""#),
            ("zmovemember s d members 4 c x c b", r#"[["c", ,3], ["b", ,2]]"#, r#""a""#, r#""b", "c""#),
            ("zmovemember s d nx members 2 a b", r#"[["a", ,1]]"#, r#""b", "c""#, r#""a", "b""#),
            ("zmovemember s d members 2 a b xx", r#"[["b", ,2]]"#, r#""a", "c""#, r#""b""#),
        ] {
            Store::check(&format!(
                "zadd s 1 a 2 b 3 c => :3
                zadd d 9 b => :1
                {command} => {reply}
                zrange s 0 -1 => [{source}]
                zrange d 0 -1 => [{destination}]"
            ));
        }
    }

    #[test]
    fn nothing_moves_to_the_same_key_or_after_an_error() {
        Store::check(
            r#"
            set text v => +OK
            zmove s text min => nil-array
            zadd s 1 a => :1
            zmove s s min => nil-array
            zmove s d byscore 3 2 => nil-array
            zmovemember s d xx members 1 a => nil-array
            zmove s text min => -WRONGTYPE Operation against a key holding the wrong kind of value
            zmove s d byscore 1 => -ERR wrong number of arguments for 'zmove' command
            zmove s d byscore 1 x => -ERR min or max is not a float
            zmove s d min count 0 => -ERR count should be greater than 0
            zmove s d min count => -ERR syntax error
            zmovemember s d members 2 a => -ERR The `num-members` parameter must match the number of arguments
            zmovemember s d nx xx members 1 a => -ERR XX and NX options at the same time are not compatible
            zcard s => :1
            exists d => :0
            "#,
        );
        assert!(call("bzmove s d min 0").wait.is_some() && call("bzmove s s min 0").wait.is_none());
    }
}
