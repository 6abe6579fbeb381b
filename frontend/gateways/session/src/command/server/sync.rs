//! REPLCONF, PSYNC for followers, and SYNC for `redis-cli --rdb` and `--functions-rdb`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use tercet_commands::rdb::Trailers;
use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips, parse_i64, quoted};
use tercet_followers::{FollowerFeatures, MarkedFile, Peer, Position, Request, SiteRequest, SnapshotEncoder};
use tercet_runner::{Failure, Pending};
use tokio::sync::mpsc;

use super::ROW;
use super::snapshot::failure;
use crate::command::{Handler, SessionContext, Spec};
use crate::encode;
use crate::gateway::Gateway;
use crate::saving::SaveError;

/// The version in the header of the RDB file for a replica, which is that of Redis 7.0. The header goes out
/// before it is known whether any hash field expires.
const RDB_VERSION: u16 = 10;
const HOST_BYTES_MAX: usize = 255;
const NO_REPLICAS: &str = "ERR Tercet cannot feed a replica this way; it needs PSYNC without a filter";

pub(super) static REPLCONF: Spec = Spec {
    name: "replconf",
    arity: -1,
    syntax: Syntax(
        "[LISTENING-PORT port | IP-ADDRESS address | CAPA capability | VERSION version | RDB-ONLY bit \
         | RDB-FILTER-ONLY FUNCTIONS | RDB-NO-COMPRESS bit | RDB-NO-CHECKSUM bit \
         | TERCET-SITE greeting ...]",
    ),
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale, Flag::AllowBusy],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Says what the next SYNC or PSYNC is to send.",
    since: "3.0.0",
    notes: "Only the options that `redis-cli`, replicas and `tercet import` send.",
    run: Some(Handler::Session(configure)),
    ..ROW
};

pub(super) static SYNC: Spec = Spec {
    name: "sync",
    syntax: Syntax::NONE,
    flags: &[Flag::Admin, Flag::NoScript, Flag::NoAsyncLoading, Flag::NoMulti],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::ReadsAllKeys, Property::NeedsConnection],
    summary: "Sends all keys and functions as an RDB file.",
    since: "1.0.0",
    complexity: "O(N) for N keys",
    notes: "Only for `redis-cli --rdb` and `--functions-rdb`. Followers use PSYNC.",
    run: Some(Handler::Session(sync)),
    ..ROW
};

pub(super) static PSYNC: Spec = Spec {
    name: "psync",
    arity: -3,
    syntax: Syntax("replication-id offset"),
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Sends a snapshot if one is needed, and then every write.",
    since: "2.8.0",
    notes: "For [followers](followers.md). Refused with several shards.",
    run: Some(Handler::Session(psync)),
    ..SYNC
};

fn psync(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (history, next) = (String::from_utf8_lossy(&args.next_bytes()?).into_owned(), args.next_i64()?);
    args.finish()?;
    let (options, Gateway { config, replication, .. }) = (context.session.sync.clone(), &**context.gateway);
    let (source, site) = (&replication.source, &replication.site);
    if options.functions_only {
        return Err(CommandError::text(NO_REPLICAS));
    }
    // This frontend's snapshot would replace the follower's data by none.
    if site.status().is_some_and(|source| source.lag_ms.is_none()) {
        return Err(CommandError::text("LOADING this cluster has yet to load a snapshot of its own source"));
    }
    let field_expiry = options.is_redis_8 || config.follower_field_expiry;
    let trailers = match (options.is_valkey_9_1, options.is_redis_8) {
        (Some(true), _) => Some(Trailers::Short),
        (None, false) => Some(Trailers::Long),
        // Redis 8 names no version, and a patch release of an older Valkey may have taken the change over.
        (Some(false), _) | (None, true) => None,
    };
    let features = FollowerFeatures {
        field_expiry: field_expiry || config.follower_member_expiry,
        member_expiry: config.follower_member_expiry,
        json: config.follower_json,
        trailers,
    };
    let client = &context.session.client;
    let host = options
        .announced_host
        .map(String::from)
        .or(client.peer.ip().map(|ip| ip.to_string()))
        .unwrap_or_default();
    let (follower, download): (Arc<dyn Peer>, _) = if let Some(hello) = &options.site {
        let request = SiteRequest::new(hello, host, config.copy_page_keys_max).ok_or(CommandError::SYNTAX)?;
        let (link, download) = source.attach_site(site, request)?;
        (link, download)
    } else {
        let (follower, download) = source.attach(Request {
            features,
            from: next.saturating_sub(1).try_into().ok().map(|offset| Position { history, offset }),
            host,
            port: options.listening_port,
            temporary_dir: (!options.accepts_mark)
                .then(|| config.snapshot_dir.clone().unwrap_or_else(std::env::temp_dir)),
        })?;
        (follower, download)
    };
    client.is_follower.store(true, Ordering::Relaxed);
    (context.session.follower, context.session.download) = (Some(follower), Some(download));
    context.session.has_pushed_reply = true;
    Ok(Pending::Ready(Reply::OK))
}

