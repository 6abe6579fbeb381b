//! Access control: protected mode, logins, and protection against forged browser requests.
//!
//! A store on `127.0.0.1` without a password is still within reach of every web page that its user
//! opens. Three things keep pages out: there are no CORS headers, so a page cannot read answers of
//! another origin; writes that a browser sends for another site are refused (Fetch Metadata, or
//! else `Origin`); and `Host` must be an address, a local name or one of `allowed-hosts`, so that a
//! hostile name that resolves to this server gains nothing (DNS rebinding). A Bearer token
//! needs none of that, because no browser adds it by itself. Browsers do repeat Basic credentials
//! and client certificates, so only our own pages may write with them.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};
use tercet_config::Config;
use tercet_coordinator::{Loading, OpError};
use tercet_users::{Account, DEFAULT_USER, Users};

use super::api::{Certified, Forwarded, OtherUser};
use super::caller::{CLIENT_INFO, Identity};
use super::observe::Endpoint;
use super::path;
use super::problem::{Kind, Problem};

/// The query parameter in which Upstash's protocol also accepts the password.
pub(super) const TOKEN_PARAMETER: &str = "_token";

/// The access rules of one HTTP listener: its users, its protected mode and the hosts that it answers for.
pub(super) struct Access {
    users: Arc<Users>,
    protected_mode: bool,
    allowed_hosts: Vec<String>,
    /// Whether the listener is bound to a loopback address.
    loopback: bool,
}

impl Access {
    pub(super) fn new(config: &Config, users: Arc<Users>) -> Self {
        Self {
            users,
            protected_mode: config.protected_mode,
            allowed_hosts: config.allowed_hosts.clone(),
            loopback: config.rest_listen.ip().to_canonical().is_loopback(),
        }
    }

    /// Loads the stored users if they are not loaded yet, unless the endpoint needs no password. A failure is
    /// ignored here, because [`Self::admit`] checks whether they are loaded.
    pub(super) async fn prepare(&self, endpoint: Endpoint) {
        if !self.users.is_loaded() && !endpoint.is_open() {
            let _ = Box::pin(self.users.load_for(is_diagnostic(endpoint))).await;
        }
    }

    /// Authenticates a request, and applies protected mode and the rules against forged browser requests.
    /// Returns the identity under which the request runs, or the problem with which it is refused.
    pub(super) fn admit<B>(&self, endpoint: Endpoint, request: &Request<B>) -> Result<Identity, Problem> {
        let (method, headers) = (request.method(), request.headers());
        if endpoint.is_open() {
            return Ok(Identity { account: self.users.default_account().clone(), is_provisional: true });
        }
        let is_provisional = !self.users.is_loaded();
        if is_provisional && !is_diagnostic(endpoint) {
            return Err(OpError::Loading(Loading::Users).into());
        }
        self.check_protected_mode(request)?;
        let token = token(endpoint, request);
        // Credentials count before a certificate, as AUTH does. Wrong ones must not fall back to it.
        let has_credentials = token.is_some() || headers.contains_key(header::AUTHORIZATION);
        let certified = request.extensions().get().filter(|_| !has_credentials);
        let certified =
            certified.and_then(|Certified(names)| self.users.certify(names, || CLIENT_INFO.to_owned()));
        let is_certified = certified.is_some();
        let account = certified.or_else(|| self.log_in(token.clone(), basic(headers))).ok_or_else(|| {
            let detail = "send the header `Authorization: Bearer <password>` with the right password, or a \
                          user's name and password with Basic";
            Problem::new(Kind::Unauthorized, detail)
        })?;
        if !is_certified && account.user().takes_any_password {
            self.admit_browser(endpoint, request)?;
        } else if token.is_none() && may_be_forged(endpoint, method, headers) {
            return Err(Problem::new(
                Kind::CrossSite,
                "a browser has to send a Bearer token for this request",
            ));
        }
        Ok(Identity { account, is_provisional })
    }

