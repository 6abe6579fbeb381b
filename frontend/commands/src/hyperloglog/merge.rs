//! The command PFMERGE.

use tercet_common::Value;

use super::estimate::REGISTERS;
use super::sketch::{Encoding, Sketch};
use crate::{
    Access, Args, Call, Category, Command, CommandError, Event, Flag, KeyFlags, KeySpec, KeyUse, Keys, Reply,
    Syntax, Tips, View,
};

pub(super) static PFMERGE: Command = Command {
    name: "pfmerge",
    arity: -2,
    syntax: Syntax("destination [source ...]"),
    flags: &[Flag::Write, Flag::DenyOom],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ_GROW), KeySpec::range(2, -1, KeyFlags::READ)]),
    tips: Tips::None,
    categories: &[Category::HyperLogLog],
    properties: &[],
    group: "hyperloglog",
    summary: "Merges one or more HyperLogLog values into a single key.",
    since: "2.8.9",
    complexity: "O(N) to merge N HyperLogLogs, but with high constant times.",
    notes: "",
    subcommands: &[],
    run: Some(pfmerge),
};

fn pfmerge(args: Args) -> Result<Call, CommandError> {
    let mut keys: Vec<_> = super::keys(args)?.into_iter().map(KeyUse::read).collect();
    keys[0].access = Access::Update;
    Ok(Call::new(keys, |view| {
        view.notify_miss(0);
        let merged = merge(view)?;
        view.set_value(0, Value::String(merged.to_bytes()));
        view.notify(0, Event::string("pfadd"));
        Ok(Reply::OK)
    }))
}

/// Merges the sketches of all keys of the view, including the destination. The result is dense if any of them
/// is.
fn merge(view: &View<'_>) -> Result<Sketch, CommandError> {
    let mut ranks = vec![0; REGISTERS];
    let mut is_dense = false;
    for at in view.places() {
        if let Some(sketch) = super::sketch(view, at)? {
            sketch.merge_into(&mut ranks)?;
            is_dense |= sketch.encoding() == Encoding::Dense;
        }
    }
    let mut merged = super::sketch(view, 0)?.unwrap_or_else(Sketch::new);
    if is_dense {
        merged.pack_densely();
    }
    merged.raise_all(&ranks);
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn pfmerge_unites_sketches() {
        Store::check(
            r#"
            pfadd a 1 2 3 => :1
            pfadd b 3 4 => :1
            pfmerge c a none b => +OK
            pfcount c => :4
            pfmerge a a => +OK
            pfcount a => :3
            pfmerge a b => +OK
            pfcount a => :4
            pfmerge new => +OK
            pfcount new => :0
            pfdebug encoding c => +sparse
            pfdebug todense b => :1
            pfmerge c b => +OK
            pfdebug encoding c => +dense
            pfcount c => :4
            "#,
        );
    }
}
