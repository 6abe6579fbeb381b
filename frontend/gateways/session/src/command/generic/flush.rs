//! The commands FLUSHALL and FLUSHDB.

use tercet_commands::{
    Args, Category, CommandError, DatabaseOperation, Flag, Keys, Property, Reply, ResponsePolicy, Syntax,
    Tips,
};
use tercet_common::Databases;
use tercet_coordinator::Coordinator;
use tercet_runner::{Pending, atomic};

use crate::command::{Handler, Spec};

pub(super) static FLUSHALL: Spec = Spec {
    name: "flushall",
    arity: -1,
    syntax: Syntax("[ASYNC | SYNC]"),
    flags: &[Flag::Write],
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
    categories: &[Category::Keyspace, Category::Dangerous],
    properties: &[Property::OnDatabase(DatabaseOperation::FlushAll), Property::BusyBesideAnyScript],
    group: "server",
    summary: "Removes all keys from all databases.",
    since: "1.0.0",
    complexity: "O(1)",
    notes: "Commands in the same database wait for it. ASYNC and SYNC are the same.",
    subcommands: &[],
    run: Some(Handler::Data(|coordinator, args| flush(coordinator, args, Databases::CLIENTS))),
};

pub(super) static FLUSHDB: Spec = Spec {
    name: "flushdb",
    syntax: Syntax("[ASYNC | SYNC]"),
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::AllSucceeded),
    properties: &[Property::OnDatabase(DatabaseOperation::Flush)],
    summary: "Remove all keys from the current database.",
    run: Some(Handler::Data(|coordinator, args| {
        let selected = args.database().into();
        flush(coordinator, args, selected)
    })),
    ..FLUSHALL
};

pub(crate) fn parse(mut args: Args) -> Result<(), CommandError> {
    if !args.take_keyword("ASYNC") {
        args.take_keyword("SYNC");
    }
    args.finish()
}

fn flush(coordinator: &Coordinator, args: Args, databases: Databases) -> Result<Pending, CommandError> {
    parse(args)?;
    let coordinator = coordinator.clone();
    // It goes on if the client leaves, so that client-side caches are invalidated at its end.
    Ok(atomic::start(async move {
        coordinator.flush(databases).await?;
        if databases.first != databases.last || !coordinator.is_cache(databases.first) {
            tercet_indexes::catalog::drop_flushed(&coordinator).await?;
        }
        Ok(Reply::OK)
    }))
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Gateway;

    #[test]
    fn flushall_deletes_every_key() {
        Gateway::check(
            r#"
            mset a 1 b 2 => +OK
            flushall nonsense => -ERR syntax error
            flushall async sync => -ERR syntax error
            exists a b => :2
            flushall => +OK
            exists a b => :0
            set a 1 => +OK
            flushdb async => +OK
            dbsize => :0
            flushdb => +OK
            flushall SYNC => +OK
            "#,
        );
    }

    #[test]
    fn flushdb_empties_one_database_and_flushall_all() {
        Gateway::check(
            r#"
            set a 0 => +OK
            @select 1
            set a 1 => +OK
            @select 2
            mset a 2 b 2 => +OK
            flushdb => +OK
            dbsize => :0
            @select 1
            get a => "1"
            @select 0
            get a => "0"
            flushdb => +OK
            get a => nil
            @select 1
            get a => "1"
            flushall => +OK
            get a => nil
            "#,
        );
    }
}