    /// Refuses other machines and other users of this one, for as long as the user `default` needs no password.
    fn check_protected_mode<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        let detail = if !self.is_loopback(request) {
            "this server listens on an address that is not loopback and has no password: set a password, \
             listen on 127.0.0.1, or turn protected_mode off with TERCET_PROTECTED_MODE=no"
        } else if request.extensions().get::<OtherUser>().is_some() {
            "this server has no password, so it admits only the Unix user that runs it, and root: set `password`, \
             or turn `protected-mode` off"
        } else {
            return Ok(());
        };
        match self.protected_mode && self.users.authenticate(DEFAULT_USER, None).is_some() {
            true => Err(Problem::new(Kind::ProtectedMode, detail)),
            false => Ok(()),
        }
    }

    /// Authenticates a request by its Bearer token or Basic credentials. A token is `user:password`, or else
    /// the password of `default`.
    fn log_in(&self, token: Option<Bytes>, basic: Option<Bytes>) -> Option<Arc<Account>> {
        let attempt =
            |name: &[u8], password: Option<Bytes>| self.users.authenticate(name, password.as_deref());
        let Some(credentials) = token.clone().or(basic) else { return attempt(DEFAULT_USER, None) };
        let named = memchr::memchr(b':', &credentials).map(|colon| {
            (if colon == 0 { DEFAULT_USER } else { &credentials[..colon] }, credentials.slice(colon + 1..))
        });
        // Until the users are read, any name may be right, and only the cluster's state is shown.
        let named = named.filter(|(name, _)| self.users.is_loaded() || self.users.get(name).is_some());
        let login = match &named {
            // A wrong name or password must not fall back to a `default` user that accepts any password.
            Some((name, password)) => attempt(name, Some(password.clone())).or_else(|| {
                attempt(DEFAULT_USER, token).filter(|default| !default.user().takes_any_password)
            }),
            None => attempt(DEFAULT_USER, token),
        };
        if login.is_none() {
            // An unknown name is not logged, because it may be the start of a mistyped password.
            let name = named.map(|(name, _)| name).filter(|name| self.users.get(name).is_some());
            let name = name.unwrap_or(DEFAULT_USER);
            self.users.log().login_failed(name, CLIENT_INFO.to_owned());
        }
        login
    }

    /// Returns whether the listener that received the request is bound to a loopback address. For a forwarded
    /// request, that is the listener of the standby that forwarded it.
    fn is_loopback<B>(&self, request: &Request<B>) -> bool {
        request
            .extensions()
            .get::<Forwarded>()
            .map_or(self.loopback, |forwarded| forwarded.is_listener_loopback)
    }

    fn answers_to(&self, host: &str, is_loopback: bool) -> bool {
        let name = host.trim_suffix('.').to_ascii_lowercase();
        let matches =
            |allowed: &str| allowed.strip_prefix('*').map_or(name == allowed, |end| name.ends_with(end));
        // Containers call each other by names without a dot, which nobody can register.
        host.parse::<IpAddr>().is_ok()
            || !is_loopback && !host.contains('.')
            || self.allowed_hosts.iter().map(String::as_str).chain(["localhost", "*.localhost"]).any(matches)
    }

    fn admit_browser<B>(&self, endpoint: Endpoint, request: &Request<B>) -> Result<(), Problem> {
        let (method, headers) = (request.method(), request.headers());
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).map(host_of);
        if host.is_some_and(|host| !self.answers_to(host, self.is_loopback(request))) {
            return Err(Problem::new(
                Kind::CrossSite,
                "without a password, `Host` must be an address, localhost, or in the setting `allowed-hosts`",
            ));
        }
        if endpoint == Endpoint::Upstash && method.is_safe() && may_be_a_link(headers) {
            return Err(Problem::new(
                Kind::CrossSite,
                "without a password, a browser may not run a command by following a link",
            ));
        }
        // A command can do far more than write, so even another port of our host may not send one.
        let is_foreign_command = endpoint == Endpoint::Upstash
            && authorization(headers, b"bearer ").is_none()
            && may_be_forged(endpoint, method, headers);
        if is_foreign_command || !method.is_safe() && is_cross_site(headers, host) {
            return Err(Problem::new(
                Kind::CrossSite,
                "a web page of another site may not write here without a password",
            ));
        }
        Ok(())
    }
}

