//! Libraries and their functions.

mod support;

use std::assert_matches;
use std::sync::Arc;

use bytes::Bytes;
use support::{Data, sandbox};
use tercet_commands::testing::show;
use tercet_scripts::{Library, ScriptOutcome};

fn load(text: &str) -> Result<Arc<Library>, String> {
    sandbox().load(Bytes::copy_from_slice(text.as_bytes()), Data::new()).map(Arc::new)
}

fn call(library: &Library, function: &str) -> String {
    let args = [Bytes::from("first")];
    match sandbox().call(library, function, &[Bytes::from("text")], &args, 0, Data::new()) {
        ScriptOutcome::Replied(reply) => show(&reply),
        ScriptOutcome::Stopped(why) => format!("{why:?}"),
    }
}

#[test]
fn functions_get_keys_and_arguments() {
    let library = load(
        "#!lua name=mylib\n\
         local function greet(keys, args)\n\
           return {keys[1], args[1], redis.call('get', keys[1]), math.floor(1.5)}\n\
         end\n\
         redis.register_function('greet', greet)\n\
         redis.register_function{function_name='b', callback=function() return count end, flags={'no-writes'}, description='d'}\n\
         local count = 0\n\
         redis.register_function('count', function() count = count + 1 return count end)\n\
         redis.register_function('fail', function() error('oh') end)\n\
         redis.register_function('late', function() redis.register_function('x', greet) end)",
    );
    let library = library.unwrap();
    let names: Vec<_> = library.functions.iter().map(|info| info.name.as_str()).collect();
    assert_eq!((&*library.name, &names[..]), ("mylib", &["b", "count", "fail", "greet", "late"][..]));
    assert!(library.functions[0].flags.no_writes && library.functions[0].description.as_deref() == Some("d"));
    assert_eq!(call(&library, "greet"), r#"["text", "first", "abc", :1]"#);
    assert_eq!(call(&library, "fail"), "-ERR user_function:9: oh script: fail, on @user_function:9.");
    let mut sandbox = sandbox();
    for _ in 0..2 {
        let outcome = sandbox.call(&library, "count", &[], &[], 0, Data::new());
        assert_matches!(outcome, ScriptOutcome::Replied(tercet_commands::Reply::Integer(1)));
    }
    assert!(call(&library, "late").contains("attempt to call field 'register_function' (a nil value)"));
    assert!(call(&library, "b").contains("nonexistent global variable 'count'"));
}

#[test]
fn server_is_another_name_for_redis() {
    let get = "server.call('get', 'text')";
    assert_eq!(
        support::eval(&mut sandbox(), &format!("return {{{get}, server == redis}}")),
        r#"["abc", :1]"#
    );
    let library = load(&format!("#!lua name=a\nserver.register_function('f', function() return {get} end)"));
    assert_eq!(call(&library.unwrap(), "f"), r#""abc""#);
}

#[test]
fn invalid_libraries_get_the_errors_of_redis() {
    let registering = "ERR Error registering functions: ERR ";
    for (text, error) in [
        ("return 1", "ERR Missing library metadata".to_owned()),
        ("#!lua name=a", "ERR Invalid library metadata".to_owned()),
        ("#!lua\n", "ERR Library name was not given".to_owned()),
        (
            "#!lua name=a name=b\n",
            "ERR Invalid metadata value, name argument was given multiple times".to_owned(),
        ),
        ("#!lua name=a x=b\n", "ERR Invalid metadata value given: x=b".to_owned()),
        ("#!ruby name=a\n", "ERR Engine 'ruby' not found".to_owned()),
        ("#!lua name=a\n", "ERR No functions registered".to_owned()),
        (
            "#!lua name=a\nx = ",
            "ERR Error compiling function: user_function:2: unexpected symbol near '<eof>'".to_owned(),
        ),
        (
            "#!lua name=a\nredis.register_function('x', 1)",
            format!("{registering}second argument to redis.register_function must be a function"),
        ),
        (
            "#!lua name=a\nlocal x = math.floor(1)",
            format!(
                "{registering}user_function:2: Script attempted to access nonexistent global variable 'math'"
            ),
        ),
        (
            "#!lua name=a\nredis.call('get', 'x')",
            format!(
                "{registering}user_function:2: Script attempted to access nonexistent global variable 'call'"
            ),
        ),
        (
            "#!lua name=a\nredis.register_function('x', function() end) redis.register_function('x', function() end)",
            format!("{registering}Function already exists in the library"),
        ),
        (
            "#!lua name=a\nredis.register_function{function_name='x', callback=function() end, flags={'y'}}",
            format!("{registering}unknown flag given"),
        ),
        ("#!lua name=a\nwhile true do end", format!("{registering}FUNCTION LOAD timeout")),
    ] {
        assert_eq!(load(text), Err(error), "{text}");
    }
}

#[test]
fn a_reference_from_loading_registers_nothing_later() {
    for late in ["register('x', function() end)", "register()", "kept.register_function('x', function() end)"]
    {
        let text = format!(
            "#!lua name=a\nlocal kept, register = redis, redis.register_function\nregister('f', function() {late} end)"
        );
        assert_eq!(
            call(&load(&text).unwrap(), "f"),
            "-ERR redis.register_function can only be called on FUNCTION LOAD command script: f, on @user_function:3."
        );
    }
}
