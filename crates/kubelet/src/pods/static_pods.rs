//! Reads static pod manifests and maintains their mirror pods.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/static-pod/>.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use api::kinds::pod::POD;
use api::meta;
use api_client::Api;
use api_common::ApiError;
use api_json::{Value, json};
use api_views::Pod;
use kubelet_core::node::{StaticPodError, is_mirror, is_mirror_of, mirror, static_pod};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::pods::pod_manager::{PodManager, StaticPods, key_of};
use crate::volumes::dirs::if_exists;
use crate::volumes::mounts::blocking;

/// The interval at which the manifest directory is scanned.
const PERIOD: Duration = Duration::from_secs(5);

/// The resync interval of mirror pods.
const RESYNC: Duration = Duration::from_secs(60);

/// The delay before a deleted mirror pod is recreated. `kubectl delete` lists and then watches, so it would miss a
/// shorter gap and wait for the new pod to be deleted.
const RECREATE_DELAY: Duration = Duration::from_secs(1);

/// Maximum manifest size in bytes, the same as the API's limit.
const BYTES_MAX: u64 = 3 << 20;

/// Why a manifest is reported as invalid.
#[derive(Debug, thiserror::Error)]
enum ManifestError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the manifest is larger than {BYTES_MAX} bytes")]
    TooLarge,
    #[error(transparent)]
    Invalid(#[from] StaticPodError),
    #[error("another manifest defines a pod with this name")]
    Duplicate,
}

#[derive(Debug, thiserror::Error)]
enum MirrorError {
    #[error(transparent)]
    Delete(ApiError),
    #[error("{pod}: {cause}")]
    Create { pod: String, cause: ApiError },
}

/// The contents of the manifest directory.
#[derive(Debug, Default, PartialEq)]
struct Manifests {
    pods: StaticPods,
    /// The error message for each invalid file.
    errors: BTreeMap<PathBuf, String>,
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) api: Api,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) node: watch::Receiver<Option<Arc<Value>>>,
    /// The manifest directory.
    pub(crate) dir: PathBuf,
}

/// Runs the static pods and maintains their mirror pods, until dropped.
pub(crate) async fn run(handles: Handles) {
    tokio::join!(follow_manifests(&handles), maintain_mirrors(&handles));
}

/// Rereads the manifest directory periodically, until dropped. Logs a file's error only when it changes.
async fn follow_manifests(handles: &Handles) {
    let mut reported = BTreeMap::new();
    loop {
        let dir = handles.dir.clone();
        let node = handles.name.clone();

        match blocking(move || read_manifests(&dir, &node)).await {
            Ok(Manifests { pods, errors }) => {
                for (path, why) in &errors {
                    if reported.get(path) != Some(why) {
                        warn!(path = %path.display(), why, "invalid static pod manifest");
                    }
                }
                reported = errors;
                handles.pods.set_static_pods(pods);
            }
            // The current static pods keep running.
            Err(error) => warn!(dir = %handles.dir.display(), %error, "cannot read the static pod directory"),
        }

        tokio::time::sleep(PERIOD).await;
    }
}

/// Reads a directory of manifests. A missing directory has none.
fn read_manifests(dir: &Path, node: &str) -> io::Result<Manifests> {
    let mut manifests = Manifests::default();
    let Some(entries) = if_exists(fs::read_dir(dir))? else { return Ok(manifests) };

    // Skip hidden files, such as an editor's temporary files.
    let visible = entries.flatten().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<PathBuf> = visible.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    paths.sort();

    for path in paths {
        if let Err(error) = add_manifest(&mut manifests.pods, &path, node) {
            manifests.errors.insert(path, error.to_string());
        }
    }
    Ok(manifests)
}

/// Adds a file's pod. A duplicate is an error, but still replaces the earlier pod.
fn add_manifest(pods: &mut StaticPods, path: &Path, node: &str) -> Result<(), ManifestError> {
    if fs::metadata(path)?.len() > BYTES_MAX {
        return Err(ManifestError::TooLarge);
    }

    let pod = static_pod(&fs::read_to_string(path)?, node)?;
    match pods.insert(key_of(&pod), Arc::new(pod.into())) {
        Some(_) => Err(ManifestError::Duplicate),
        None => Ok(()),
    }
}