/// Returns whether the endpoint is served even while the stored users cannot be read.
pub(super) fn is_diagnostic(endpoint: Endpoint) -> bool {
    matches!(
        endpoint,
        Endpoint::Metrics | Endpoint::AdminStatus | Endpoint::Workers | Endpoint::Help | Endpoint::Unknown
    )
}

/// Returns whether a web page of another origin may have made a browser send this request, and the request
/// could change something.
fn may_be_forged(endpoint: Endpoint, method: &Method, headers: &HeaderMap) -> bool {
    match (method.is_safe(), headers.get("sec-fetch-site")) {
        (true, _) => endpoint == Endpoint::Upstash && may_be_a_link(headers),
        (false, Some(site)) => site != "same-origin",
        (false, None) => headers.get(header::ORIGIN).is_some_and(|origin| {
            let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
            authority.zip(headers.get(header::HOST)).is_none_or(|((_, authority), host)| host != authority)
        }),
    }
}

/// Returns the decoded `user:password` of Basic authentication, if the request has it.
fn basic(headers: &HeaderMap) -> Option<Bytes> {
    BASE64_STANDARD.decode(authorization(headers, b"basic ")?).ok().map(Bytes::from)
}

/// Returns the Bearer token of a request.
fn token<B>(endpoint: Endpoint, request: &Request<B>) -> Option<Bytes> {
    match (authorization(request.headers(), b"bearer "), endpoint) {
        (Some(token), _) => Some(Bytes::copy_from_slice(token)),
        (None, Endpoint::Upstash) => path::parameter(request.uri(), TOKEN_PARAMETER).ok()?,
        (None, _) => None,
    }
}

/// Returns the credentials after the scheme, which is compared without case (RFC 9110, 11.1).
fn authorization<'a>(headers: &'a HeaderMap, scheme: &[u8]) -> Option<&'a [u8]> {
    let (sent, token) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(scheme.len())?;
    sent.eq_ignore_ascii_case(scheme).then(|| token.trim_ascii())
}

/// Returns whether a browser may have sent this GET to follow a link or to load an image. Such a request has
/// no `Origin`, and it may come from an HTML page that is stored as a value, which counts as our own site.
fn may_be_a_link(headers: &HeaderMap) -> bool {
    let is_browser =
        headers.get(header::USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"Mozilla/"));
    (is_browser || headers.contains_key("sec-fetch-site")) && authorization(headers, b"bearer ").is_none()
}

/// Returns whether a browser has sent the request from another site. Browsers send `Sec-Fetch-Site` to
/// loopback addresses and `Origin` with every write; other clients send neither.
fn is_cross_site(headers: &HeaderMap, host: Option<&str>) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "cross-site";
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let origin_host = origin.to_str().ok().and_then(|o| o.split_once("://")).map(|(_, rest)| host_of(rest));
    // `Origin: null`, of sandboxed pages and local files, has no host.
    match (origin_host, host) {
        (Some(origin), Some(host)) => !origin.eq_ignore_ascii_case(host),
        _ => true,
    }
}

