//! Hands the ingress proxy's access log and metrics to the node's monitoring, through files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use connection_budget::{shed_samples, wait_for_shedding};
use host_fs::atomic;
use ingress::{Observer, Sample};
use kubelet::orphans::INGRESS_LOGS;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// The file in the state directory that holds the current metrics.
const METRICS: &str = "ingress-metrics.json";

/// Minimum time between writes of the log, and of the metrics.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// The size at which the log moves to the archive.
const ROTATE_BYTES: u64 = 10 << 20;

/// Writes the files whenever requests have been served or connections shed, until the future is dropped.
pub async fn run(observer: Arc<Observer>, data_dir: PathBuf, state_dir: PathBuf) {
    // The file is missing on most nodes.
    let _ = fs::remove_file(state_dir.join(METRICS));

    let mut was_failing = false;
    loop {
        tokio::select! {
            () = observer.changed() => {}
            () = wait_for_shedding() => {}
        }

        // For one `METRICS_INTERVAL`, write the log once per `LOG_INTERVAL`. The last write includes the metrics.
        let due = Instant::now() + METRICS_INTERVAL;
        let mut is_due = false;
        while !is_due {
            sleep(LOG_INTERVAL).await;
            is_due = Instant::now() >= due;

            let observer = observer.clone();
            let data_dir = data_dir.clone();
            let state_dir = is_due.then(|| state_dir.clone());
            let written = tokio::task::spawn_blocking(move || write(&observer, &data_dir, state_dir.as_deref())).await;

            let error = written.map_err(io::Error::other).flatten().err();
            if !was_failing && let Some(error) = &error {
                warn!(%error, "failed to write the ingress access log or metrics");
            }
            was_failing = error.is_some();
        }
    }
}

/// Writes the log, and the metrics too if there is a `state_dir`.
fn write(observer: &Observer, data_dir: &Path, state_dir: Option<&Path>) -> io::Result<()> {
    let (lines, dropped) = observer.take_log();

    if let Some(state_dir) = state_dir {
        let path = state_dir.join(METRICS);
        let samples = [observer.samples(), shed_samples()].concat();
        atomic::write_unsynced(&path, &serde_json::to_vec(&samples)?, 0o644)?;
    }

    if !lines.is_empty() {
        append(&data_dir.join("logs"), &lines)?;
    }
    if dropped > 0 {
        return Err(io::Error::other(format!("{dropped} lines were dropped")));
    }
    Ok(())
}

fn append(logs: &Path, lines: &[u8]) -> io::Result<()> {
    let directory = logs.join("pods").join(INGRESS_LOGS).join("proxy");
    let path = directory.join("0.log");
    fs::create_dir_all(&directory)?;

    if fs::metadata(&path).is_ok_and(|file| file.len() >= ROTATE_BYTES) {
        monitoring_logs::retention::archive_attempt(logs, &path)?;
        fs::remove_file(&path)?;
    }

    OpenOptions::new().create(true).append(true).open(&path)?.write_all(lines)
}

/// Returns the metrics that the data plane last wrote.
pub fn read_metrics(state_dir: &Path) -> Vec<Sample> {
    fs::read(state_dir.join(METRICS)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}
