//! `APPEND key value`, `STRLEN key`

use bytes::{Bytes, BytesMut};
use tercet_common::{DataType, Value};

use super::check_length;
use crate::{Args, Call, Command, CommandError, Event, Flag, Keys, Part, Reply};

pub(super) const APPEND: Command = Command {
    name: "append",
    arity: 3,
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys::FIRST,
    group: "string",
    summary: "Appends a string to the value of a key. Creates the key if it doesn't exist.",
    since: "2.0.0",
    complexity: "O(N) where N is the length of the resulting value.",
    notes: "The whole value is written again, so the cost is that of its length, not of the appended part.",
    subcommands: &[],
    run: Some(append),
};

pub(super) const STRLEN: Command = Command {
    name: "strlen",
    arity: 2,
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys::FIRST,
    group: "string",
    summary: "Returns the length of a string value.",
    since: "2.2.0",
    complexity: "O(1)",
    notes: "",
    subcommands: &[],
    run: Some(strlen),
};

fn append(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let tail = args.next_bytes()?;
    args.finish()?;
    Ok(Call::update(key, move |view| {
        let data = joined(view.string(0)?.map_or(&[], |head| head), &tail, view.limits.value_bytes_max)?;
        let reply = Reply::length(data.len());
        if view.exists(0) {
            view.edit_string(0, data);
        } else {
            view.set_value(0, Value::String(data));
        }
        view.notify(0, Event::string("append"));
        Ok(reply)
    }))
}

fn joined(head: &[u8], tail: &Bytes, max: usize) -> Result<Bytes, CommandError> {
    check_length(head.len(), tail.len(), max)?;
    if head.is_empty() {
        return Ok(tail.clone());
    }
    let mut data = BytesMut::with_capacity(head.len() + tail.len());
    data.extend_from_slice(head);
    data.extend_from_slice(tail);
    Ok(data.freeze())
}

fn strlen(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    args.finish()?;
    let answer = Call::read(key, |view| match view.outline(0) {
        None => Ok(Reply::Integer(0)),
        Some(outline) if outline.data_type == DataType::String => Ok(Reply::length(outline.len)),
        Some(_) => Err(CommandError::WRONG_TYPE),
    });
    Ok(answer.seeing(Part::Outline))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::joined;
    use crate::testing::Store;

    #[test]
    fn append_and_strlen() {
        Store::check(
            r#"
            strlen k => :0
            append k "a\x00" => :2
            append k "" => :2
            append k "\xff" => :3
            strlen k => :3
            get k => "a\x00\xff"
            append empty "" => :0
            exists empty => :1
            pexpire k 100 => :1
            append k z => :4
            pexpiretime k => :1700000000100
            @advance 101
            strlen k => :0
            append k z => :1
            pexpiretime k => :-1
            "#,
        );
    }

    #[test]
    fn append_stops_at_the_largest_value() {
        let text = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
        assert_eq!(joined(b"abc", &Bytes::from_static(b"de"), 5), Ok(Bytes::from_static(b"abcde")));
        assert_eq!(joined(b"abc", &Bytes::from_static(b"def"), 5).unwrap_err().line(), text);
    }
}