/// Returns the host of `host[:port]`, without the port and without the brackets of an IPv6 address.
fn host_of(authority: &str) -> &str {
    match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((v6, _)) => v6,
        None => authority.split_once(':').map_or(authority, |(host, _)| host),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use tercet_config::{CertifiedNames, NameField, Secret};
    use tercet_coordinator::Coordinator;
    use tercet_coordinator::memory::MemoryEngine;
    use tercet_session::command::table::TABLE;

    use super::*;

    fn access(password: Option<&str>, ip: &str) -> Access {
        let rest_listen = (ip.parse::<IpAddr>().unwrap(), 0).into();
        let config = Config { password: password.map(Secret::new), rest_listen, ..Config::new(Vec::new()) };
        let users = Users::new(&config, Coordinator::new(MemoryEngine::new()), &TABLE);
        users.assume_none_are_stored();
        Access::new(&config, Arc::new(users))
    }

    fn admit(access: &Access, method: Method, headers: &[(&'static str, &'static str)]) -> Option<Kind> {
        let headers = headers
            .iter()
            .map(|(k, v)| (HeaderName::from_static(k), HeaderValue::from_static(v)))
            .collect::<HeaderMap>();
        let mut request = Request::new(());
        (*request.method_mut(), *request.headers_mut()) = (method, headers);
        access.admit(Endpoint::KvGet, &request).err().map(|problem| problem.kind)
    }

    #[test]
    fn a_password_is_required_of_every_client() {
        for ip in ["127.0.0.1", "0.0.0.0"] {
            let access = access(Some("hunter2"), ip);
            let with = |value| admit(&access, Method::GET, &[("authorization", value)]);
            assert_eq!(with("Bearer hunter2"), None);
            assert_eq!(with("bearer  hunter2"), None);
            for wrong in ["Bearer hunter", "Bearer hunter22", "Bearer ", "Bearer", "Basic hunter2", "hunter2"]
            {
                assert_eq!(with(wrong), Some(Kind::Unauthorized), "{wrong}");
            }
            assert_eq!(admit(&access, Method::GET, &[]), Some(Kind::Unauthorized));
        }
    }

    #[test]
    fn without_a_password_any_token_is_accepted_but_unknown_users_are_not() {
        let (open, locked) = (access(None, "127.0.0.1"), access(Some("app:pw"), "127.0.0.1"));
        let with = |access, value| admit(access, Method::GET, &[("authorization", value)]);
        for right in ["Bearer anything", "Bearer default:x", "Bearer :x", "Basic ZGVmYXVsdDp4"] {
            assert_eq!(with(&open, right), None, "{right}");
        }
        for wrong in ["Bearer app:pw", "Bearer app:", "Basic YXBwOnB3"] {
            assert_eq!(with(&open, wrong), Some(Kind::Unauthorized), "{wrong}");
        }
        assert_eq!(with(&locked, "Bearer app:pw"), None, "a password may have a colon");
    }

    #[tokio::test]
    async fn a_certificate_counts_without_credentials_and_not_for_pages_of_other_origins() {
        let start = |certificate_user, password: Option<&str>| {
            let config =
                Config { certificate_user, password: password.map(Secret::new), ..Config::new(Vec::new()) };
            Access::new(&config, Arc::new(Users::new(&config, Coordinator::new(MemoryEngine::new()), &TABLE)))
        };
        let post = |access: &Access, name: &str, (header, value)| {
            let names =
                CertifiedNames { common_name: Some(name.to_owned()), uris: vec!["default".to_owned()] };
            let request = Request::post("/").header(header, value).extension(Certified(names));
            access.admit(Endpoint::Metrics, &request.body(()).unwrap()).err().map(|problem| problem.kind)
        };
        let plain = ("host", "kv.example");
        let [on, off] = [start(NameField::CommonName, Some("pw")), start(NameField::Off, Some("pw"))];
        assert_eq!(post(&on, "default", plain), Some(Kind::Unauthorized), "the stored user may be disabled");
        let open = start(NameField::CommonName, None);
        for access in [&on, &off, &open] {
            access.users.load().await.unwrap();
        }
        assert_eq!(post(&off, "default", plain), Some(Kind::Unauthorized));
        assert_eq!(post(&on, "nobody", plain), Some(Kind::Unauthorized));
        for access in [&on, &open] {
            assert_eq!(post(access, "default", plain), None);
            assert_eq!(post(access, "default", ("sec-fetch-site", "same-origin")), None);
            assert_eq!(post(access, "default", ("sec-fetch-site", "same-site")), Some(Kind::CrossSite));
            assert_eq!(post(access, "default", ("origin", "https://example.com")), Some(Kind::CrossSite));
        }
        for wrong in ["Bearer wrong", "Basic !", "Digest x"] {
            assert_eq!(post(&on, "default", ("authorization", wrong)), Some(Kind::Unauthorized), "{wrong}");
        }
    }

    #[test]
    fn protected_mode_is_for_binds_that_are_not_loopback() {
        assert_eq!(admit(&access(None, "0.0.0.0"), Method::GET, &[]), Some(Kind::ProtectedMode));
        assert_eq!(admit(&access(None, "192.0.2.1"), Method::GET, &[]), Some(Kind::ProtectedMode));
        assert_eq!(admit(&access(None, "127.0.0.1"), Method::GET, &[]), None);
        assert_eq!(admit(&access(None, "::1"), Method::GET, &[]), None);
        assert_eq!(admit(&access(None, "::ffff:127.0.0.1"), Method::GET, &[]), None);
        let open = Access { protected_mode: false, ..access(None, "0.0.0.0") };
        assert_eq!(admit(&open, Method::GET, &[]), None);
    }

    #[test]
    fn another_unix_user_gets_only_the_health_checks_without_a_password() {
        let admit = |access: &Access, endpoint| {
            let request = Request::get("/").header("authorization", "Bearer x").extension(OtherUser);
            access.admit(endpoint, &request.body(()).unwrap()).err().map(|problem| problem.kind)
        };
        let (open, locked) = (access(None, "127.0.0.1"), access(Some("x"), "127.0.0.1"));
        for endpoint in [Endpoint::KvGet, Endpoint::Upstash, Endpoint::Help, Endpoint::AdminStatus] {
            assert_eq!([&open, &locked].map(|it| admit(it, endpoint)), [Some(Kind::ProtectedMode), None]);
        }
        assert_eq!([Endpoint::Healthz, Endpoint::Readyz].map(|endpoint| admit(&open, endpoint)), [None; 2]);
        assert_eq!(admit(&Access { protected_mode: false, ..open }, Endpoint::KvGet), None);
    }

    #[test]
    fn a_page_of_another_site_cannot_write() {
        let access = access(None, "127.0.0.1");
        let post = |headers: &[_]| admit(&access, Method::POST, headers);
        let host = ("host", "127.0.0.1:8080");
        assert_eq!(post(&[host]), None);
        assert_eq!(post(&[host, ("origin", "http://127.0.0.1:3000")]), None);
        assert_eq!(post(&[host, ("sec-fetch-site", "same-origin")]), None);
        for headers in [
            [host, ("sec-fetch-site", "cross-site")],
            [host, ("origin", "https://example.com")],
            [host, ("origin", "null")],
        ] {
            assert_eq!(post(&headers), Some(Kind::CrossSite), "{headers:?}");
            assert_eq!(admit(&access, Method::GET, &headers), None, "{headers:?}");
        }
    }

    #[test]
    fn an_open_listener_answers_only_to_local_and_allowed_names() {
        let allowed_hosts = vec!["kv.example".to_owned(), "*.svc.example".to_owned()];
        let open = Access { protected_mode: false, allowed_hosts, ..access(None, "0.0.0.0") };
        for host in ["localhost", "192.0.2.1:80", "kv-controller:8080", "KV.example.:80", "a.svc.example"] {
            assert_eq!(admit(&open, Method::GET, &[("host", host)]), None, "{host}");
        }
        for host in ["evil.example", "example.", "xkv.example", "kv.example.evil.example", "xsvc.example"] {
            assert_eq!(admit(&open, Method::GET, &[("host", host)]), Some(Kind::CrossSite), "{host}");
        }
    }

    #[test]
    fn a_foreign_name_at_a_loopback_address_is_refused() {
        let local = access(None, "127.0.0.1");
        for host in ["localhost", "localhost:8080", "db.localhost", "127.0.0.1", "[::1]:8080", "LOCALHOST."] {
            assert_eq!(admit(&local, Method::GET, &[("host", host)]), None, "{host}");
        }
        for host in ["evil.example", "evil.example:8080", "localhost.evil.example"] {
            assert_eq!(admit(&local, Method::GET, &[("host", host)]), Some(Kind::CrossSite), "{host}");
        }
        assert_eq!(
            admit(
                &access(Some("x"), "127.0.0.1"),
                Method::GET,
                &[("host", "kv.example"), ("authorization", "Bearer x")]
            ),
            None
        );
    }
}
