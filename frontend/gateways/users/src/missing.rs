//! The commands and categories of Redis, Valkey and KeyDB that Tercet lacks.
//!
//! A rule may name them, so that users from such a setup are accepted as they are. The rule is kept and listed, and
//! takes effect if a later release adds the command. Any other unknown name is refused, since it may be a misspelt
//! restriction.

#[rustfmt::skip]
const COMMANDS: &[&str] = &[
    // Redis 7.2
    "cluster|addslots", "cluster|addslotsrange", "cluster|bumpepoch", "cluster|count-failure-reports",
    "cluster|delslots", "cluster|delslotsrange", "cluster|failover", "cluster|flushslots", "cluster|forget",
    "cluster|links", "cluster|meet", "cluster|replicate", "cluster|reset", "cluster|saveconfig",
    "cluster|set-config-epoch", "cluster|setslot", "failover", "migrate", "module|load", "module|loadex",
    "module|unload",
    // Redis 6
    "host:", "post", "stralgo",
    // Redis 8.8
    "arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems", "arlen",
    "armget", "armset", "arnext", "arop", "arring", "arscan", "arseek", "arset",
    "cluster|migration", "cluster|slot-stats", "cluster|syncslots", "hotkeys", "trimslots",
    "vadd", "vcard", "vdim", "vemb", "vgetattr", "vinfo", "vismember", "vlinks", "vrandmember", "vrange", "vrem",
    "vsetattr", "vsim",
    // The modules of which Tercet has the other commands
    "bf.debug", "ft.add", "ft.config", "ft.del", "ft.dictadd", "ft.dictdel", "ft.dictdump", "ft.drop", "ft.explain",
    "ft.explaincli", "ft.get", "ft.mget", "ft.profile", "ft.spellcheck", "ft.sugadd", "ft.sugdel", "ft.sugget",
    "ft.suglen", "ft.synadd", "ft.syndump", "ft.synupdate",
    // Valkey 9.1
    "client|capa", "client|import-source", "cluster|cancelslotmigrations", "cluster|flushslot",
    "cluster|getslotmigrations", "cluster|migrateslots", "clusterscan", "commandlog", "script|show",
    // KeyDB 6.3
    "expdel", "expiremember", "expirememberat", "lfence", "pexpirememberat", "replping", "rreplay",
];

/// The prefixes of families of which Tercet has no command at all.
const FAMILIES: &[&str] = &[
    "_ft.",
    "cf.",
    "cms.",
    "commandlog|",
    "ft.config|",
    "graph.",
    "hotkeys|",
    "keydb.",
    "search.",
    "tdigest.",
    "timeseries.",
    "topk.",
    "ts.",
];

/// The categories in which Redis has only commands that Tercet lacks.
const CATEGORIES: &[&str] = &["@array", "@cms", "@cuckoo", "@tdigest", "@timeseries", "@topk"];

/// Whether `name` is one of these commands or, with its `@`, categories. It must be in lower case.
pub fn is_missing(name: &[u8]) -> bool {
    let is_in_family = |prefix: &&str| {
        name.strip_prefix(prefix.as_bytes()).is_some_and(|rest| !rest.is_empty() && super::is_word(rest))
    };
    COMMANDS.iter().chain(CATEGORIES).any(|known| known.as_bytes() == name)
        || FAMILIES.iter().any(is_in_family)
}
