//! Sends audit events to the webhook in batches.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use tokio::time::sleep;
use tracing::warn;

use crate::egress::webhook;
use crate::state::ServerState;

/// How long events collect before they are sent.
const SEND_DELAY: Duration = Duration::from_secs(1);

/// Maximum events per webhook call, as upstream.
const BATCH_EVENTS: usize = 400;

/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The reason why a batch is not retried.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("the webhook was removed")]
    Removed,
    #[error("the webhook responded with {0}")]
    Rejected(StatusCode),
}

/// Sends events until the future is dropped.
pub(super) async fn run(shared: &ServerState) {
    loop {
        shared.audit.for_webhook.filled().await;
        sleep(SEND_DELAY).await;
        send(shared).await;
    }
}

/// Sends the queued events.
pub(super) async fn send(shared: &ServerState) {
    let queued = shared.audit.for_webhook.take();
    let dropped = queued.overflowed + queued.rate_limited;
    if dropped > 0 {
        shared.audit.count_lost("webhook", dropped);
        warn!(events = dropped, "dropped audit events because the webhook's queue was full");
    }

    // The batches are separate, because an anonymous client's text could make the webhook reject one.
    for (events, body) in batches(&queued.authenticated).into_iter().chain(batches(&queued.anonymous)) {
        if let Err(error) = deliver(shared, body).await {
            shared.audit.count_lost("webhook", events as u64);
            warn!(%error, events, "dropped audit events");
        }
    }
}

/// Groups events into `EventList` bodies, each with its number of events.
fn batches(lines: &[u8]) -> Vec<(usize, Bytes)> {
    let mut events = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).peekable();
    let mut batches = Vec::new();
    while events.peek().is_some() {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(event) = events.next_if(|_| batch.len() < BATCH_EVENTS && bytes < BATCH_BYTES) {
            bytes += event.len();
            batch.push(event);
        }

        let start = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;
        batches.push((batch.len(), [&start[..], &batch.join(&b","[..]), b"]}"].concat().into()));
    }
    batches
}

/// Retries until the webhook accepts or rejects the batch, or is removed from the settings.
async fn deliver(shared: &ServerState, batch: Bytes) -> Result<(), DeliveryError> {
    let mut backoff = SEND_DELAY;
    loop {
        let settings = shared.access.audit.get(shared).await;
        let connection = settings.as_ref().and_then(|audit| audit.webhook.as_ref()).ok_or(DeliveryError::Removed)?;
        let error = match webhook::post(shared, connection, batch.clone(), WEBHOOK_TIMEOUT).await {
            Ok((status, _)) if status.is_success() => return Ok(()),
            // The same batch would fail again.
            Ok((status, _)) if [400, 413, 422].contains(&status.as_u16()) => {
                return Err(DeliveryError::Rejected(status));
            }
            Ok((status, _)) => format!("it responded with {status}"),
            Err(error) => error,
        };

        if backoff == SEND_DELAY {
            warn!(error, "failed to call the audit webhook; retrying");
        }
        sleep(backoff).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}
