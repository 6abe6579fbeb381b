//! Scripts that would never end, or take all memory.

mod support;

use std::assert_matches;

use bytes::Bytes;
use support::{eval, sandbox};
use tercet_scripts::{Script, ScriptOutcome, Stop};

/// A script is stopped whichever errors it catches, and wherever it spends its time.
#[test]
fn endless_scripts_are_stopped() {
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function f() while true do pcall(f) end end f()",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
        "while true do pcall(coroutine.wrap(function() pcall(function() while true do end end) end)) end",
        "return (('a'):rep(1000)):find(('.-'):rep(20) .. 'b')",
        "while true do pcall(string.find, ('a'):rep(1000), ('.-'):rep(20) .. 'b') end",
        "return (('a'):rep(1000)):gsub(('a*'):rep(20) .. 'b', '')",
        "for _ in (('a'):rep(1000)):gmatch(('a*'):rep(20) .. 'b') do end",
        "for _ in (('a'):rep(1000)):gfind(('a*'):rep(20) .. 'b') do end",
        "string.gsub('x', 'x', function() while true do end end)",
        "table.sort({1, 2, 3}, function() while true do end end)",
        "return setmetatable({}, {__index = function() while true do end end}).x",
        "load(function() return 'x ' end)",
        "local function f(n) for i = 1, n > 0 and 2 or 0 do coroutine.wrap(f)(n - 1) end end f(40)",
        "local s = ('x'):rep(1e5) for i = 1, 200 do local t = s .. i end",
    ] {
        let mut sandbox = sandbox();
        let reply = eval(&mut sandbox, script);
        assert!(reply == "Killed" || reply == "OutOfMemory", "{script}: {reply}");
        assert!(!sandbox.is_spent(), "{script}");
        assert_eq!(eval(&mut sandbox, "for i = 1, 1000 do end return 1"), ":1", "after {script}");
    }
}

#[test]
#[ignore = "slow: fills the memory of many scripts"]
fn memory_is_limited() {
    for script in [
        "local t = {} while true do t[#t + 1] = ('x'):rep(100000) .. #t end",
        "local s = 'x' while true do s = s .. s end",
        "return ('x'):rep(1e9)",
        "return ('x'):rep(1e8)",
        "return (('x'):rep(1e4)):gsub('.+', ('%0'):rep(1e6))",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 7000 do t[i] = s end redis.call('del', unpack(t))",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 7000 do t[i] = s end redis.log(0, unpack(t))",
        "return (('x'):rep(1e6)):gsub('x', ('y'):rep(1e6))",
        "local t = {} for i = 1, 30 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 30 do t = {t, t} end return t",
        "local function f(...) return f(1, ...) end f()",
    ] {
        let mut sandbox = sandbox();
        let reply = eval(&mut sandbox, script);
        let is_refused = ["OutOfMemory", "too many", "stack overflow", "Killed"];
        assert!(is_refused.iter().any(|words| reply.contains(words)), "{script}: {reply}");
    }
}

/// Checks that the sandbox withstands inputs that are known to crash, hang or confuse Lua 5.1 itself.
#[test]
fn known_holes_are_closed() {
    let mut sandbox = sandbox();
    for (script, expected) in [
        ("return ('a'):rep(2147483647):len()", "OutOfMemory"),
        ("return (''):rep(2147483647):len()", ":0"),
        ("return pcall(unpack, {}, -2147483648, 2147483647)", "nil"),
        ("return pcall(unpack, {}, 0, 1e308)", "nil"),
        ("return pcall(string.find, ('a'):rep(300000), ('a?'):rep(300000))", "OutOfMemory"),
        ("return pcall(string.gfind(('a'):rep(300000), ('a?'):rep(300000)))", "OutOfMemory"),
        ("return pcall(string.find, 'a', ('('):rep(300000))", "nil"),
        ("return string.dump", "nil"),
        ("return loadstring('\\27LuaQ')", "nil"),
        ("local n = 0 return load(function() n = n + 1 return n == 1 and '\\27LuaQ' or nil end)", "nil"),
        ("return pcall(cjson.decode, ('['):rep(1e6))", "nil"),
        ("return pcall(cmsgpack.unpack, ('\\145'):rep(1e6))", "OutOfMemory"),
        ("return pcall(cmsgpack.unpack, '\\221\\255\\255\\255\\255')", "nil"),
        ("return bit.tohex(65535, -2147483648)", "\"0000FFFF\""),
        ("return pcall(struct.unpack, 'c2147483647', 'x')", "nil"),
        ("return pcall(struct.pack, ('!'):rep(5) .. '0i', 1)", "nil"),
        ("return #string.format('%99.99f', 1e308)", ":409"),
        ("return pcall(loadstring, ('('):rep(1e5))", ":1"),
        ("return pcall(table.insert, {1, 2, 3}, -2147483648, 1)", "nil"),
        ("return #table.concat({}, 'x', 1, 0)", ":0"),
    ] {
        assert_eq!(eval(&mut sandbox, script), expected, "{script}");
    }
}

/// Checks that a script ends at the command for which its host returns a `Stop`, and cannot catch that.
#[test]
fn a_host_can_end_a_script() {
    struct Busy;
    impl tercet_scripts::Host for Busy {
        fn call(&mut self, _: Vec<Bytes>) -> Result<tercet_commands::Reply, Stop> {
            Err(Stop::Host)
        }
        fn may_call(&mut self, _: &[Bytes]) -> Option<bool> {
            None
        }
        fn log(&mut self, _: tercet_scripts::LogLevel, _: &[u8]) {}
        fn interrupted(&mut self) -> Option<Stop> {
            None
        }
    }
    let mut sandbox = sandbox();
    let host = std::sync::Arc::new(parking_lot::Mutex::new(Busy));
    let script = Script::new("while true do pcall(redis.call, 'get', 'x') end".into()).unwrap();
    let outcome = sandbox.eval(&script, &[], &[], 0, host);
    assert_matches!(outcome, ScriptOutcome::Stopped(Stop::Host));
    assert_eq!(eval(&mut sandbox, "return redis.call('get', KEYS[1])"), "\"abc\"");
}

