//! Errors as RFC 9457 problem documents: one table of kinds, one mapping from the coordinator's
//! errors.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, Uri, header};
use problem_details::ProblemDetails;
use serde::Serialize;
use tercet_commands::CommandError;
use tercet_coordinator::receipts::{KEY_REUSED, NOT_KEPT};
use tercet_coordinator::{DrainError, OpError, WorkerReadError};
use tercet_runner::Failure;
use utoipa::ToSchema;

use super::observe::RequestOutcome;

/// How long a client should wait after a refusal for load.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// The kind of an HTTP error. It determines the problem's `type`, and the other facts that all problems of
/// that type share. It is displayed as the last segment of the `type`, which `GET /problems/{name}` explains, so
/// renaming a variant changes the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Kind {
    BadRequest,
    Unauthorized,
    ProtectedMode,
    CrossSite,
    KeyNotFound,
    WorkerNotFound,
    UnknownPath,
    MethodNotAllowed,
    BodyTimeout,
    PreconditionFailed,
    IdempotencyKeyReused,
    AnswerNotKept,
    ValueTooLarge,
    ContentEncoding,
    KeyTooLong,
    TooManyListings,
    Forbidden,
    ElementNotFound,
    WrongType,
    TooManyFeeds,
    NoStandby,
    ReshardingRefused,
    NoQuorum,
    ReadUnavailable,
    Loading,
    Busy,
    WorkerFailed,
    Uncertain,
    Full,
    Damaged,
    ReadOnly,
}

/// The fixed properties of a kind of problem.
pub(super) struct Facts {
    pub(super) status: StatusCode,
    pub(super) title: &'static str,
    /// An explanation for people of what this kind of problem means, and what to do about it.
    pub(super) meaning: &'static str,
    pub(super) outcome: RequestOutcome,
}

