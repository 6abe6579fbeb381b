//! Tells cluster clients which masters to send a command to, and how to combine their replies.

/// Returns a command's tips, such as its request and response policies in a cluster, as COMMAND
/// INFO of Redis has them.
pub(super) fn of(command: &str) -> Vec<String> {
    let (request, response) = match command {
        "mget" => ("multi_shard", None),
        "mset" => ("multi_shard", Some("all_succeeded")),
        "del" | "exists" | "touch" | "unlink" => ("multi_shard", Some("agg_sum")),
        "keys" => ("all_shards", None),
        "dbsize" => ("all_shards", Some("agg_sum")),
        "wait" | "waitaof" => ("all_shards", Some("agg_min")),
        "script|exists" => ("all_shards", Some("agg_logical_and")),
        "function|kill" | "script|kill" => ("all_shards", Some("one_succeeded")),
        "flushall" | "flushdb" | "function|delete" | "function|flush" | "function|load"
        | "function|restore" | "memory|purge" | "ping" => ("all_shards", Some("all_succeeded")),
        "function|stats"
        | "info"
        | "memory|doctor"
        | "memory|malloc-stats"
        | "memory|stats"
        | "randomkey" => ("all_shards", Some("special")),
        "slowlog|get" => ("all_nodes", None),
        "latency|reset" | "slowlog|len" => ("all_nodes", Some("agg_sum")),
        "acl|deluser" | "acl|save" | "acl|setuser" | "client|setinfo" | "client|setname"
        | "config|resetstat" | "config|rewrite" | "config|set" | "script|flush" | "script|load"
        | "slowlog|reset" => ("all_nodes", Some("all_succeeded")),
        "latency|doctor" | "latency|graph" | "latency|histogram" | "latency|history" | "latency|latest" => {
            ("all_nodes", Some("special"))
        }
        "scan" => ("special", Some("special")),
        _ => return Vec::new(),
    };
    let response = response.map(|policy| format!("response_policy:{policy}"));
    [format!("request_policy:{request}")].into_iter().chain(response).collect()
}
