//! Archives the logs of removed containers, and records pod labels so that the logs can be queried by them.
//! `monitoring-logs` defines the storage format. The kubelet configuration sets the retention.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_views::Pod;
use kubelet_core::config::Retention;
use monitoring_logs::retention::{self, Limits, Trimmer};
use tracing::{debug, info};

use crate::context::KubeletPaths;
use crate::logs::log_links;
use crate::pods::pod_manager::PodManager;
use crate::volumes::mounts::blocking;

/// The actor that records the labels of this node's pods whenever they change.
#[derive(Clone)]
pub(crate) struct LabelRecorder {
    pub(crate) pods: Arc<PodManager>,
    pub(crate) archive: LogArchive,
}

impl LabelRecorder {
    /// Saves the labels of each changed pod in the log archive, until dropped.
    pub(crate) async fn run(self) {
        let mut changes = self.pods.changes();
        loop {
            let changed = changes.next().await;
            let pods: Vec<_> = changed.iter().filter_map(|(namespace, name)| self.pods.get(namespace, name)).collect();

            let root = self.archive.root.clone();
            let written = blocking(move || {
                for object in &pods {
                    let pod = Pod::of(object);
                    monitoring_logs::labels::save(&root, pod.metadata().uid(), &labels(pod))?;
                }
                Ok(())
            });
            if let Err(error) = written.await {
                debug!(%error, "cannot record pod labels; archived logs may not match label queries");
            }
        }
    }
}

fn labels(pod: &Pod) -> BTreeMap<String, String> {
    let labels = pod.metadata().labels().iter();
    labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// The archive of this node's container logs.
#[derive(Clone)]
pub(crate) struct LogArchive {
    /// The root directory of all logs.
    root: PathBuf,
    /// The logs of the pods that are not archived yet.
    live: PathBuf,
    /// Where log collectors look.
    collected: PathBuf,
}

impl LogArchive {
    pub(crate) fn new(paths: &KubeletPaths) -> Self {
        let root = paths.logs.parent().unwrap_or(&paths.logs).to_owned();
        Self { root, live: paths.logs.clone(), collected: paths.collected.clone() }
    }

    /// Archives the logs of deleted pods, given by directory name, and trims the archive when that is due.
    pub(crate) async fn add_pods(&self, dirs: BTreeSet<String>, retention: Retention, trimmer: &mut Trimmer) {
        let archive = self.clone();
        let limits = limits(retention);

        // After a failure, the default makes the next round measure the archive again.
        let mut moved = std::mem::take(trimmer);
        let archived = blocking(move || {
            for dir in dirs {
                archive.add_pod(&dir);
                moved.on_pod_archived(&archive.root, &dir);
            }
            log_links::clean(&archive.collected);
            moved.trim_if_due(&archive.root, limits, retention.age);
            Ok(moved)
        });

        match archived.await {
            Ok(updated) => *trimmer = updated,
            Err(error) => debug!(%error, "cannot archive pod logs"),
        }
    }

    fn add_pod(&self, dir: &str) {
        // If archiving fails, for example on a full disk, remove the logs anyway.
        if let Err(error) = retention::archive_pod(&self.root, dir) {
            info!(dir, %error, "cannot archive the logs of a deleted pod");
        }

        match log_links::remove(&self.live.join(dir)) {
            Ok(()) => debug!(dir, "removed the log directory of a deleted pod"),
            Err(error) => debug!(dir, %error, "cannot remove the log directory of a deleted pod"),
        }
    }

    /// Archives the log of a container attempt before it is removed.
    pub(crate) async fn add_attempt(&self, log: &Path) {
        let root = self.root.clone();
        let log = log.to_owned();

        if let Err(error) = blocking(move || retention::archive_attempt(&root, &log)).await {
            info!(%error, "cannot archive the log of a removed container");
        }
    }

    /// Deletes the whole archive to relieve disk pressure. Returns the bytes freed.
    pub(crate) async fn clear(&self) -> u64 {
        let root = self.root.clone();
        let keep_nothing = Limits { since: i64::MIN, bytes: 0 };

        blocking(move || Ok(retention::trim(&root, keep_nothing))).await.unwrap_or_default()
    }
}

/// Converts the retention settings to the oldest time, in Unix nanoseconds, and the total size that the archive keeps.
fn limits(retention: Retention) -> Limits {
    let now = clock::now().as_nanosecond();
    let since = now - i128::try_from(clock::safe_age(retention.age).as_nanos()).unwrap_or(now);
    Limits { since: i64::try_from(since).unwrap_or_default(), bytes: retention.bytes }
}
