//! The command XGROUP.

use bytes::Bytes;
use tercet_common::value::{Group, Stream, StreamId};

use super::{ROW, group, id, progress};
use crate::help::help;
use crate::{
    Args, Call, Category, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips,
    View, wrong_subcommand_arity,
};

pub(super) static XGROUP: Command = Command {
    name: "xgroup",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    summary: "A container for consumer groups commands.",
    since: "5.0.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Command {
            name: "create",
            arity: -5,
            syntax: Syntax("key group <$ | id> [MKSTREAM] [ENTRIESREAD entries-read]"),
            flags: &[Flag::Write, Flag::DenyOom],
            keys: Keys(&[KeySpec::at(2, KeyFlags::GROW)]),
            tips: Tips::None,
            summary: "Creates a consumer group.",
            run: Some(parse_create),
            ..SUBCOMMAND
        },
        &Command {
            name: "createconsumer",
            arity: 5,
            syntax: Syntax("key group consumer"),
            flags: &[Flag::Write, Flag::DenyOom],
            keys: Keys(&[KeySpec::at(2, KeyFlags::GROW)]),
            tips: Tips::None,
            summary: "Creates a consumer in a consumer group.",
            since: "6.2.0",
            run: Some(parse_create_consumer),
            ..SUBCOMMAND
        },
        &Command {
            name: "delconsumer",
            arity: 5,
            syntax: Syntax("key group consumer"),
            keys: Keys(&[KeySpec::at(2, KeyFlags::SHRINK)]),
            tips: Tips::None,
            summary: "Deletes a consumer from a consumer group.",
            complexity: "O(N) where N is the number of entries that are pending with the consumer.",
            run: Some(parse_delete_consumer),
            ..SUBCOMMAND
        },
        &Command {
            name: "destroy",
            arity: 4,
            syntax: Syntax("key group"),
            keys: Keys(&[KeySpec::at(2, KeyFlags::SHRINK)]),
            tips: Tips::None,
            summary: "Destroys a consumer group.",
            complexity: "O(N) where N is the number of entries in the group's pending entries list (PEL).",
            run: Some(parse_destroy),
            ..SUBCOMMAND
        },
        &Command {
            categories: &[Category::Stream],
            group: "stream",
            run: Some(|_| help(&XGROUP)),
            ..Command::HELP
        },
        &Command {
            name: "setid",
            arity: -5,
            syntax: Syntax("key group <$ | id> [ENTRIESREAD entries-read]"),
            keys: Keys(&[KeySpec::at(2, KeyFlags::CHANGE)]),
            tips: Tips::None,
            summary: "Sets the last-delivered ID of a consumer group.",
            run: Some(parse_set_id),
            ..SUBCOMMAND
        },
    ],
    run: None,
    ..ROW
};

static SUBCOMMAND: Command = Command {
    name: "",
    arity: 0,
    syntax: Syntax::NONE,
    flags: &[Flag::Write],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "",
    since: "5.0.0",
    complexity: "O(1)",
    run: None,
    ..ROW
};

/// The position in a stream after which a consumer group continues to read.
#[derive(Clone)]
enum Position {
    /// `$`: the group continues after the stream's last id.
    End,
    /// The id after which the group reads, or the error in that id. The error is deferred because Redis
    /// checks the key first.
    After(Result<StreamId, CommandError>),
}

impl Position {
    fn parse(word: &[u8], parse: fn(&[u8]) -> Result<StreamId, CommandError>) -> Self {
        if word == b"$" { Self::End } else { Self::After(parse(word)) }
    }

    fn id(&self, stream: Option<&Stream>) -> Result<StreamId, CommandError> {
        match self {
            Self::End => Ok(stream.map_or(StreamId::MIN, |stream| stream.counters().last_id)),
            Self::After(id) => id.clone(),
        }
    }
}

fn parse_create(mut args: Args) -> Result<Call, CommandError> {
    let (key, name) = (args.next_key()?, args.next_bytes()?);
    let position = Position::parse(&args.next_bytes()?, id::parse);
    let (mut creates_stream, mut entries_read) = (false, None);
    while !args.is_empty() {
        if args.take_keyword("mkstream") {
            creates_stream = true;
        } else {
            entries_read = parse_entries_read(&mut args, "CREATE")?;
        }
    }
    Ok(Call::update(key, move |view| {
        if !creates_stream {
            existing(view)?;
        }
        let id = position.id(view.stream(0)?)?;
        let stream = view.stream_mut(0)?;
        if stream.create_group(name.clone(), id, progress::capped(stream, entries_read)) {
            view.notify(0, Event::stream("xgroup-create"));
            return Ok(Reply::OK);
        }
        Err(CommandError::text("BUSYGROUP Consumer Group name already exists"))
    })
    .bookkeeping())
}

fn parse_set_id(mut args: Args) -> Result<Call, CommandError> {
    let (key, name) = (args.next_key()?, args.next_bytes()?);
    let position = Position::parse(&args.next_bytes()?, |word| id::parse_edge(word, 0));
    let mut entries_read = None;
    while !args.is_empty() {
        entries_read = parse_entries_read(&mut args, "SETID")?;
    }
    Ok(Call::update(key, move |view| {
        let group = existing_group(view, &name)?;
        let last_delivered_id = position.id(view.stream(0)?)?;
        let stream = view.stream_mut(0)?;
        let entries_read = progress::capped(stream, entries_read);
        stream.update_group(Group { last_delivered_id, entries_read, ..group });
        view.notify(0, Event::stream("xgroup-setid"));
        Ok(Reply::OK)
    })
    .bookkeeping())
}

