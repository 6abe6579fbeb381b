//! `EXISTS key [key …]`, `TOUCH key [key …]`

use crate::{Args, Call, Command, CommandError, Flag, KeyUse, Keys, Lookup, Part, Reply};

pub(super) const EXISTS: Command = Command {
    name: "exists",
    arity: -2,
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys::ALL,
    group: "generic",
    summary: "Determines whether one or more keys exist.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of keys to check.",
    notes: "",
    subcommands: &[],
    run: Some(|args| parse(args, Lookup::Peek)),
};

pub(super) const TOUCH: Command = Command {
    name: "touch",
    summary: "Returns the number of existing keys out of those specified after updating the time they were last \
              accessed.",
    since: "3.2.1",
    run: Some(|args| parse(args, Lookup::Touch)),
    ..EXISTS
};

fn parse(mut args: Args, lookup: Lookup) -> Result<Call, CommandError> {
    let keys = args.rest_as_keys()?;
    let count = Call::new(keys.into_iter().map(KeyUse::read), |view| {
        Ok(Reply::length(view.places().filter(|at| view.exists(*at)).count()))
    });
    Ok(count.seeing(Part::Outline).with_lookup(lookup))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn a_repeated_key_counts_each_time() {
        Store::check(
            r#"
            mset a 1 b "" => +OK
            exists a => :1
            exists a missing b a => :3
            touch a a missing => :2
            exists missing => :0
            exists => -ERR wrong number of arguments for 'exists' command
            "#,
        );
    }
}