async fn maintain_mirrors(handles: &Handles) {
    let mut changes = handles.pods.changes();
    handles.pods.wait_synced().await;

    loop {
        if let Err(error) = sync_mirrors(handles).await {
            warn!(%error, "cannot sync mirror pods");
        }

        // Sync after a change or after the timeout.
        let _ = timeout(RESYNC, changes.next()).await;
    }
}

/// Creates missing mirror pods and deletes stale ones. A deleted mirror pod is recreated, because only removing the
/// manifest removes a static pod.
async fn sync_mirrors(handles: &Handles) -> Result<(), MirrorError> {
    let static_pods = handles.pods.static_pods();
    let Some(node) = handles.node.borrow().clone() else { return Ok(()) };

    let mut stale = handles.pods.bound().list();
    stale.retain(|pod| is_stale_mirror(Pod::of(pod), &static_pods));
    for pod in &stale {
        delete_mirror(&handles.api, Pod::of(pod)).await?;
    }
    if !stale.is_empty() {
        tokio::time::sleep(RECREATE_DELAY).await;
    }

    for ((namespace, name), pod) in static_pods.iter() {
        if handles.pods.bound().get(namespace, name).is_some() {
            continue;
        }

        let mirror = mirror(Pod::of(pod), meta::uid(&node));
        match handles.api.create(&POD, namespace, mirror.as_value()).await {
            Ok(_) => info!(namespace, name, "created a mirror pod"),
            // The old mirror pod is still being deleted, or the informer has not seen this one yet.
            Err(error) if error.code() == 409 => {}
            Err(cause) => return Err(MirrorError::Create { pod: format!("{namespace}/{name}"), cause }),
        }
    }

    Ok(())
}

fn is_stale_mirror(pod: &Pod, static_pods: &StaticPods) -> bool {
    if !is_mirror(pod) {
        return false;
    }

    let is_current = static_pods.get(&key_of(pod)).is_some_and(|static_pod| is_mirror_of(pod, Pod::of(static_pod)));
    !is_current || pod.metadata().deletion_timestamp_opt().is_some()
}

async fn delete_mirror(api: &Api, mirror: &Pod) -> Result<(), MirrorError> {
    let metadata = mirror.metadata();
    let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": metadata.uid() } });

    match api.delete(&POD, metadata.namespace(), metadata.name(), &options).await {
        Ok(_) => Ok(()),
        // The pod is already gone, or was replaced by another with the same name.
        Err(error) if [404, 409].contains(&error.code()) => Ok(()),
        Err(error) => Err(MirrorError::Delete(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_typical_manifest_files() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let pod = "apiVersion: v1\r\nkind: Pod\r\nmetadata:\r\n  name: web\r\nspec:\r\n  containers: [{name: c, image: i}]\r\n";
        write("a.yaml", &format!("\u{feff}{pod}"));
        write("again.yaml", pod);
        write(
            "b.json",
            r#"{"kind":"Pod","metadata":{"name":"b","namespace":"kube-system"},"spec":{"containers":[{"name":"c","image":"i"}]}}"#,
        );
        write(".a.yaml.swp", "\0");
        write("job.yaml", "kind: Job\nmetadata: {name: j}\n");
        write("cut.yaml", "kind: {");
        let Manifests { pods: static_pods, errors } = read_manifests(dir.path(), "n1").unwrap();
        let keys: Vec<_> = static_pods.keys().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        assert_eq!(keys, ["default/web-n1", "kube-system/b-n1"]);
        assert_eq!(static_pods.values().next().unwrap()["spec"]["restartPolicy"], "Always");
        let names: Vec<_> = errors.keys().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(names, ["again.yaml", "cut.yaml", "job.yaml"]);
        assert_eq!(read_manifests(&dir.path().join("none"), "n1").unwrap(), Manifests::default());
    }
}
