//! A ping over the control endpoint that measures a member's round-trip time and clock offset. Raft
//! and failure detection use their own messages.

use std::time::{Duration, Instant};

use membership_core::NodeId;
use net_cluster::rpc::{Handlers, Json, Nothing};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::Store;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;

/// Maximum response size, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 10;

declare_calls! {
    /// Requests the callee's current time. It responds immediately.
    ECHO = Rpc 0x02c for Members: Nothing => Json<Echo, MAX_RESPONSE_BYTES>;
}

#[derive(Debug, thiserror::Error)]
#[error("no response within {0:?}")]
struct PingTimeout(Duration);

/// The response. Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Echo {
    /// The responder's clock, in Unix milliseconds.
    unix_millis: i64,
    /// The responder's last applied log index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    applied: Option<u64>,
    /// Whether the responder reports a problem with its own clock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    doubts_clock: bool,
    /// The responder's release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    release: Option<String>,
}

/// The result of a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PingResult {
    /// The round-trip time.
    pub round_trip: Duration,
    /// How far the peer's clock is ahead of ours, in milliseconds. The error is at most half the round-trip time.
    pub ahead_millis: i64,
    /// The peer's last applied log index, if it reports one.
    pub applied: Option<u64>,
    /// Whether the peer reports a problem with its own clock.
    pub doubts_clock: bool,
}

/// Serves `ECHO`.
pub fn register(store: Store, handlers: &Handlers) {
    handlers.unary(ECHO, store, |store, _, ()| async move { Ok(local_echo(&store)) });
}

fn local_echo(store: &Store) -> Echo {
    let applied = Some(store.raft.status().last_applied);
    let doubts_clock = clock::timeline().is_in_doubt();
    let release = Some(env!("CARGO_PKG_VERSION").to_owned());
    Echo { unix_millis: clock::unix_millis(), applied, doubts_clock, release }
}

/// Pings a member.
///
/// # Errors
/// Fails if there is no response within `limit`.
pub async fn ping(endpoint: &Endpoint, to: NodeId, limit: Duration) -> Result<PingResult, Error> {
    let started = Instant::now();
    let started_unix_millis = clock::unix_millis();

    let echo = request_echo(endpoint, to, limit).await?;

    // Assume that the peer read its clock halfway through the round trip.
    let round_trip = started.elapsed();
    let half = i64::try_from(round_trip.as_millis() / 2).unwrap_or(i64::MAX);
    let ahead_millis = echo.unix_millis.saturating_sub(started_unix_millis.saturating_add(half));
    Ok(PingResult { round_trip, ahead_millis, applied: echo.applied, doubts_clock: echo.doubts_clock })
}

/// Returns the release of a member's running process, or `None` if it does not report one within `limit`.
pub(crate) async fn release(endpoint: &Endpoint, of: NodeId, limit: Duration) -> Option<String> {
    if of == endpoint.id() {
        return Some(env!("CARGO_PKG_VERSION").to_owned());
    }

    request_echo(endpoint, of, limit).await.ok()?.release
}

async fn request_echo(endpoint: &Endpoint, to: NodeId, limit: Duration) -> Result<Echo, Error> {
    Ok(timeout(limit, ECHO.call(endpoint, to, &())).await.map_err(|_| PingTimeout(limit))??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_responses_and_ignores_new_fields() {
        let mut echo = Echo { unix_millis: 1_790_000_000_000, applied: Some(7), doubts_clock: false, release: None };
        assert_eq!(serde_json::to_string(&echo).unwrap(), r#"{"unixMillis":1790000000000,"applied":7}"#);
        echo.applied = None;
        assert_eq!(serde_json::from_str::<Echo>(r#"{"unixMillis":1790000000000}"#).unwrap(), echo);
        assert_eq!(serde_json::from_str::<Echo>(r#"{"unixMillis":1790000000000,"more":1}"#).unwrap(), echo);
    }
}