impl Kind {
    pub(super) fn facts(self) -> Facts {
        use StatusCode as S;
        let (status, title, outcome, meaning) = match self {
            Self::BadRequest => (
                S::BAD_REQUEST,
                "The request is malformed",
                RequestOutcome::Refused,
                "The detail names what could not be understood. Nothing was done.",
            ),
            Self::Unauthorized => (
                S::UNAUTHORIZED,
                "A password is needed",
                RequestOutcome::Unauthorized,
                "Send `Authorization: Bearer <password>` with the cluster's password.",
            ),
            Self::ProtectedMode => (
                S::FORBIDDEN,
                "Protected mode refuses clients",
                RequestOutcome::Unauthorized,
                "This server has no password, and either listens on an address that is not loopback, or the client is \
                 a Unix user other than the server's and root. Set `password` (or TERCET_PASSWORD). If the network \
                 and the machine are private beyond doubt, you can turn `protected-mode` off instead.",
            ),
            Self::CrossSite => (
                S::FORBIDDEN,
                "A browser sent this on behalf of another site",
                RequestOutcome::Unauthorized,
                "Without a password, writes that a web page of another site makes a browser send are refused, \
                 and so is every request for a foreign host name (DNS rebinding). Set a \
                 password to serve browsers, name the server by its address, or add its name to `allowed-hosts`.",
            ),
            Self::KeyNotFound => (
                S::NOT_FOUND,
                "There is no such key",
                RequestOutcome::NotFound,
                "A quorum of the key's replicas agrees that it has no value. Never sent for a failed read.",
            ),
            Self::WorkerNotFound => (
                S::NOT_FOUND,
                "There is no such worker, or it is offline",
                RequestOutcome::NotFound,
                "`GET /api/kv/workers` lists the active workers.",
            ),
            Self::UnknownPath => (
                S::NOT_FOUND,
                "There is nothing at this path",
                RequestOutcome::Refused,
                "`GET /` lists what there is.",
            ),
            Self::MethodNotAllowed => (
                S::METHOD_NOT_ALLOWED,
                "This resource does not know the method",
                RequestOutcome::Refused,
                "The `Allow` header lists the methods that it knows.",
            ),
            Self::BodyTimeout => (
                S::REQUEST_TIMEOUT,
                "The body arrived too slowly",
                RequestOutcome::Refused,
                "The value was not received in time. Nothing was stored.",
            ),
            Self::IdempotencyKeyReused => (
                S::UNPROCESSABLE_ENTITY,
                "The key belongs to another request",
                RequestOutcome::Refused,
                "This `Idempotency-Key` came with a different request in the last 24 hours. Nothing was \
                 done. Use a new key for each new request.",
            ),
            Self::AnswerNotKept => (
                S::GONE,
                "The request was applied earlier",
                RequestOutcome::Refused,
                "The first request with this `Idempotency-Key` was applied. Its answer was larger than \
                 1 MiB, and was not kept. Do not send it again.",
            ),
            Self::PreconditionFailed => (
                S::PRECONDITION_FAILED,
                "The key's version is not the one named",
                RequestOutcome::Refused,
                "`If-Match` or `If-None-Match` did not hold when the change was to be applied. Nothing was \
                 done. Read the key again, and decide anew.",
            ),
            Self::ValueTooLarge => (
                S::PAYLOAD_TOO_LARGE,
                "The value is too large",
                RequestOutcome::Refused,
                "The value is larger than the setting `value_bytes_max`. Nothing was stored.",
            ),
            Self::ContentEncoding => (
                S::UNSUPPORTED_MEDIA_TYPE,
                "The body is compressed",
                RequestOutcome::Refused,
                "Send the value as it is, without `Content-Encoding`. Nothing was stored.",
            ),
            Self::KeyTooLong => (
                S::URI_TOO_LONG,
                "The key is too long",
                RequestOutcome::Refused,
                "Keys are at most 64 KiB long.",
            ),
            Self::TooManyListings => (
                S::TOO_MANY_REQUESTS,
                "Too many listings run at once",
                RequestOutcome::Busy,
                "Listing a worker is heavy, so only a few run at once. Try again when one has ended.",
            ),
            Self::Forbidden => (
                S::FORBIDDEN,
                "The user may not do this",
                RequestOutcome::Unauthorized,
                "The user has no right to this command or key. Nothing was done.",
            ),
            Self::ElementNotFound => (
                S::NOT_FOUND,
                "There is no such element",
                RequestOutcome::NotFound,
                "The collection does not exist, or has no such field, item, member or entry.",
            ),
            Self::WrongType => (
                S::CONFLICT,
                "The key holds another type",
                RequestOutcome::Refused,
                "The route is for another type of value than the key holds. Nothing was done.",
            ),
            Self::TooManyFeeds => (
                S::TOO_MANY_REQUESTS,
                "Too many change feeds are open",
                RequestOutcome::Busy,
                "Try again when one has ended, or share one feed with a shorter prefix.",
            ),
            Self::NoStandby => (
                S::CONFLICT,
                "No standby can take over",
                RequestOutcome::Refused,
                "A hand-over needs a second frontend that is in touch with the workers. Nothing was done.",
            ),
            Self::ReshardingRefused => (
                S::CONFLICT,
                "The number of shards cannot be changed",
                RequestOutcome::Refused,
                "The detail says what stands in the way. Nothing was done.",
            ),
            Self::NoQuorum => (
                S::SERVICE_UNAVAILABLE,
                "Too few replicas took the write",
                RequestOutcome::NoQuorum,
                "The write was not applied and never will be. Safe to try again.",
            ),
            Self::ReadUnavailable => (
                S::SERVICE_UNAVAILABLE,
                "Too few replicas answered the read",
                RequestOutcome::Unavailable,
                "Whether the key has a value is unknown. Safe to try again.",
            ),
            Self::Loading => (
                S::SERVICE_UNAVAILABLE,
                "The cluster is starting",
                RequestOutcome::Loading,
                "Not enough workers have registered yet. Nothing was done. Safe to try again.",
            ),
            Self::Busy => (
                S::SERVICE_UNAVAILABLE,
                "Too much is in flight",
                RequestOutcome::Busy,
                "The request was shed before any effect. Safe to try again after a moment.",
            ),
            Self::WorkerFailed => (
                S::SERVICE_UNAVAILABLE,
                "The worker did not answer",
                RequestOutcome::Unavailable,
                "The worker is known, and did not send its keys. Safe to try again.",
            ),
            Self::Uncertain => (
                S::GATEWAY_TIMEOUT,
                "The outcome is unknown",
                RequestOutcome::Uncertain,
                "The write may have been applied, or may be applied later. Read the key, or repeat the write \
                 if repeating does no harm.",
            ),
            Self::Full => (
                S::INSUFFICIENT_STORAGE,
                "The data has reached its limit",
                RequestOutcome::Refused,
                "The data is larger than `maxmemory` and the policy allows no further eviction, or the workers' \
                 disks are nearly full. Nothing was done. Delete keys, or make room.",
            ),
            Self::ReadOnly => (
                S::CONFLICT,
                "The cluster takes no writes",
                RequestOutcome::Refused,
                "It follows another cluster, or was demoted. Nothing was done. Write to the other site.",
            ),
            Self::Damaged => (
                S::INTERNAL_SERVER_ERROR,
                "The stored value is damaged",
                RequestOutcome::Unavailable,
                "The key's value cannot be decoded. Nothing was done, and trying again does not help. Delete \
                 the key, or store a new value.",
            ),
        };
        Facts { status, title, meaning, outcome }
    }

