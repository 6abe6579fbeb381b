//! Search queries, expressions and commands, run on a small index. None panics, every error fits on
//! one line, and a query's count is the number of its results.

use bytes::Bytes;
use tercet_commands::Reply;
use tercet_search::Request;
use tercet_search::testing::Server;

use crate::Corpus;

const SETUP: &str = r#"
    ft.create i schema t text u text nostem sortable g tag indexempty n numeric indexmissing p geo
    ft.alter i schema add v vector hnsw 6 type float16 dim 2 distance_metric cosine
    ft.alter i schema add s geoshape s as f geoshape flat
    hset a s "POLYGON((0 0, 4 0, 2 2, 4 4, 0 4, 0 0), (1 1, 1 2, 2 1, 1 1))"
    hset a t "cats chase running cats" g "a-b, red" n 1 p 1,50 v abcd
    hset b t "dogs chase" u "Stocks été" g "" n -inf p 180,-85 v 0000
    hset c t "\xff mice"
    hset d t cats n invalid
    json.set e $ {"t":["cats",null,"dogs"],"n":[1,2],"o":{"n":3},"v":[1,2]}
"#;
const PARAMETERS: &str = "params 6 v aabb n 2 w cat";

pub(super) fn query(input: &[u8]) -> Corpus {
    let mut server = server();
    for options in ["dialect 1", "dialect 2 scorer bm25std"] {
        let command = format!("ft.search i ? nocontent {options} {PARAMETERS}");
        if let Reply::Array(reply) = run(&mut server, &fill(&command, input)) {
            assert_eq!(reply[0], Reply::length(reply.len() - 1));
        }
    }
    Corpus::Keep
}

pub(super) fn expression(input: &[u8]) -> Corpus {
    let command = format!("ft.aggregate i * apply ? as x sortby 1 @x groupby 1 @x {PARAMETERS}");
    run(&mut server(), &fill(&command, input));
    Corpus::Keep
}

/// Fuzzes the search commands. The input has a command on each line, with a space between its words.
pub(super) fn commands(input: &[u8]) -> Corpus {
    let mut server = server();
    for line in input.split(|byte| *byte == b'\n') {
        if !line.starts_with(b"ft.") {
            return Corpus::Reject;
        }
        run(&mut server, &Vec::from_iter(line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice)));
    }
    let definition = server.index.as_ref().expect("nothing drops it").definition();
    let stored = Request::parse("ft.create", &definition.arguments());
    assert!(matches!(stored, Ok(Request::Create(stored)) if stored == *definition));
    Corpus::Keep
}

fn server() -> Server {
    let mut server = Server::default();
    server.script(SETUP);
    server.checks_max = Some(200);
    server
}

/// Splits `command` into words, and puts the fuzzer's input in the place of each `?`.
fn fill(command: &str, input: &[u8]) -> Vec<Bytes> {
    let words = command.split(' ').map(|word| if word == "?" { input } else { word.as_bytes() });
    words.map(Bytes::copy_from_slice).collect()
}

fn run(server: &mut Server, command: &[Bytes]) -> Reply {
    let reply = server.run(command);
    assert!(!matches!(&reply, Reply::Error(text) if text.contains(['\r', '\n'])));
    reply
}
