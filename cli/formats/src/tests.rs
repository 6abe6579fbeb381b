//! Tests of reading whole sources: AOFs and their replay, RDB files, JSON lines and gzip.

mod other_servers;

use std::io::{Cursor, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use tercet_commands::rdb::file;
use tercet_commands::testing::{Store, words};
use tercet_common::Key;

use super::*;

const MAX: usize = 1 << 20;
const NOW: UnixMillis = Store::START;

/// Encodes the commands in `script`, which are separated by semicolons, as the bytes of an AOF.
fn aof(script: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for words in script.split(';').map(words) {
        write!(out, "*{}\r\n", words.len()).unwrap();
        for word in words {
            out.extend([format!("${}\r\n", word.len()).as_bytes(), &word, b"\r\n"].concat());
        }
    }
    out
}

/// Builds an RDB file of string keys, each given as its name, value and expiry. The file's version has no checksum.
fn rdb(keys: &[(&str, &str, Option<i64>)]) -> Vec<u8> {
    let mut out = file::header(3).into_bytes();
    for (key, value, at) in keys {
        file::push_key(
            &mut out,
            key.as_bytes(),
            &tercet_commands::Entry::string(value.to_string(), at.map(UnixMillis)),
        );
    }
    [out, vec![file::END]].concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn check(files: &[&[u8]]) -> Result<Dataset, String> {
    let parts = files.iter().map(|bytes| Part::new("f", Cursor::new(bytes.to_vec())).unwrap());
    Dataset::check(parts.collect(), MAX, &|_| {}).map_err(|error| format!("{error:#}"))
}

fn entries(files: &[&[u8]]) -> Vec<Entry> {
    let mut entries = Vec::new();
    let take = |entry| {
        entries.push(entry);
        Ok(())
    };
    check(files).unwrap().read(NOW, &|_| {}, take).unwrap();
    entries
}

/// Reads the files, and describes their entries in one sorted line: a string as `database:key=value@expiry`, a
/// skipped key as `database:key?`, and a library as its text.
fn contents(files: &[&[u8]]) -> String {
    let describe = |entry| match entry {
        Entry::Record(record) => {
            let value = record.value.string().unwrap_or("…".into());
            let expiry = record.expires_at.map_or_default(|at| format!("@{}", at.0));
            format!(
                "{}:{}={}{expiry}",
                record.database,
                record.key.escape_ascii(),
                String::from_utf8_lossy(&value)
            )
        }
        Entry::Skipped { database, key, .. } => format!("{database}:{}?", key.escape_ascii()),
        Entry::Library(text) | Entry::MediaType(text) => text.escape_ascii().to_string(),
    };
    let mut lines = Vec::from_iter(entries(files).into_iter().map(describe));
    lines.sort();
    lines.join(" ")
}

/// Reads the files, and returns their keys of database 0 in a store on which a test can run commands.
fn store(files: &[&[u8]]) -> Store {
    let mut store = Store::default();
    for entry in entries(files) {
        let Entry::Record(record) = entry else { panic!("{entry:?}") };

        store.entries.insert(Key::new(Store::DATABASE, record.key.clone()).unwrap(), record.to_entry());
    }
    store
}

#[test]
fn nothing_expires_during_a_replay() {
    let base = rdb(&[("renewed", "1", Some(5)), ("old", "1", Some(5))]);
    let commands = aof("PERSIST renewed; INCR old; SET a 1 PXAT 7; INCR a; PEXPIREAT a 4000000000000; \
                        SET b 1 EX 10; SET c ex PXAT 9; SET d 1; EXPIRE d 1");
    let expected =
        "0:a=2@4000000000000 0:b=1@1700000010000 0:c=ex@9 0:d=1@1700000001000 0:old=2@5 0:renewed=1";
    assert_eq!(contents(&[&base, &commands]), expected);
    assert_eq!(contents(&[&[base, commands].concat()]), expected);
    store(&[&aof("HSET h a 1 b 2; HPEXPIREAT h 5 FIELDS 2 a b; HPERSIST h FIELDS 1 a")])
        .script(r#"hgetall h => {"a": "1"}"#);
}

#[test]
fn commands_reach_keys_of_the_base_that_they_do_not_name() {
    let base = rdb(&[("a", "1", None), ("b", "2", None)]);
    for (script, expected) in [
        ("RENAME a c; MOVE b 3", "0:c=1 3:b=2"),
        ("SWAPDB 0 1; SWAPDB 1 1; SET a 3", "0:a=3 1:a=1 1:b=2"),
        ("SELECT 1; SET a 3; SELECT 0; FLUSHDB", "1:a=3"),
        ("FLUSHALL; SET c 3", "0:c=3"),
        ("CLUSTER FLUSHSLOT 15495", "0:b=2"),
        ("TRIMSLOTS RANGES 1 3000 4000", "0:a=1"),
    ] {
        assert_eq!(contents(&[&base, &aof(script)]), expected, "{script}");
    }
    store(&[&base, &aof("RPUSH l b a; SORT l BY * GET * STORE l")]).script(r#"lrange l 0 -1 => ["1", "2"]"#);
    assert_eq!(contents(&[&aof("SELECT 2; SET a 1"), &aof("SET b 2")]), "0:b=2 2:a=1");
}

#[test]
fn keys_of_unsupported_commands_are_skipped_until_they_are_replaced() {
    for (script, expected) in [
        ("PEXPIREAT v 9; FT.CREATE a; PUBLISH a b", "0:a=1 0:v?"),
        ("RENAME v a", "0:a?"),
        ("RENAME a v", "0:v=1"),
        ("COPY v w; DEL a v", "0:w?"),
        ("SET v 2", "0:a=1 0:v=2"),
        ("BITOP OR b a v", "0:a=1 0:b? 0:v?"),
        ("DEL v; SET a 2 NEWOPTION", "0:a?"),
        ("DEL v; LPUSH a x", "0:a?"),
    ] {
        assert_eq!(contents(&[&aof(&format!("SET a 1; VADD v x; {script}"))]), expected, "{script}");
    }
}

#[test]
fn an_aof_is_refused_at_a_command_whose_keys_are_not_known() {
    for command in ["NEWMOVE a b m", "NEWFLUSH", "COPY a a DB 1 NEW", "SORT a NEW STORE b"] {
        let error = check(&[&aof(&format!("SET a 1; {command}"))]).err().unwrap();
        assert!(error.contains("at byte 27: Tercet cannot tell which keys"), "{command}: {error}");
    }
    assert_eq!(contents(&[&aof("TS.ADD t 1 1; ARSET a 0 x; MSET b 1 c")]), "0:a? 0:b? 0:c? 0:t?");
    let newest = "SET a 1; BLESS SET a NO-EVICT; SADD s m; SPEXPIREAT s 9 MEMBERS 1 m; PHSET p x f v";
    assert_eq!(contents(&[&aof(newest)]), "0:a=1 0:p? 0:s=…");
    assert_eq!(contents(&[&aof("ZADD a 1 m; ZUNIONSTORE b 1 a NEW")]), "0:a=… 0:b?");
}

#[test]
fn no_command_of_an_aof_is_dropped_or_run_in_another_database() {
    assert_eq!(contents(&[&aof("MULTI; SET a 1; DISCARD; SET b 2; MULTI; SET c 3; EXEC")]), "0:b=2 0:c=3");
    assert_eq!(contents(&[&aof("FT.SUGADD words hello 1")]), "0:words?");
    for script in ["SELECT one; SET a 1", "SELECT -1", "SELECT", "SWAPDB 0"] {
        assert!(check(&[&aof(script)]).err().unwrap().ends_with("not numbers of databases"), "{script}");
    }
    assert!(check(&[b"user app on nopass +@all"]).err().unwrap().contains("--users"));
}

#[test]
fn streams_are_replayed_as_redis_logs_them() {
    let script = "XADD s MAXLEN = 5 IDMP p i 1-1 idmp 1; XADD s IDMP p i MAXLEN ~ 5 * idmp 1; \
                  XADD s IDMPAUTO p 2-1 a 2; XADD s IDMPAUTO p * a 2; XIDMPRECORD s p gone 1-0; XGROUP CREATE s g 0; \
                  XCLAIM s g c 0 1-1 TIME 1699999999000 RETRYCOUNT 4 FORCE JUSTID LASTID 1-1";
    store(&[&aof(script)]).script(
        r#"
        xrange s - + => [["1-1", ["idmp", "1"]], ["2-1", ["a", "2"]]]
        xpending s g - + 9 => [["1-1", "c", :1000, :4]]
        "#,
    );
}

#[test]
fn receipts_are_replayed() {
    let script = "XADD s 9000000000000-1 f v; XCFGSET s IDMP-MAXSIZE 5; XIDMPRECORD s p a 9000000000000-1; \
                  XADD s IDMP p b 9000000000000-2 f v";
    store(&[&aof(script)]).script(
        r#"
        xadd s idmp p a * f v => "9000000000000-1"
        xadd s idmp p b * f v => "9000000000000-2"
        "#,
    );
}

#[test]
fn only_the_last_version_of_a_library_is_kept() {
    let script = r##"FUNCTION LOAD "#!lua name=a\n1"; FUNCTION LOAD "#!lua name=b\n1";
                     FUNCTION LOAD REPLACE "#!lua name=a\n2"; FUNCTION DELETE b"##;
    assert_eq!(contents(&[&aof(script)]), r"#!lua name=a\n2");
}

#[test]
fn an_unfinished_tail_is_left_out_and_named() {
    let whole = [b"#TS:1700000000\r\n".to_vec(), aof("MULTI; SET a 1; EXEC")].concat();
    for tail in [aof("SET b 2"), aof("MULTI; SET b 2; INCR a; EXEC")] {
        for len in 1..tail.len() {
            let file = [&whole[..], &tail[..len]].concat();
            let (start, end) = (whole.len(), file.len());
            let expected = format!(
                "f: it is cut off at byte {end}, in a command or transaction that starts at byte {start}"
            );
            assert_eq!(check(&[&file]).unwrap().unfinished(), Some(&*expected));
            assert_eq!(contents(&[&file]), "0:a=1");
            // Commands are missing in the middle if another file follows.
            assert_eq!(check(&[&file, &whole]).err(), Some(format!("reading {expected}")));
        }
    }
}

#[test]
fn json_lines_give_every_type() {
    let lines = r#"{"db":0,"key":{"base64":"/w=="},"type":"string","expires_at":4102444800123,"value":"a"}
        {"key":"l","type":"list","value":["b",{"base64":"AA=="}]}

        {"key":"s","type":"set","value":["m"]}
        {"key":"h","type":"hash","value":[["f","1",4102444800000],["g","2"]]}
        {"key":"z","type":"zset","value":[["b","-inf"],["a",0.9872345678901233]]}
        {"key":"x","type":"stream","value":[["1-2",[["f","v"]]]]}"#;
    store(&[lines.as_bytes()]).script(
        r#"
        pexpiretime "\xff" => :4102444800123
        lrange l 0 -1 => ["b", "\x00"]
        smembers s => ["m"]
        hpexpiretime h fields 2 f g => [:4102444800000, :-1]
        zmscore z a b => [,0.9872345678901233, ,-inf]
        xrange x - + => [["1-2", ["f", "v"]]]
        "#,
    );
}

#[test]
fn documents_of_rest_give_every_type() {
    let documents = concat!(
        r#"{"key":"data:;base64,/w==","type":"string","value":"data:;base64,AA==","etag":"\"1\"","#,
        r#""expires_at_ms":4102444800123}{"key":"l","type":"list","value":["b","data:;base64,AA=="],"etag":""}"#,
        r#"{"key":"s","type":"set","value":["m"],"etag":""}"#,
        r#"{"key":"h","type":"hash","value":{"g":"1","data:;base64,/w==":"2"}}"#,
        r#"{"key":"z","type":"zset","value":{"b":"-inf","a":0.9872345678901233}}"#,
        r#"{"key":"x","type":"stream","value":[{"id":"1-2","fields":[["f","v"]]}]}"#,
        r#"{"key":"j","type":"ReJSON-RL","value":{"a":"data:;base64,AA=="},"etag":""}"#,
        r#"{"key":"exported","type":"string","value":"data:;base64,AA=="}"#,
    );
    store(&[documents.as_bytes()]).script(
        r#"
        pexpiretime "\xff" => :4102444800123
        get "\xff" => "\x00"
        lrange l 0 -1 => ["b", "\x00"]
        smembers s => ["m"]
        hkeys h => ["g", "\xff"]
        zmscore z a b => [,0.9872345678901233, ,-inf]
        xrange x - + => [["1-2", ["f", "v"]]]
        json.strlen j .a => :17
        get exported => "data:;base64,AA=="
        "#,
    );
}

#[test]
fn a_line_that_would_lose_data_is_refused_with_the_reason() {
    for (members, expected) in [
        (r#""type":"string","value":"","expires_at":4102444800"#, "write 4102444800000"),
        (r#""type":"string","value":"","expires_at_ms":4102444800"#, "write 4102444800000"),
        (r#""type":"hash","value":[["f","v",4102444800]]"#, "write 4102444800000"),
        (r#""type":"string","value":"","expires_at":1,"expires_at_ms":2"#, "it has both"),
        (r#""type":"list","value":["a"],"content_type":"text/csv""#, "only a string"),
        (r#""type":"MBbloom--","value":{"capacity":100}"#, "tercet export"),
    ] {
        let error = check(&[format!(r#"{{"key":"a",{members}}}"#).as_bytes()]).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn gzip_and_the_end_mark_of_an_rdb_download_are_accepted() {
    let file = rdb(&[("a", "1", None)]);
    let (front, back) = file.split_at(11);
    for file in [gzip(&file), [gzip(front), gzip(back)].concat(), [&file[..], &[b'f'; 40]].concat()] {
        assert_eq!(contents(&[&file]), "0:a=1");
    }
}

#[test]
fn errors_name_the_cause_and_the_position() {
    let packed = gzip(&aof("SET a 1"));
    let line =
        |value: &str| format!("{{\"key\":\"a\",\"type\":\"string\",\"value\":\"\"}}\n{value}").into_bytes();
    let cases: [(&[u8], &str); 18] = [
        (b"", "it is empty"),
        (b"PK\x03\x04", r#"at byte 0: "PK\x03\x04" is not the start of an RDB file, an AOF or JSON lines"#),
        (b"REDIS00", "it is cut off at byte 7, in its header"),
        (b"REDISabcd", r#"at byte 0: "REDISabcd" is no RDB header"#),
        (b"REDIS0009\x00\x01k\x05ab", r#"it is cut off at byte 15, in key "k" at byte 9"#),
        (b"REDIS0009\xfe\x00", "it is cut off at byte 11, in the item at byte 11"),
        (b"REDIS0009\xff\0", "it is cut off at byte 11, in its checksum"),
        (b"REDIS0009\xff12345678", "the checksum at byte 10 is wrong, so something before it is damaged"),
        (b"REDIS0009\x14\x01k\x01x\xff", r#"key "k" at byte 9 is damaged"#),
        (b"REDIS0009\x00\x01k\x81\x01\0\0\0\0\0\0\0", r#"key "k" at byte 9 is damaged"#),
        (b"REDIS0099\x63\x01k", r#"key "k" at byte 9: it has the RDB type 99, which Tercet does not know"#),
        (
            b"*1\r\n$4\r\nPING\r\n\0\0",
            "the command at byte 14 is damaged: it does not start with * and a count",
        ),
        (b"*1\r\n$3\r\nPING\r\n", "the command at byte 0 is damaged: a word is not as long as it says"),
        (&aof("EVAL x 0"), "the command at byte 0: it is a script, as Redis before 5 logs them"),
        (&packed[..packed.len() - 1], "at byte 27: the gzip file is cut off"),
        (&line(r#"{"key":"b","ty"#), "line 2, at byte 39: it is cut off"),
        (&line(r#"{"key":1}"#), r#"line 2, at byte 39: expected a string or {"base64":…}, in column"#),
        (
            &line(r#"{"key":"b","type":"zset","value":[["m","nan"]]}"#),
            r#"line 2, at byte 39: the value of key "b": "nan" is not a score"#,
        ),
    ];
    for (file, expected) in cases {
        let error = check(&[file]).err().unwrap_or_else(|| panic!("accepted: {expected}"));
        assert!(error.split_once(": ").unwrap().1.starts_with(expected), "{error}");
    }
}

#[test]
fn a_json_array_is_read_whole_or_refused() {
    let a = r#"{"key":{"base64":"YQ=="},"type":"string","value":"],\"}\\"}"#;
    let b = r#"{"key":"b","type":"string","value":"2"}"#;
    let compact = format!("[{a},{b}]");
    let pretty = format!("{:#}\n", compact.parse::<serde_json::Value>().unwrap());
    for text in [&compact, &pretty, &format!("\u{feff}\r\n[{a}]\n[]\n[ {b} ]")] {
        assert_eq!(contents(&[text.as_bytes()]), r#"0:a=],"}\ 0:b=2"#, "{text}");
    }
    for len in 1..compact.len() {
        assert!(check(&[&compact.as_bytes()[..len]]).err().unwrap().contains("cut off"), "{len}");
    }
    for (text, expected) in [
        ("[]".to_owned(), "it is an empty array"),
        ("[1]".to_owned(), r#"at byte 1: "1" is out of place"#),
        (format!("[{b},]"), r#"at byte 41: "]" is out of place"#),
        (format!("[{b}{b}]"), r#"at byte 40: "{" is out of place"#),
        (format!("[{b}]{b}"), r#"at byte 41: "{" is out of place"#),
        (format!(r#"[{b},{{"ttl":1}}]"#), "record 2, at byte 41: unknown field `ttl`"),
        (format!(r#"[{{"key":"{}"}}]"#, "k".repeat(MAX)), "record 1, at byte 1: it is longer than"),
    ] {
        let error = check(&[text.as_bytes()]).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn json_lines_are_read_however_they_were_saved() {
    let a = r#"{"key":{"base64":"YQ=="},"type":"string","value":"é\"}"}"#;
    let b = r#"{"key":"b","type":"string","value":"2"}"#;
    let pretty = format!("{:#}", a.parse::<serde_json::Value>().unwrap());
    for text in
        [format!("\u{feff}{a}\r\n\u{feff}{b}"), format!("\r\n\n{a:>99}\n\t{b}\n\n"), format!("{pretty}\n{b}")]
    {
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for file in [text.as_bytes(), &utf16, &gzip(&utf16)] {
            assert_eq!(contents(&[file]), r#"0:a=é"} 0:b=2"#, "{text}");
        }
    }
}

#[test]
fn no_member_of_a_json_line_is_dropped() {
    for (members, expected) in [
        (r#""key":"a","ttl":3600"#, "unknown field `ttl`"),
        (r#""key":"a","DB":7"#, "unknown field `DB`"),
        (r#""key":"a","key":"b""#, "duplicate field `key`"),
        (r#""key":{"base64":"YQ==","gzip":true}"#, "expected a string or"),
    ] {
        let line = format!(r#"{{{members},"type":"string","value":""}}"#);
        let error = check(&[line.as_bytes()]).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_stream_whose_state_contradicts_itself_is_refused() {
    let line = concat!(
        r#"{"key":"s","type":"stream","value":[["2-0",[["f","v"]]]],"stream":{"last_id":"3-0","max_deleted_id":"0-0","#,
        r#""entries_added":1,"groups":[{"name":"g","last_delivered_id":"0-0","consumers":[]},{"name":"h","#,
        r#""last_delivered_id":"2-0","nacked":[["1-0",1]],"consumers":[{"name":"c","seen_at":1,"#,
        r#""pending":[["2-0",1,1]]},{"name":"d","seen_at":1,"pending":[]}]}]}}"#
    );
    assert!(check(&[line.as_bytes()]).is_ok());
    for (right, wrong, expected) in [
        ("3-0", "1-0", "`last_id` is below"),
        ("3-0", "3", "is not an entry's id"),
        (r#"added":1"#, r#"added":0"#, "`entries_added` is below"),
        (r#""h""#, r#""g""#, "comes twice"),
        (r#""d""#, r#""c""#, "comes twice"),
        ("1-0", "2-0", "pending twice"),
        ("nacked", "lost", "unknown field `lost`"),
        (r#":"stream""#, r#":"list""#, "only a stream"),
    ] {
        let error = check(&[line.replace(right, wrong).as_bytes()]).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn search_indexes_are_noticed() {
    // Auxiliary data of the module type `ft_index0`, with these fields.
    let with_aux = |fields: &[u8]| {
        [file::header(3).as_bytes(), b"\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x18", fields, &[0, file::END]]
            .concat()
    };
    for (file, has_indexes) in [
        (with_aux(b"\x02\x01\x02\x01\x05\x01i"), true),
        (with_aux(b"\x02\x01\x02\x00"), false),
        (aof("FT.CREATE i SCHEMA t TAG;SET k v"), true),
        (aof("SET k v"), false),
    ] {
        assert_eq!(check(&[&file]).unwrap().has_indexes(), has_indexes, "{}", file.escape_ascii());
    }
}
