//! The command BLESS, which protects keys from eviction. Its subcommand SCAN lists keys, so the dispatcher adds that.

use super::ROW;
use crate::{
    Args, Call, Category, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Lookup, Part, Reply,
    Syntax, Tips,
};

/// The only flag that a key can be blessed with.
pub const NO_EVICT: &str = "NO-EVICT";
const NO_SUCH_KEY: CommandError = CommandError::fixed("ERR no such key");

pub static BLESS: Command = Command {
    name: "bless",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    summary: "A container for the commands that protect keys from eviction.",
    since: "8.12.0",
    complexity: "Depends on subcommand.",
    subcommands: &[&SET, &CLEAR, &GET],
    run: None,
    ..ROW
};

static SET: Command = Command {
    name: "set",
    arity: 4,
    syntax: Syntax("key NO-EVICT"),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys(&[KeySpec::at(2, KeyFlags::CHANGE)]),
    tips: Tips::None,
    categories: &[Category::Dangerous],
    summary: "Protects a key from eviction.",
    since: "8.12.0",
    complexity: "O(N) where N is the length of the value, which is written again.",
    run: Some(|args| change(args, true)),
    ..ROW
};

static CLEAR: Command = Command {
    name: "clear",
    syntax: Syntax("key NO-EVICT"),
    flags: &[Flag::Write, Flag::Fast],
    keys: Keys(&[KeySpec::at(2, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "Lets a blessed key be evicted again.",
    run: Some(|args| change(args, false)),
    ..SET
};

static GET: Command = Command {
    name: "get",
    arity: 3,
    syntax: Syntax("key"),
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys(&[KeySpec::at(2, KeyFlags::INSPECT)]),
    tips: Tips::None,
    summary: "Returns the flags with which a key is blessed.",
    since: "8.12.0",
    complexity: "O(1)",
    run: Some(get),
    ..ROW
};

fn change(mut args: Args, blesses: bool) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    if !args.take_keyword(NO_EVICT) {
        return Err(CommandError::SYNTAX);
    }
    let call = Call::update(key, move |view| {
        if !view.exists(0) {
            return Err(NO_SUCH_KEY);
        }
        if blesses {
            view.check_no_earlier_release()?;
        }
        let is_changed = view.set_blessed(0, blesses);
        view.notify_if(is_changed, 0, Event::generic(if blesses { "bless" } else { "unbless" }));
        Ok(Reply::boolean_integer(is_changed))
    });
    Ok(call.unblocking_nobody())
}

fn get(mut args: Args) -> Result<Call, CommandError> {
    let call = Call::read(args.next_key()?, |view| match view.exists(0) {
        true => Ok(Reply::array(view.is_blessed(0).then(|| Reply::bulk(NO_EVICT)))),
        false => Err(NO_SUCH_KEY),
    });
    Ok(call.seeing(Part::Outline).with_lookup(Lookup::Peek))
}

#[cfg(test)]
mod tests {
    use crate::Reply;
    use crate::testing::{Store, show, words};

    #[test]
    fn a_key_is_blessed_until_that_is_cleared() {
        Store::check(
            r#"
            bless set k no-evict => -ERR no such key
            bless get k => -ERR no such key
            bless set k other => -ERR syntax error
            set k v ex 10 => +OK
            bless get k => []
            bless clear k no-evict => :0
            bless set k no-evict => :1
            bless set k NO-EVICT => :0
            bless get k => ["NO-EVICT"]
            ttl k => :10
            bless clear k no-evict => :1
            bless get k => []
            "#,
        );
    }

    #[test]
    fn a_blessing_outlasts_new_values_but_not_the_key() {
        let payload = r#""\x00\x01v\x09\x00\x00\x00\x00\x00\x00\x00\x00\x00""#;
        let (restore, restore_blessed) =
            (format!("restore k 0 {payload} replace"), format!("del k;restore k 0 {payload} no-evict"));
        for (commands, is_blessed) in [
            ("set k v", true),
            ("mset k v", true),
            ("sadd k b;expire k 9;persist k", true),
            ("sunionstore k other", true),
            (&restore, true),
            (&restore_blessed, true),
            ("rename k far;rename far k", true),
            ("copy k other replace;del k;copy other k", true),
            ("del k;set k v", false),
            ("srem k a;sadd k a", false),
            ("rename other k", false),
            ("copy other k replace", false),
            ("pexpire k 1;@;set k v", false),
            ("spexpire k 1 members 1 a;@;sadd k a", false),
            ("spexpire k 1 members 1 a;@;set k v", false),
        ] {
            let mut store = Store::default();
            store.script("sadd k a => :1\nsadd other a => :1\nbless set k no-evict => :1");
            for command in commands.split(';') {
                match command {
                    "@" => store.now.0 += 2,
                    _ => assert!(!matches!(store.run(&words(command)), Reply::Error(_)), "{command}"),
                }
            }
            let flags = show(&store.run(&words("bless get k")));
            assert_eq!(flags, if is_blessed { r#"["NO-EVICT"]"# } else { "[]" }, "{commands}");
        }
    }
}
