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
use api_json::{Value, json};
use kubelet_core::node::{is_mirror, is_mirror_of, mirror, static_pod};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::context::KubeletContext;
use crate::pods::pod_manager::StaticPods;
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

/// Runs the static pods in `dir` and maintains their mirror pods, until dropped.
pub async fn run(kubelet: Arc<KubeletContext>, dir: PathBuf) {
    tokio::join!(scan(&kubelet, &dir), mirrors(&kubelet));
}

async fn scan(kubelet: &KubeletContext, dir: &Path) {
    let mut reported = BTreeMap::new();
    loop {
        let (read, name) = (dir.to_owned(), kubelet.name.clone());
        match blocking(move || pods(&read, &name)).await {
            Ok((static_pods, errors)) => {
                for (path, why) in errors.iter().filter(|(path, why)| reported.get(*path) != Some(*why)) {
                    warn!(path = %path.display(), why, "invalid static pod manifest");
                }
                reported = errors;
                kubelet.pods.set_static_pods(static_pods);
            }
            // The current static pods keep running.
            Err(error) => warn!(dir = %dir.display(), error, "cannot read the static pod directory"),
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the pods in a directory, and the error for each invalid file. A missing directory has no pods.
fn pods(dir: &Path, node: &str) -> io::Result<(StaticPods, BTreeMap<PathBuf, String>)> {
    let (mut static_pods, mut errors) = (StaticPods::new(), BTreeMap::new());
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((static_pods, errors)),
        entries => entries?,
    };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    // Skip hidden files, such as an editor's temporary files.
    paths.retain(|path| {
        path.is_file() && !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    });
    paths.sort();
    for path in paths {
        match pod(&path, node) {
            Ok(pod) => {
                let key = (meta::namespace(&pod).to_owned(), meta::name(&pod).to_owned());
                if static_pods.insert(key, Arc::new(pod)).is_some() {
                    errors.insert(path, "another manifest defines a pod with this name".to_owned());
                }
            }
            Err(why) => _ = errors.insert(path, why),
        }
    }
    Ok((static_pods, errors))
}

fn pod(path: &Path, node: &str) -> Result<Value, String> {
    if fs::metadata(path).map_err(|error| error.to_string())?.len() > BYTES_MAX {
        return Err(format!("the manifest is larger than {BYTES_MAX} bytes"));
    }
    let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
    static_pod(&text, node).map_err(|error| error.to_string())
}

async fn mirrors(kubelet: &KubeletContext) {
    let mut changes = kubelet.pods.changes();
    kubelet.pods.wait_synced().await;
    loop {
        if let Err(error) = sync_mirrors(kubelet).await {
            warn!(error, "cannot sync mirror pods");
        }
        // Sync after a change or after the timeout.
        let _ = timeout(RESYNC, changes.next()).await;
    }
}

/// Creates missing mirror pods and deletes stale ones. A deleted mirror pod is recreated, because only removing the
/// manifest removes a static pod.
async fn sync_mirrors(kubelet: &KubeletContext) -> Result<(), String> {
    let static_pods = kubelet.pods.static_pods();
    let Some(node) = kubelet.node.borrow().clone() else { return Ok(()) };
    let key = |pod: &Value| (meta::namespace(pod).to_owned(), meta::name(pod).to_owned());
    let mut deleted = false;
    for old in kubelet.pods.bound().list().iter().filter(|pod| is_mirror(pod)) {
        let is_current = static_pods.get(&key(old)).is_some_and(|pod| is_mirror_of(old, pod));
        if !is_current || old["metadata"].get("deletionTimestamp").is_some() {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": meta::uid(old) } });
            let gone = kubelet.api.delete(&POD, meta::namespace(old), meta::name(old), &options).await;
            gone.map(drop)
                .or_else(|error| if [404, 409].contains(&error.code()) { Ok(()) } else { Err(error) })
                .map_err(|error| error.to_string())?;
            deleted = true;
        }
    }
    if deleted {
        tokio::time::sleep(RECREATE_DELAY).await;
    }
    for ((namespace, name), pod) in static_pods.iter() {
        if kubelet.pods.bound().get(namespace, name).is_none() {
            match kubelet.api.create(&POD, namespace, &mirror(pod, meta::uid(&node))).await {
                Ok(_) => info!(namespace, name, "created a mirror pod"),
                // The old mirror pod is still being deleted, or the informer has not seen this one yet.
                Err(error) if error.code() == 409 => {}
                Err(error) => return Err(format!("{namespace}/{name}: {error}")),
            }
        }
    }
    Ok(())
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
        let (static_pods, errors) = pods(dir.path(), "n1").unwrap();
        let keys: Vec<_> = static_pods.keys().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        assert_eq!(keys, ["default/web-n1", "kube-system/b-n1"]);
        assert_eq!(static_pods.values().next().unwrap()["spec"]["restartPolicy"], "Always");
        let names: Vec<_> = errors.keys().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(names, ["again.yaml", "cut.yaml", "job.yaml"]);
        assert_eq!(pods(&dir.path().join("none"), "n1").unwrap(), (StaticPods::new(), BTreeMap::new()));
    }
}
