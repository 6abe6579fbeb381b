//! `FT.*`: the rows of the search commands, which [`tercet_indexes`] runs.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tercet_commands::{Args, Category, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_common::Database;
use tercet_coordinator::OpError;
use tercet_coordinator::shards::Neighbour;
use tercet_indexes::{Client, Command, Plan};
use tercet_runner::batch::QueuedCommand;
use tercet_runner::program::Program;
use tercet_runner::{Failure, Pending, atomic};
use tercet_search::{Request, errors};
use tercet_users::{Account, Rights, log};
use tokio::time::{Instant, sleep};

use super::table::Entry;
use super::{Handler, SessionContext, Spec};
use crate::description::client_info;
use crate::gateway::Gateway;
use crate::routing;
use crate::state::Session;

pub const GROUP: &str = "search";

/// How long a planned failover waits for a search. All other clients wait with it.
const LEAVING_GRACE: Duration = Duration::from_millis(250);

static QUERY: Spec = Spec {
    name: "ft.search",
    arity: -3,
    syntax: Syntax::NONE,
    flags: &[Flag::ReadOnly],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Search],
    properties: &[],
    group: GROUP,
    summary: "Returns the documents that match a query.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of matches.",
    notes: "",
    subcommands: &[],
    run: Some(Handler::Session(run)),
};
static READ: Spec = Spec {
    syntax: Syntax::NONE,
    flags: &[Flag::ReadOnly, Flag::NoScript],
    keys: Keys::NONE,
    tips: Tips::None,
    complexity: "O(1)",
    ..QUERY
};
static WRITE: Spec = Spec {
    syntax: Syntax::NONE,
    flags: &[Flag::Write, Flag::NoScript],
    keys: Keys::NONE,
    tips: Tips::None,
    ..READ
};

