//! Delivers audit events to this node's files and to the webhook. The two have separate queues, so an unreachable webhook
//! does not delay the files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use monitoring_logs::audit::{AuditFiles, Rotation};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::egress::webhook;
use crate::request::audit_trail::count_lines;
use crate::state::ServerState;

/// How long events collect before they are written. A crash loses at most this much.
const WRITE_DELAY: Duration = Duration::from_millis(100);

/// How long events collect before they are sent.
const SEND_DELAY: Duration = Duration::from_secs(1);

/// Maximum events per webhook call, as upstream.
const BATCH_EVENTS: usize = 400;

/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Delivers events until the future is dropped.
pub(crate) async fn run(shared: Arc<ServerState>) {
    let files = async {
        let mut was_failing = false;
        loop {
            shared.audit.events.filled().await;
            sleep(WRITE_DELAY).await;
            match (write(&shared).await, was_failing) {
                (Err(error), false) => warn!(error, "audit events are being lost"),
                (Ok(()), true) => info!("audit events are being written again"),
                _ => continue,
            }
            was_failing = !was_failing;
        }
    };
    let webhook = async {
        loop {
            shared.audit.for_webhook.filled().await;
            sleep(SEND_DELAY).await;
            send(&shared).await;
        }
    };
    tokio::join!(files, webhook);
}

/// Makes one last attempt to deliver the queued events.
pub(crate) async fn flush(shared: &Arc<ServerState>) {
    const LIMIT: Duration = Duration::from_secs(2);
    let flushing = async {
        let written = write(shared).await;
        send(shared).await;
        written
    };
    if let Err(error) = tokio::time::timeout(LIMIT, flushing).await.unwrap_or_else(|_| Err("timed out".to_owned())) {
        warn!(error, "failed to deliver the last audit events");
    }
}

/// Writes the queued events, and passes them on to the webhook's queue.
async fn write(shared: &Arc<ServerState>) -> Result<(), String> {
    let has_webhook = shared.access.audit.get(shared).await.is_some_and(|audit| audit.webhook.is_some());
    let shared = shared.clone();
    let writing = tokio::task::spawn_blocking(move || {
        let (state, config) = (&shared.audit, &shared.config.audit_log);
        // Locked first, so that concurrent calls keep the order.
        let mut files = state.files.lock();
        let (lines, dropped) = state.events.take();
        let count = count_lines(&lines);
        state.recorded.inc_by(count + dropped);
        if has_webhook && count > 0 {
            state.for_webhook.push(&lines);
            state.count_lost("webhook", dropped);
        }
        let Some(directory) = config.directory.as_ref().filter(|_| count > 0) else { return Ok(()) };
        let rotation = Rotation {
            file_bytes: config.max_size_megabytes << 20,
            files: config.max_backups,
            age: Duration::from_secs(config.max_age_seconds),
        };
        let written = files.get_or_insert_with(|| AuditFiles::new(directory, rotation)).append(&lines, clock::now());
        state.count_lost("log", dropped + if written.is_err() { count } else { 0 });
        written.map_err(|error| format!("{}: {error}", directory.display()))?;
        if dropped > 0 { Err("the disk cannot keep up".to_owned()) } else { Ok(()) }
    });
    writing.await.map_err(|error| error.to_string())?
}

async fn send(shared: &ServerState) {
    let (lines, dropped) = shared.audit.for_webhook.take();
    if dropped > 0 {
        shared.audit.count_lost("webhook", dropped);
        warn!(events = dropped, "dropped audit events because the webhook's queue was full");
    }
    for (events, body) in batches(&lines) {
        if let Err(error) = deliver(shared, body).await {
            shared.audit.count_lost("webhook", events as u64);
            warn!(error, events, "dropped audit events");
        }
    }
}

/// Groups events into `EventList` bodies, each with its number of events.
fn batches(lines: &[u8]) -> Vec<(usize, Bytes)> {
    let mut events = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).peekable();
    let mut batches = Vec::new();
    while events.peek().is_some() {
        let (mut batch, mut bytes) = (Vec::new(), 0);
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
async fn deliver(shared: &ServerState, batch: Bytes) -> Result<(), String> {
    let mut backoff = SEND_DELAY;
    loop {
        let settings = shared.access.audit.get(shared).await;
        let connection = settings.as_ref().and_then(|audit| audit.webhook.as_ref()).ok_or("the webhook was removed")?;
        let error = match webhook::post(shared, connection, batch.clone(), WEBHOOK_TIMEOUT).await {
            Ok((status, _)) if status.is_success() => return Ok(()),
            // The same batch would fail again.
            Ok((status, _)) if [400, 413, 422].contains(&status.as_u16()) => {
                return Err(format!("the webhook responded with {status}"));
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