    /// Gives a response the status and the headers of this kind.
    pub(super) fn mark(self, mut response: Response) -> Response {
        let Facts { status, outcome, .. } = self.facts();
        *response.status_mut() = status;
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer realm=\"tercet\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response.extensions_mut().insert(outcome);
        response
    }
}

/// An error that a request is answered with: its kind, and the details of this case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) kind: Kind,
    /// An explanation for people of what went wrong with this particular request.
    pub(super) detail: String,
}

impl Problem {
    pub(super) fn new(kind: Kind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }

    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(Kind::BadRequest, detail)
    }

    pub(super) fn key_not_found() -> Self {
        Self::new(Kind::KeyNotFound, "no value is stored under this key")
    }

    pub(super) fn precondition_failed() -> Self {
        Self::new(
            Kind::PreconditionFailed,
            "the key's version is not the one that the request wants; nothing was done",
        )
    }

    /// Parses a [`ProblemDocument`] that another frontend has answered with. Returns `None` if the JSON is
    /// not one, or its `type` is unknown.
    pub(super) fn of_document(json: &[u8]) -> Option<Self> {
        let document: serde_json::Value = serde_json::from_slice(json).ok()?;
        let name = document["type"].as_str()?.strip_prefix("/problems/")?;
        Some(Self::new(name.parse::<Kind>().ok()?, document["detail"].as_str()?))
    }

    /// Converts the error reply of a Redis command to an HTTP problem, whose kind follows from the reply's
    /// error code.
    pub(super) fn of_error_line(line: &str) -> Self {
        let kind = match line.split_once(' ').unwrap_or_default() {
            ("WRONGTYPE", _) | ("Existing", "key has wrong Redis type") => Kind::WrongType,
            ("NOAUTH" | "WRONGPASS", _) => Kind::Unauthorized,
            ("NOPERM", _) => Kind::Forbidden,
            ("READONLY", _) => Kind::ReadOnly,
            ("NOREPLICAS", _) => Kind::NoQuorum,
            ("CLUSTERDOWN", _) => Kind::ReadUnavailable,
            ("LOADING", _) => Kind::Loading,
            ("BUSY", _) => Kind::Busy,
            ("UNCERTAIN", _) => Kind::Uncertain,
            ("OOM" | "EXECABORT", reason)
                if [
                    "'maxmemory'",
                    "'cache-maxmemory'",
                    "'search-memory-bytes'",
                    "'disk-reserve-bytes'",
                    "'database-bytes-max'",
                ]
                .iter()
                .any(|it| reason.contains(it)) =>
            {
                Kind::Full
            }
            (
                "ERR",
                "no such key"
                | "index out of range"
                | "Path does not exist"
                | "array index out of range"
                | "new objects must be created at the root",
            ) => Kind::ElementNotFound,
            ("ERR", reason) if reason == OpError::Damaged.to_string() => Kind::Damaged,
            _ if line == NOT_KEPT => Kind::AnswerNotKept,
            _ if line == KEY_REUSED => Kind::IdempotencyKeyReused,
            _ => Kind::BadRequest,
        };
        Self::new(kind, line)
    }
}