#[test]
fn a_script_cannot_catch_the_limit_on_its_memory() {
    let hungry = [
        "return ('x'):rep(2e6)",
        "local s = 'x' for i = 1, 21 do s = s .. s end",
        "local s = ('x'):rep(3e5) return s:rep(2), s:upper()",
    ];
    let callers = [
        "f()",
        "pcall(f)",
        "xpcall(f, function() end)",
        "coroutine.resume(coroutine.create(f))",
        "pcall(coroutine.wrap(f))",
        "pcall(string.gsub, 'a', 'a', f)",
    ];
    for (body, caller) in hungry.into_iter().flat_map(|body| callers.map(|caller| (body, caller))) {
        let script = format!("local function f() {body} end {caller} return 1");
        let mut trial = tercet_scripts::Sandbox::new(tercet_scripts::Limits::TRIAL).unwrap();
        assert_eq!(eval(&mut trial, &script), "TrialExceeded", "{script}");
        let limits = tercet_scripts::Limits { is_trial: false, ..tercet_scripts::Limits::TRIAL };
        let mut small = tercet_scripts::Sandbox::new(limits).unwrap();
        assert_eq!(eval(&mut small, &script), "OutOfMemory", "{script}");
        assert_eq!(eval(&mut small, "return 1"), ":1", "after {script}");
        assert_eq!(eval(&mut sandbox(), &script), ":1", "{script}");
    }
}

#[test]
fn an_error_of_a_script_stays_its_own_whatever_it_says() {
    let script = "return select(2, pcall(function() error('not enough memory') end))";
    assert_eq!(eval(&mut sandbox(), script), "\"user_script:1: not enough memory\"");
}

#[test]
fn a_protected_call_may_have_many_results() {
    let many = "('a'):rep(100):byte(1, -1)";
    for script in [format!("return {many}"), format!("return select(2, pcall(function() return {many} end))")]
    {
        assert_eq!(eval(&mut sandbox(), &script), eval(&mut sandbox(), "return 97"), "{script}");
    }
}

#[test]
fn loops_of_the_table_library_are_stopped() {
    let powers: String = (0..30).map(|power| format!("[{}] = 1, ", 1 << power)).collect();
    for call in ["insert(t, 1, 1)", "remove(t, 1)", "sort(t, rawequal)", "foreachi(t, getmetatable)"] {
        assert_eq!(eval(&mut sandbox(), &format!("local t = {{{powers}}} table.{call}")), "Killed", "{call}");
    }
}

#[test]
fn positions_do_not_wrap_around() {
    let mut sandbox = sandbox();
    for call in [
        "table.insert({}, N, 'x')",
        "table.remove({1}, N)",
        "table.concat({1}, '', N)",
        "table.concat({1}, '', 1, N)",
        "unpack({1}, N)",
        "unpack({1}, 1, N)",
        "select(N, 1)",
        "tonumber('1', N)",
    ] {
        for number in ["2147483653", "'2147483653'", "2^32 + 1", "-2^32 + 1", "2^63", "1/0", "0/0"] {
            let script = call.replace('N', number);
            assert!(eval(&mut sandbox, &script).contains("bad argument"), "{script}");
        }
    }
}

/// Calls the library functions with extreme numbers. The test passes if no call crashes or hangs.
#[test]
fn every_library_function_survives_extreme_numbers() {
    let mut sandbox = sandbox();
    let libraries = [
        ("string", "byte char find format gmatch gsub match rep sub"),
        ("table", "concat insert remove setn"),
        ("math", "ldexp random randomseed"),
        ("bit", "lshift rol tohex"),
        ("struct", "pack unpack"),
        ("cmsgpack", "pack unpack_one unpack_limit"),
        ("_G", "collectgarbage error select tonumber unpack"),
    ];
    for (library, names) in libraries {
        for (name, first) in
            names.split(' ').flat_map(|name| ["{1}", "'%c'", "'b'", "1"].map(|first| (name, first)))
        {
            let script = format!(
                "local f, numbers = assert({library}.{name}), {{1, 2^31 - 1, -2^31, 2^31 + 5, -2^63, 0/0}}
                for _, a in ipairs(numbers) do
                  for _, b in ipairs(numbers) do pcall(f, {first}, a, b) pcall(f, {first}, 'b', a, b) end
                end
                return 1"
            );
            let expected = if name == "rep" && first != "{1}" { "OutOfMemory" } else { ":1" };
            assert_eq!(eval(&mut sandbox, &script), expected, "{library}.{name}({first}, …)");
        }
    }
}

#[test]
fn a_trial_runs_long_code_once_another_sandbox_has_compiled_it() {
    let script =
        Script::new(format!("local n = 0\n{}error(n)", "n = n + 1\n".repeat(10_000)).into()).unwrap();
    let run = |sandbox: &mut tercet_scripts::Sandbox| {
        format!("{:?}", sandbox.eval(&script, &[], &[], 0, support::Data::new()))
    };
    let mut trial = tercet_scripts::Sandbox::new(tercet_scripts::Limits::TRIAL).unwrap();
    assert_eq!(run(&mut trial), "Stopped(TrialExceeded)");
    let reply = run(&mut sandbox());
    assert!(reply.contains("user_script:10002: 10000"), "{reply}");
    assert_eq!(run(&mut trial), reply);
}
