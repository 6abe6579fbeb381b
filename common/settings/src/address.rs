//! Addresses as people write them: `127.0.0.1:6379`, `localhost:6379`, `:6379`, `6379`,
//! `[::1]:6379`.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};

/// The reason why a text cannot be used as a listen address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenError {
    /// The text is not an address. The field describes the form that was expected.
    #[error("{0}")]
    Malformed(String),
    /// The host name does not resolve. It may still be right, because name servers often answer only some time after a
    /// machine has started.
    #[error("the name {name} does not resolve: {cause}")]
    Unresolved { name: String, cause: String },
}

/// Parses a listen address. No host, or `*`, means every interface, as in other servers. A host
/// name is resolved immediately.
pub fn listen(text: &str) -> Result<SocketAddr, ListenError> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let expected = || {
        ListenError::Malformed(
            "an address such as 127.0.0.1:6379, localhost:6379, :6379 or [::1]:6379".to_owned(),
        )
    };
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) => (host, port(digits)),
        None => ("", port(text)),
    };
    let port = port.ok_or_else(expected)?;
    match host {
        "" | "*" => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        // Always loopback, whatever the resolver says.
        "localhost" => Ok((Ipv4Addr::LOCALHOST, port).into()),
        name if is_name(name) => look_up(name, port),
        _ => Err(expected()),
    }
}

/// Parses a `host:port` to connect to. The name is resolved when connecting. No host means this
/// machine, and so does `[::]`, which tools inherit from a frontend's environment.
pub fn dial(text: &str) -> Result<String, String> {
    let (host, digits) = text.rsplit_once(':').unwrap_or(("", text));
    match port(digits).filter(|port| *port > 0) {
        Some(port) if matches!(host, "" | "[::]") => {
            Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string())
        }
        Some(_) if is_host(host) => Ok(text.to_owned()),
        _ => Err("host:port, such as kv-controller:7379".to_owned()),
    }
}

/// Parses the address that a process advertises to others. A missing host or port is taken from
/// `listen`.
pub fn advertised(text: &str, listen: SocketAddr) -> Result<String, String> {
    let (host, digits) = match text.rsplit_once(':') {
        _ if text.ends_with(']') => (text, None),
        Some((host, digits)) => (host, Some(digits)),
        None if port(text).is_some() => ("", Some(text)),
        None => (text, None),
    };
    let port = match digits {
        Some(digits) => port(digits),
        None => Some(listen.port()),
    };
    match port.filter(|port| *port > 0) {
        Some(port) if host.is_empty() && !listen.ip().is_unspecified() => {
            Ok(SocketAddr::new(listen.ip(), port).to_string())
        }
        Some(port) if is_host(host) => Ok(format!("{host}:{port}")),
        _ => Err("host:port, such as w1.internal:7380".to_owned()),
    }
}

fn port(digits: &str) -> Option<u16> {
    digits.parse().ok().filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Whether the text is a host name or an IP address.
fn is_host(text: &str) -> bool {
    is_name(text) || text.starts_with('[') && text.ends_with(']')
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn look_up(name: &str, port: u16) -> Result<SocketAddr, ListenError> {
    let unresolved = |cause| ListenError::Unresolved { name: name.to_owned(), cause };
    let found = (name, port).to_socket_addrs().map_err(|error| unresolved(error.to_string()))?;
    let found: Vec<SocketAddr> = found.collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| unresolved("it has no address".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_are_parsed_as_in_other_servers() {
        for (text, address) in [
            ("127.0.0.1:6379", "127.0.0.1:6379"),
            ("[::1]:6379", "[::1]:6379"),
            ("localhost:6379", "127.0.0.1:6379"),
            (":6379", "0.0.0.0:6379"),
            ("*:6379", "0.0.0.0:6379"),
            ("6379", "0.0.0.0:6379"),
            ("localhost:0", "127.0.0.1:0"),
        ] {
            assert_eq!(listen(text), Ok(address.parse().unwrap()), "{text}");
        }
        for text in [
            "",
            ":",
            "x",
            "localhost",
            "localhost:",
            "localhost:65536",
            ":+1",
            "::1:1",
            "a b:1",
            "http://a:1",
        ] {
            assert!(listen(text).unwrap_err().to_string().contains("localhost:6379"), "{text}");
        }
    }

    #[test]
    fn a_dial_address_without_a_host_means_loopback() {
        for (text, address) in [
            ("kv-controller:7379", "kv-controller:7379"),
            ("[::1]:7379", "[::1]:7379"),
            (":7379", "127.0.0.1:7379"),
            ("[::]:7379", "127.0.0.1:7379"),
            ("7379", "127.0.0.1:7379"),
        ] {
            assert_eq!(dial(text).as_deref(), Ok(address), "{text}");
        }
        for text in ["", "a", "a:0", ":", "http://a:1", "a b:1", "a/b:1"] {
            assert!(dial(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_advertised_address_is_completed_from_the_listen_address() {
        let told = |text, listen: &str| advertised(text, listen.parse().unwrap()).ok();
        assert_eq!(told("w1:7380", "0.0.0.0:1").as_deref(), Some("w1:7380"));
        assert_eq!(told("w1.internal", "0.0.0.0:7380").as_deref(), Some("w1.internal:7380"));
        assert_eq!(told("[::1]", "[::]:7380").as_deref(), Some("[::1]:7380"));
        for text in [":7000", "7000"] {
            assert_eq!(told(text, "10.0.0.1:7380").as_deref(), Some("10.0.0.1:7000"));
            assert_eq!(told(text, "0.0.0.0:7380"), None, "nobody could dial that");
        }
        assert_eq!(told("w1", "0.0.0.0:0"), None);
        assert_eq!(told("", "0.0.0.0:7380"), None);
    }
}