impl From<CommandError> for Problem {
    fn from(error: CommandError) -> Self {
        Self::of_error_line(&error.line())
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Command(error) => error.into(),
            Failure::Op(error) => error.into(),
        }
    }
}

impl From<OpError> for Problem {
    fn from(error: OpError) -> Self {
        let kind = match error {
            OpError::NoQuorum { .. } | OpError::NotTaken | OpError::Unsettled => Kind::NoQuorum,
            OpError::Uncertain => Kind::Uncertain,
            OpError::Busy(_) | OpError::OtherShard => Kind::Busy,
            OpError::ReadUnavailable | OpError::Abstained => Kind::ReadUnavailable,
            OpError::ReadOnly => Kind::ReadOnly,
            OpError::MixesCache(_) => Kind::BadRequest,
            OpError::CacheFull => Kind::Full,
            OpError::Damaged => Kind::Damaged,
            OpError::Loading(_) => Kind::Loading,
            OpError::ValueTooLarge { .. } | OpError::TooManyElements { .. } => Kind::ValueTooLarge,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<WorkerReadError> for Problem {
    fn from(error: WorkerReadError) -> Self {
        match &error {
            // This is the exact wording of the API that this one replaces.
            WorkerReadError::Unknown(id) => {
                Self::new(Kind::WorkerNotFound, format!("Worker not found or offline: {id}"))
            }
            WorkerReadError::Failed(..) => Self::new(Kind::WorkerFailed, error.to_string()),
        }
    }
}

impl From<DrainError> for Problem {
    fn from(error: DrainError) -> Self {
        let kind = match &error {
            DrainError::Unknown(_) | DrainError::Unvetted(_) => Kind::WorkerNotFound,
            DrainError::NoRoom(_) => Kind::Full,
            DrainError::Undecided(_) => Kind::Uncertain,
        };
        Self::new(kind, error.to_string())
    }
}

/// A problem as it is sent. Its schema is in [`super::openapi`].
#[derive(Serialize, ToSchema)]
#[schema(as = Problem, value_type = Object)]
pub(super) struct ProblemDocument(ProblemDetails);

impl From<Problem> for ProblemDocument {
    fn from(Problem { kind, detail }: Problem) -> Self {
        let Facts { status, title, .. } = kind.facts();
        let page = Uri::try_from(format!("/problems/{kind}")).unwrap_or_default();
        Self(ProblemDetails::new().with_type(page).with_status(status).with_title(title).with_detail(detail))
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.kind.mark(ProblemDocument::from(self).0.into_response())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn every_kind_has_a_type_of_its_own_and_is_an_error() {
        for kind in <Kind as strum::IntoEnumIterator>::iter() {
            let facts = kind.facts();
            assert!(facts.status.is_client_error() || facts.status.is_server_error(), "{kind:?}");
            assert_ne!(facts.outcome, RequestOutcome::Ok, "{kind:?}");
            assert!(Uri::try_from(format!("/problems/{kind}")).is_ok(), "{kind:?}");
        }
    }

    #[test]
    fn a_failed_read_is_never_not_found() {
        for error in [
            OpError::ReadUnavailable,
            OpError::STARTING,
            OpError::Busy(tercet_coordinator::Busy::Operations),
            OpError::Uncertain,
        ] {
            assert!(Problem::from(error).kind.facts().status.is_server_error());
        }
    }
}