pub(super) static COMMANDS: &[&Spec] = &[
    &Spec {
        syntax: Syntax(
            "index:string query [NOCONTENT] [WITHSCORES] [WITHPAYLOADS] [WITHSORTKEYS] \
             [RETURN nargs <field [AS name] ...>] [SORTBY field [ASC | DESC]] [LIMIT offset count] \
             [FILTER field min max ...] [GEOFILTER field longitude latitude radius <M | KM | FT | MI> ...] \
             [HIGHLIGHT [FIELDS nargs field [field ...]] [TAGS open close]] [VERBATIM] [NOSTOPWORDS] \
             [LANGUAGE language] [SLOP slop] [INORDER] [INFIELDS nargs field [field ...]] \
             [INKEYS nargs name [name ...]] [SCORER scorer] [WITHCOUNT | WITHOUTCOUNT] \
             [TIMEOUT milliseconds] [PARAMS nargs name value [name value ...]] [DIALECT dialect]",
        ),
        keys: Keys::NONE,
        tips: Tips::None,
        notes: "Answers in full or fails, and so waits while its index is built: see [search](search.md).",
        ..QUERY
    },
    &Spec {
        name: "ft.aggregate",
        syntax: Syntax(
            "index:string query [ADDSCORES] [LOAD <* | nargs <field [AS name] ...>> \
             | APPLY expression [AS name] | FILTER expression | GROUPBY nargs [property ...] \
             [REDUCE reducer nargs [arg ...] [AS name] ...] | SORTBY nargs <property [ASC | DESC] ...> \
             [MAX count] | LIMIT offset count ...] [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] \
             [VERBATIM] [NOSTOPWORDS] [LANGUAGE language] [SLOP slop] [INORDER] \
             [INFIELDS nargs field [field ...]] [INKEYS nargs name [name ...]] [SCORER scorer] \
             [WITHCOUNT | WITHOUTCOUNT] [TIMEOUT milliseconds] [PARAMS nargs name value [name value ...]] \
             [DIALECT dialect]",
        ),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Groups and transforms the documents that match a query.",
        ..QUERY
    },
    &Spec {
        name: "ft.hybrid",
        arity: -7,
        syntax: Syntax(
            "index:string SEARCH query [SCORER scorer] [YIELD_SCORE_AS name] VSIM vector-field vector [KNN \
             nargs <K count [EF_RUNTIME count]> | RANGE nargs <RADIUS radius [EPSILON epsilon]>] \
             [FILTER query [POLICY <ADHOC | BATCHES>] [BATCH_SIZE count]] [YIELD_SCORE_AS name] \
             [COMBINE <RRF nargs <[CONSTANT constant] [WINDOW count]> \
             | LINEAR nargs <[ALPHA weight] [BETA weight] [WINDOW count]>> [YIELD_SCORE_AS name]] [NOSORT] \
             [LOAD <* | nargs <field [AS name] ...>> | APPLY expression [AS name] | FILTER expression \
             | GROUPBY nargs [property ...] [REDUCE reducer nargs [arg ...] [AS name] ...] \
             | SORTBY nargs <property [ASC | DESC] ...> [MAX count] | LIMIT offset count ...] \
             [PARAMS nargs name value [name value ...]] [TIMEOUT milliseconds]",
        ),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Ranks documents by a query and by a vector together.",
        since: "8.4.0",
        ..QUERY
    },
    &Spec {
        name: "ft.tagvals",
        arity: 3,
        syntax: Syntax("index:string field"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Returns the distinct values of a tag field.",
        ..QUERY
    },
    &Spec {
        name: "ft.cursor",
        arity: -4,
        syntax: Syntax("<READ index:string cursor [COUNT count] | DEL index:string cursor>"),
        keys: Keys::NONE,
        tips: Tips::None,
        properties: &[Property::NotRepeatable],
        summary: "Reads or deletes a cursor of FT.AGGREGATE.",
        ..READ
    },
    &Spec {
        name: "ft.info",
        arity: 2,
        syntax: Syntax("index:string"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Returns the definition and the state of an index.",
        ..READ
    },
    &Spec {
        name: "ft._list",
        arity: 1,
        syntax: Syntax::NONE,
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Returns the names of all indexes.",
        ..READ
    },
    &Spec {
        name: "ft.create",
        arity: -2,
        syntax: Syntax(
            "index:string [ON <HASH | JSON>] [PREFIX nargs prefix [prefix ...]] [FILTER expression] \
             [LANGUAGE language] [SCORE score] [STOPWORDS nargs [word ...]] [MAXTEXTFIELDS] [NOHL] \
             [SKIPINITIALSCAN] SCHEMA <identifier [AS name] \
             <TEXT [WEIGHT weight] [NOSTEM] [WITHSUFFIXTRIE] [INDEXEMPTY] | TAG [SEPARATOR separator] \
             [CASESENSITIVE] [WITHSUFFIXTRIE] [INDEXEMPTY] | NUMERIC | GEO | GEOSHAPE [FLAT | SPHERICAL] \
             | VECTOR <FLAT | HNSW> nargs <TYPE <FLOAT32 | FLOAT64 | FLOAT16 \
             | BFLOAT16> DIM count DISTANCE_METRIC <COSINE | L2 | IP> [attribute value ...]>> \
             [INDEXMISSING] [SORTABLE [UNF]] [NOINDEX] ...>",
        ),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Creates an index over hashes or JSON documents.",
        ..WRITE
    },
    &Spec {
        name: "ft.alter",
        arity: -2,
        syntax: Syntax(
            "index:string SCHEMA ADD <identifier [AS name] \
             <TEXT [WEIGHT weight] [NOSTEM] [WITHSUFFIXTRIE] [INDEXEMPTY] | TAG [SEPARATOR separator] \
             [CASESENSITIVE] [WITHSUFFIXTRIE] [INDEXEMPTY] | NUMERIC | GEO | GEOSHAPE [FLAT | SPHERICAL] \
             | VECTOR <FLAT | HNSW> nargs <TYPE <FLOAT32 | FLOAT64 | FLOAT16 \
             | BFLOAT16> DIM count DISTANCE_METRIC <COSINE | L2 | IP> [attribute value ...]>> \
             [INDEXMISSING] [SORTABLE [UNF]] [NOINDEX] ...>",
        ),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Adds fields to an index.",
        notes: "Builds the whole index again.",
        ..WRITE
    },
    &Spec {
        name: "ft.dropindex",
        arity: -2,
        syntax: Syntax("index:string [DD]"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Drops an index, and with DD its documents.",
        notes: "With DD it is atomic only between MULTI and EXEC.",
        ..WRITE
    },
    &Spec {
        name: "ft.aliasadd",
        arity: 3,
        syntax: Syntax("alias index:string"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Gives an index a further name.",
        ..WRITE
    },
    &Spec {
        name: "ft.aliasupdate",
        arity: 3,
        syntax: Syntax("alias index:string"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Adds an alias, or moves it to another index.",
        ..WRITE
    },
    &Spec {
        name: "ft.aliasdel",
        arity: 2,
        syntax: Syntax("alias"),
        keys: Keys::NONE,
        tips: Tips::None,
        summary: "Deletes an alias.",
        ..WRITE
    },
];

/// Returns whether a command is a search query, the only kind of `FT.*` command that a script
/// can call.
pub(crate) fn is_query(entry: &Entry) -> bool {
    entry.spec.group == GROUP && !entry.has(Flag::NoScript)
}

/// Returns whether a command creates, alters or drops an index or an alias.
pub(crate) fn changes_index(entry: &Entry) -> bool {
    entry.spec.group == GROUP && entry.has(Flag::Write)
}

/// Returns whether these words of a command drop an index together with its documents.
pub(crate) fn deletes_documents(entry: &Entry, words: &[Bytes]) -> bool {
    changes_index(entry)
        && matches!(
            Request::parse(entry.name, &words[1..]),
            Ok(Request::Drop { deletes_documents: true, .. })
        )
}

fn run(context: &mut SessionContext<'_>, args: Args) -> Result<Pending, CommandError> {
    let entry = context.gateway.table.find(args.name().as_bytes()).expect("it was found by this name");
    let reply = parse(context.gateway, context.session, entry, args, log::Context::TopLevel, None)?.run();
    Ok(if entry.has(Flag::Write) {
        atomic::start(reply)
    } else {
        until_leaving(context.gateway.clone(), reply)
    })
}

/// Waits for the reply of a search, but gives up [`LEAVING_GRACE`] after the gateway has begun to leave, so
/// that the next active frontend runs the search instead.
fn until_leaving(gateway: Arc<Gateway>, reply: BoxFuture<'static, Result<Reply, Failure>>) -> Pending {
    // A gateway that begins to leave wakes its clients.
    let leaving =
        poll_fn(move |_| if gateway.failover.is_leaving() { Poll::Ready(()) } else { Poll::Pending });
    Pending::later(async move {
        tokio::select! {
            biased;
            reply = reply => reply,
            () = leaving.then(|()| sleep(LEAVING_GRACE)) => Err(OpError::MOVING.into()),
        }
    })
}

/// Turns a search command between MULTI and EXEC into a step of the transaction. There must be a `plan` if the
/// transaction changes indexes.
pub(crate) fn step(
    context: &SessionContext<'_>,
    entry: &'static Entry,
    args: Args,
    plan: Option<Arc<Plan>>,
) -> QueuedCommand {
    let command = parse(context.gateway, context.session, entry, args, log::Context::Multi, None);
    let deadline = Instant::now() + context.gateway.config.slow_timeout;
    QueuedCommand::Program(Box::pin(async move {
        let command = command?;
        command.prepare(plan.as_deref(), deadline).await;
        Ok(Program { keys: atomic::Keys::default(), run: Box::new(move |scope| command.run_in(scope)) })
    }))
}

/// Parses a search command, and binds it to the session's user, whose permissions are checked when it runs.
/// Denials go to `own_log` if there is one, and otherwise to the ACL log.
pub(crate) fn parse(
    gateway: &Arc<Gateway>,
    session: &Session,
    entry: &'static Entry,
    mut args: Args,
    context: log::Context,
    own_log: Option<Arc<log::Log>>,
) -> Result<Command, CommandError> {
    let words = args.rest();
    let request = Request::parse(entry.name, &words)?;
    let rights = match request {
        Request::Create(_) if gateway.is_cache(args.database()) => {
            let text =
                format!("ERR database {} is a cache, which cannot have search indexes", args.database());
            return Err(CommandError::text(text));
        }
        Request::Create(_) if args.database() != Database::ZERO => return Err(errors::NOT_DATABASE_0),
        _ if entry.has(Flag::Write) => Rights::BOTH,
        _ => Rights::READ,
    };
    let caller = Caller {
        gateway: gateway.clone(),
        account: session.account.clone(),
        client: session.client.clone(),
        is_resp3: args.is_resp3(),
        entry,
        words,
        rights,
        context,
        own_log,
    };
    Ok(Command { indexes: gateway.indexes.clone(), client: Box::new(caller), request })
}

struct Caller {
    gateway: Arc<Gateway>,
    account: Arc<Account>,
    client: Arc<crate::clients::Client>,
    is_resp3: bool,
    entry: &'static Entry,
    /// The command's arguments, without its name.
    words: Vec<Bytes>,
    rights: Rights,
    context: log::Context,
    own_log: Option<Arc<log::Log>>,
}

impl Client for Caller {
    fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    fn permit(&self, prefixes: &[Bytes]) -> Result<(), CommandError> {
        let Self { gateway, account, client, .. } = self;
        let request = tercet_users::Request::of_prefixes(self.entry, &self.words, prefixes, self.rights);
        let checked = account.user().check(&request);
        checked.map_err(|denial| {
            let log = self.own_log.as_deref().unwrap_or(gateway.users.log());
            log.denied(&denial, self.context, &account.name, client_info(gateway, client));
            denial.error(&account.name)
        })
    }

    fn redirect(&self, slot: u16, to: &Neighbour) -> CommandError {
        routing::redirect(slot, to)
    }
}
