//! Plain HTTP to the parts of a cluster.

/// Returns the builder of an HTTP client for parts on this machine, which bypasses proxies.
pub fn builder() -> reqwest::ClientBuilder {
    // When built together with crates that use TLS, even a plain HTTP client needs a TLS provider.
    // An error means that one is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder().no_proxy()
}