/// Parses `ENTRIESREAD count`. A count of -1 means that it is not known, and gives `None`.
fn parse_entries_read(args: &mut Args, subcommand: &str) -> Result<Option<u64>, CommandError> {
    if args.len() < 2 || !args.take_keyword("entriesread") {
        return Err(wrong_subcommand_arity("XGROUP", subcommand));
    }
    match args.next_i64()? {
        -1 => Ok(None),
        count => match u64::try_from(count) {
            Ok(count) => Ok(Some(count)),
            Err(_) => Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1")),
        },
    }
}

fn parse_destroy(mut args: Args) -> Result<Call, CommandError> {
    let (key, name) = (args.next_key()?, args.next_bytes()?);
    Ok(Call::update(key, move |view| {
        let group = existing(view)?.group(&name).map(|group| group.number);
        if let Some(group) = group {
            view.stream_mut(0)?.destroy_group(group);
            view.notify(0, Event::stream("xgroup-destroy"));
        }
        Ok(Reply::boolean_integer(group.is_some()))
    })
    .unwatched())
}

fn parse_create_consumer(mut args: Args) -> Result<Call, CommandError> {
    let (key, name, consumer) = (args.next_key()?, args.next_bytes()?, args.next_bytes()?);
    Ok(Call::update(key, move |view| {
        let group = existing_group(view, &name)?.number;
        let is_new = existing(view)?.consumer(group, &consumer).is_none();
        if is_new {
            group::notify_new_consumer(view, 0, &name, &consumer)?;
            let now = view.now();
            view.stream_mut(0)?.see_consumer(group, &consumer, now);
        }
        Ok(Reply::boolean_integer(is_new))
    })
    .bookkeeping())
}

fn parse_delete_consumer(mut args: Args) -> Result<Call, CommandError> {
    let (key, name, consumer) = (args.next_key()?, args.next_bytes()?, args.next_bytes()?);
    Ok(Call::update(key, move |view| {
        let group = existing_group(view, &name)?.number;
        let consumer = existing(view)?.consumer(group, &consumer).map(|consumer| consumer.number);
        let Some(consumer) = consumer else { return Ok(Reply::Integer(0)) };
        let pending = view.stream_mut(0)?.remove_consumer(consumer);
        view.notify(0, Event::stream("xgroup-delconsumer"));
        Ok(Reply::length(pending))
    })
    .bookkeeping())
}

fn existing<'a>(view: &'a View<'_>) -> Result<&'a Stream, CommandError> {
    view.stream(0)?.ok_or(CommandError::text(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically.",
    ))
}

fn existing_group(view: &View<'_>, name: &Bytes) -> Result<Group, CommandError> {
    group::of_stream(existing(view)?, view.key(0), name)
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn groups_are_made_set_and_destroyed() {
        Store::check(
            r#"
            xgroup create s g x => -ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.
            xgroup create s g x mkstream => -ERR Invalid stream ID specified as stream command argument
            xgroup create s g $ MKSTREAM => +OK
            xlen s => :0
            xgroup create s g 0 => -BUSYGROUP Consumer Group name already exists
            xadd s 1 f a => "1-0"
            xadd s 2 f b => "2-0"
            xgroup create s late $ => +OK
            xreadgroup group late c streams s > => nil-array
            xreadgroup group g c streams s > => <"s": [["1-0", ["f", "a"]], ["2-0", ["f", "b"]]]>
            xgroup setid s g 1 => +OK
            xreadgroup group g c streams s > => <"s": [["2-0", ["f", "b"]]]>
            xgroup setid s g - entriesread 0 => +OK
            xgroup setid s other 1 => -NOGROUP No such consumer group 'other' for key name 's'
            xgroup destroy s g => :1
            xgroup destroy s g => :0
            xgroup create s g 0 => +OK
            xpending s g => [:0, nil, nil, nil-array]
            "#,
        );
    }

    #[test]
    fn consumers_come_and_go() {
        Store::check(
            r#"
            xadd s 1 f a => "1-0"
            xgroup create s g 0 => +OK
            xgroup createconsumer s g c => :1
            xgroup createconsumer s g c => :0
            xgroup createconsumer s other c => -NOGROUP No such consumer group 'other' for key name 's'
            xreadgroup group g c streams s > => <"s": [["1-0", ["f", "a"]]]>
            xgroup delconsumer s g c => :1
            xgroup delconsumer s g c => :0
            xpending s g => [:0, nil, nil, nil-array]
            "#,
        );
    }

    #[test]
    fn wrong_arguments_are_named() {
        Store::check(
            r#"
            xadd s 1 f a => "1-0"
            xgroup create s g => -ERR wrong number of arguments for 'xgroup|create' command
            xgroup create s g 0 foo => -ERR unknown subcommand or wrong number of arguments for 'CREATE'. Try XGROUP HELP.
            xgroup create s g 0 entriesread => -ERR unknown subcommand or wrong number of arguments for 'CREATE'. Try XGROUP HELP.
            xgroup create s g 0 entriesread -2 => -ERR value for ENTRIESREAD must be positive or -1
            xgroup create s g - => -ERR Invalid stream ID specified as stream command argument
            xgroup setid s g 0 mkstream => -ERR unknown subcommand or wrong number of arguments for 'SETID'. Try XGROUP HELP.
            "#,
        );
    }
}
