//! Archives the logs of removed containers, and records pod labels so that the logs can be queried by them.
//! `monitoring-logs` defines the storage format. The kubelet configuration sets the retention.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::meta;
use api_json::Value;
use kubelet_core::config::Retention;
use monitoring_logs::retention::{self, Limits};
use tracing::{debug, info};

use crate::context::KubeletContext;
use crate::logs::log_links;
use crate::volumes::mounts::blocking;

/// Records the labels of this node's pods whenever they change.
pub async fn follow_labels(kubelet: &Arc<KubeletContext>) {
    let mut changes = kubelet.pods.changes();
    loop {
        let changed = changes.next().await;
        let pods = changed.into_iter().filter_map(|(namespace, name)| kubelet.pods.get(&namespace, &name));
        let noted: Vec<_> = pods.map(|pod| (meta::uid(&pod).to_owned(), labels(&pod))).collect();
        let root = root(kubelet);
        let written = blocking(move || {
            noted.iter().try_for_each(|(uid, labels)| monitoring_logs::labels::save(&root, uid, labels))
        });
        if let Err(error) = written.await {
            debug!(error, "cannot record pod labels; archived logs may not match label queries");
        }
    }
}

fn labels(pod: &Value) -> BTreeMap<String, String> {
    let labels = pod.pointer("/metadata/labels").and_then(Value::as_object).into_iter().flatten();
    labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Returns the root directory of all logs.
fn root(kubelet: &KubeletContext) -> PathBuf {
    kubelet.paths.logs.parent().unwrap_or(&kubelet.paths.logs).to_owned()
}

/// Archives the logs of deleted pods, given by directory name, and trims the archive.
pub async fn archive_pods(kubelet: &KubeletContext, gone: BTreeSet<String>) {
    let (root, own, limits) = (root(kubelet), kubelet.paths.logs.clone(), limits(kubelet.node_info().config.logs));
    let collected = kubelet.paths.collected.clone();
    let done = blocking(move || {
        for dir in gone {
            // If archiving fails, for example on a full disk, remove the logs anyway.
            if let Err(error) = retention::archive_pod(&root, &dir) {
                info!(dir, %error, "cannot archive the logs of a deleted pod");
            }
            match log_links::remove(&own.join(&dir)) {
                Ok(()) => debug!(dir, "removed the log directory of a deleted pod"),
                Err(error) => debug!(dir, %error, "cannot remove the log directory of a deleted pod"),
            }
        }
        log_links::clean(&collected);
        Ok(retention::trim(&root, limits))
    });
    if let Err(error) = done.await {
        debug!(error, "cannot archive pod logs");
    }
}

/// Archives the log of a container attempt before it is removed.
pub async fn archive_attempt(kubelet: &KubeletContext, log: &Path) {
    let (root, log) = (root(kubelet), log.to_owned());
    if let Err(error) = blocking(move || retention::archive_attempt(&root, &log)).await {
        info!(error, "cannot archive the log of a removed container");
    }
}

/// Deletes the whole archive to relieve disk pressure. Returns the bytes freed.
pub async fn remove_all(kubelet: &KubeletContext) -> u64 {
    let root = root(kubelet);
    blocking(move || Ok(retention::trim(&root, Limits { since: i64::MIN, bytes: 0 }))).await.unwrap_or_default()
}

fn limits(retention: Retention) -> Limits {
    let now = clock::now().as_nanosecond();
    let since = now - i128::try_from(clock::safe_age(retention.age).as_nanos()).unwrap_or(now);
    Limits { since: i64::try_from(since).unwrap_or_default(), bytes: retention.bytes }
}
