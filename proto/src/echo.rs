//! Tests a new connection by echoing a message that needs full-size packets. A network that drops those still carries
//! handshakes, heartbeats and pings, so the connection would look healthy until each real message hangs it.

use std::time::Duration;

use tonic::{Response, Status};

use crate::v1::Padding;

/// The payload of an echo request. It is larger than a jumbo frame, and smaller than what TCP sends before its first
/// acknowledgement.
static PADDING: [u8; 10_000] = [0; _];
const TIMEOUT: Duration = Duration::from_secs(2);

pub fn padding() -> Padding {
    Padding { data: PADDING[..].into() }
}

/// Waits for `call`, an echo request with [`padding`], and fails if that fails or takes longer than 2 s.
pub async fn returns(call: impl Future<Output = Result<Response<Padding>, Status>>) -> Result<(), Status> {
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(answer) => answer.map(drop),
        Err(_) => Err(Status::deadline_exceeded("small messages arrive, but large ones do not")),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_echo_fails_and_an_answered_one_passes() {
        assert_eq!(returns(std::future::pending()).await.unwrap_err().code(), Code::DeadlineExceeded);
        returns(async { Ok(Response::new(padding())) }).await.unwrap();
    }
}
