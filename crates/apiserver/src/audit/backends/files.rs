//! Writes audit events to this node's files, and passes them on to the webhook's queue. Each gap in the log is itself
//! recorded as an event.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use auth::User;
use monitoring_logs::audit::{AuditFiles, Rotation};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::audit::action::AuditAction;
use crate::request::audit_trail::{Caller, count_lines};
use crate::state::ServerState;
use crate::state::audit::{AuditState, Loss};

/// How long events collect before they are written. A crash loses at most this much.
const WRITE_DELAY: Duration = Duration::from_millis(100);

/// Minimum time between two reports of lost events.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Writes events until the future is dropped.
pub(super) async fn run(shared: &Arc<ServerState>) {
    let mut was_failing = false;
    loop {
        shared.audit.events.filled().await;
        sleep(WRITE_DELAY).await;

        // Log only the changes between working and failing.
        match (with_writer(shared, write_queued).await, was_failing) {
            (Err(error), false) => {
                warn!(%error, directory = ?shared.config.audit_log.directory, "audit events are being lost");
            }
            (Ok(()), true) => info!("audit events are being written again"),
            _ => continue,
        }
        was_failing = !was_failing;
    }
}

/// Records the numbers of lost events until the future is dropped.
pub(super) async fn run_loss_reports(shared: &Arc<ServerState>) {
    loop {
        shared.audit.has_unreported.notified().await;
        if let Err(error) = with_writer(shared, write_losses).await {
            debug!(%error, "failed to record the number of lost audit events; retrying");
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// Writes everything that is pending.
pub(super) async fn flush(shared: &Arc<ServerState>) -> io::Result<()> {
    with_writer(shared, |writer| write_queued(writer).and(write_losses(writer))).await
}

/// Exclusive access to the files.
struct Writer<'a> {
    state: &'a AuditState,
    /// `None` if the server has no directory for them.
    files: Option<&'a mut AuditFiles>,
    has_webhook: bool,
}

impl Writer<'_> {
    fn append(&mut self, caller: Caller, lines: &[u8]) -> io::Result<()> {
        let Some(files) = self.files.as_mut().filter(|_| !lines.is_empty()) else { return Ok(()) };
        match caller {
            Caller::Authenticated => files.append(lines, clock::now()),
            Caller::Anonymous(_) => files.append_anonymous(lines, clock::now()),
        }
    }

    fn forward(&self, caller: Caller, lines: &[u8]) {
        if self.has_webhook {
            self.state.for_webhook.push(caller, lines);
        }
    }

    /// Counts lost events in the metrics, and schedules a report. The webhook still receives events whose write failed.
    fn count_lost(&self, loss: Loss, events: u64) {
        self.state.count_lost("log", events);
        if self.has_webhook && loss != Loss::WriteFailed {
            self.state.count_lost("webhook", events);
        }
        self.state.report_later(loss, events);
    }
}

/// Runs `write` on a thread that may block.
async fn with_writer(shared: &Arc<ServerState>, write: fn(&mut Writer<'_>) -> io::Result<()>) -> io::Result<()> {
    let has_webhook = shared.access.audit.get(shared).await.is_some_and(|audit| audit.webhook.is_some());
    let shared = shared.clone();

    let writing = tokio::task::spawn_blocking(move || {
        let config = &shared.config.audit_log;
        let rotation = Rotation {
            file_bytes: config.max_size_megabytes << 20,
            files: config.max_backups,
            age: Duration::from_secs(config.max_age_seconds),
        };

        // Locked before the queue is emptied, so that concurrent calls keep the order.
        let mut files = shared.audit.files.lock();
        if files.is_none() {
            *files = config.directory.as_ref().map(|directory| AuditFiles::new(directory, rotation));
        }
        if let Some(files) = files.as_mut() {
            files.set_max_age(clock::safe_age(rotation.age));
        }

        write(&mut Writer { state: &shared.audit, files: files.as_mut(), has_webhook })
    });
    writing.await?
}

/// Writes the queued events to the files and forwards them to the webhook. Fails if the queue overflowed or a write
/// failed.
fn write_queued(writer: &mut Writer<'_>) -> io::Result<()> {
    let batch = writer.state.events.take();
    writer.state.recorded.inc_by(batch.overflowed + batch.rate_limited);
    writer.count_lost(Loss::QueueFull, batch.overflowed);
    writer.count_lost(Loss::RateLimit, batch.rate_limited);

    let mut result = if batch.overflowed > 0 { Err(io::Error::other("the disk cannot keep up")) } else { Ok(()) };
    for (caller, lines) in [(Caller::Authenticated, &batch.authenticated), (Caller::Anonymous(None), &batch.anonymous)]
    {
        let events = count_lines(lines);
        writer.state.recorded.inc_by(events);
        writer.forward(caller, lines);

        if let Err(error) = writer.append(caller, lines) {
            writer.count_lost(Loss::WriteFailed, events);
            result = Err(error);
        }
    }
    result
}

/// Writes one event for each cause of loss, with the number of lost events. A report that fails is tried again later.
fn write_losses(writer: &mut Writer<'_>) -> io::Result<()> {
    let losses = std::mem::take(&mut *writer.state.unreported.lock());

    let mut result = Ok(());
    for (loss, events) in losses {
        let report = AuditAction::new("drop", "auditevents", loss.name()).with("count", events);
        let line = report.by(User::new("system:apiserver", &[])).encode();

        // Otherwise an endless flood would rotate the history away through its reports.
        let caller = if loss == Loss::RateLimit { Caller::Anonymous(None) } else { Caller::Authenticated };

        match writer.append(caller, &line) {
            Ok(()) => writer.forward(caller, &line),
            Err(error) => {
                writer.state.report_later(loss, events);
                result = Err(error);
            }
        }
    }
    result
}