fn configure(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let options = &mut context.session.sync;
    while !args.is_empty() {
        let (name, value) = (args.next_bytes()?, args.next_bytes()?);
        match (&name.to_ascii_lowercase()[..], &value.to_ascii_lowercase()[..]) {
            (b"capa", b"eof") => options.accepts_mark = true,
            // Such an importer expects another stream than that of Redis.
            (b"capa", b"tercet") => {
                return Err(CommandError::text(
                    "ERR the importer or its second site is too old: upgrade both to 0.8.0 or later",
                ));
            }
            (b"capa", b"rdb-channel-repl") => options.is_redis_8 = true,
            (b"listening-port", port) => {
                options.listening_port =
                    String::from_utf8_lossy(port).parse().map_err(|_| CommandError::NOT_AN_INTEGER)?
            }
            (b"ip-address", host) => {
                // It is shown in the fields of INFO.
                let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b".:-_%".contains(byte);
                let is_valid = (1..=HOST_BYTES_MAX).contains(&host.len()) && host.iter().all(is_plain);
                options.announced_host = is_valid.then(|| String::from_utf8_lossy(host).into());
            }
            (b"tercet-site", _) => {
                context.gateway.replication.source.check_unsharded()?;
                options.site = Some(value[..].into());
            }
            (b"version", version) => {
                let numbers = version.split(|byte| *byte == b'.').map_while(parse_i64);
                options.is_valkey_9_1 = Some(numbers.ge([9, 1]));
            }
            (b"capa" | b"rdb-no-compress" | b"rdb-no-checksum", _) => {}
            (b"rdb-only", b"0" | b"1") => options.file_only = value == "1",
            (b"rdb-filter-only", b"functions") => options.functions_only = true,
            (b"rdb-filter-only", b"") => return Err(CommandError::text(NO_REPLICAS)),
            _ => {
                return Err(CommandError::text(format!(
                    "ERR Unrecognized REPLCONF option: {}",
                    quoted(&name)
                )));
            }
        }
    }
    Ok(Pending::Ready(Reply::OK))
}

fn sync(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let (options, gateway) = (context.session.sync.clone(), context.gateway.clone());
    if !options.file_only || !options.accepts_mark {
        return Err(CommandError::text(NO_REPLICAS));
    }
    let (chunks, download) = mpsc::channel(1);
    context.session.download = Some(download);
    context.session.has_pushed_reply = true;
    context.session.close = true;
    tokio::spawn(async move {
        let mut transfer = Transfer { gateway, chunks, has_begun: false };
        match transfer.run(options.functions_only).await {
            Ok(()) => {}
            // The client can tell, because the connection ends without the mark.
            Err(error) if transfer.has_begun => tracing::warn!(%error, "an RDB download was cut short"),
            Err(error) => {
                let mut line = BytesMut::new();
                encode::error(&error.line(), &mut line);
                drop(transfer.send(line.into()).await);
            }
        }
    });
    Ok(Pending::Ready(Reply::OK))
}

struct Transfer {
    gateway: Arc<Gateway>,
    chunks: mpsc::Sender<Vec<u8>>,
    has_begun: bool,
}

impl Transfer {
    async fn run(&mut self, functions_only: bool) -> Result<(), Failure> {
        let mut keys = match functions_only {
            true => None,
            false => {
                Some(SnapshotEncoder::for_file(&self.gateway.coordinator, false).await.map_err(failure)?)
            }
        };
        let catalog = self.gateway.scripting.functions().catalog().await?;
        let (mut file, head) =
            MarkedFile::begin(RDB_VERSION, catalog.libraries.iter().map(|library| &library.text));
        self.has_begun = true;
        self.send(head).await?;
        while let Some(keys) = &mut keys
            && let Some(chunk) = keys.next_chunk().await.map_err(failure)?
        {
            if chunk.lacks_a_key {
                return Err(CommandError::text(format!("ERR {}", SaveError::Damaged)).into());
            }
            self.send(file.add(chunk.bytes)).await?;
        }
        self.send(file.end()).await
    }

    async fn send(&self, chunk: Vec<u8>) -> Result<(), Failure> {
        self.chunks.send(chunk).await.map_err(|_| CommandError::text("ERR the client has gone").into())
    }
}
