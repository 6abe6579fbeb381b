//! What a client's commands have shown of its library.

/// Observations of a client's behaviour, from which the frontend guesses whether it is a Redis
/// Cluster client. They are part of a saved session.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ClientHints {
    /// A bitmap of the hash slots, modulo 64, for which the client has come to the right one of several frontends
    /// since its last MOVED.
    #[prost(uint64, tag = "1")]
    pub(crate) hits: u64,
    /// Whether the client has sent READONLY, and so expects replicas to serve its reads.
    #[prost(bool, tag = "2")]
    pub(crate) reads_replicas: bool,
    #[prost(bool, tag = "3")]
    pub(crate) knows_of_merge: bool,
    /// Whether the client has listed or counted the keys of some shards, which is of no use without
    /// those of the others.
    #[prost(bool, tag = "4")]
    pub(crate) has_listed: bool,
    /// Whether the client has sent CONFIG GET without the permission. No sentinel has that command, so the client
    /// takes this port for a data server.
    #[prost(bool, tag = "5")]
    pub(crate) was_denied_config: bool,
}
