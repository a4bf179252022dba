//! Reads static pod manifests and maintains their mirror pods.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/static-pod/>.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::POD;
use api::meta;
use kubelet::node::{is_mirror, is_mirror_of, mirror, static_pod};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{info, warn};

use super::context::KubeletContext;
use super::pods::Own;
use super::volumes::mounts::blocking;

/// The interval at which the manifest directory is scanned.
const PERIOD: Duration = Duration::from_secs(5);

/// The resync interval of mirror pods.
const RESYNC: Duration = Duration::from_secs(60);

/// The delay before a deleted mirror pod is recreated. `kubectl delete` lists and then watches, so it would miss a
/// shorter gap and wait for the new pod to be deleted.
const ABSENCE: Duration = Duration::from_secs(1);

/// Maximum manifest size in bytes, the same as the API's limit.
const BYTES_MAX: u64 = 3 << 20;

/// Runs the static pods in `dir` and maintains their mirror pods, until dropped.
pub async fn follow(kubelet: Arc<KubeletContext>, folder: PathBuf) {
    tokio::join!(look(&kubelet, &folder), mirrors(&kubelet));
}

async fn look(kubelet: &KubeletContext, folder: &Path) {
    let mut told = BTreeMap::new();
    loop {
        let (read, name) = (folder.to_owned(), kubelet.name.clone());
        match blocking(move || pods(&read, &name)).await {
            Ok((own, wrong)) => {
                for (path, why) in wrong.iter().filter(|(path, why)| told.get(*path) != Some(*why)) {
                    warn!(path = %path.display(), why, "invalid static pod manifest");
                }
                told = wrong;
                kubelet.pods.set_own(own);
            }
            // The current static pods keep running.
            Err(error) => warn!(folder = %folder.display(), error, "cannot read the static pod directory"),
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the pods in a directory, and the error for each invalid file. A missing directory has no pods.
fn pods(folder: &Path, node: &str) -> io::Result<(Own, BTreeMap<PathBuf, String>)> {
    let (mut own, mut wrong) = (Own::new(), BTreeMap::new());
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((own, wrong)),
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
                if own.insert(key, Arc::new(pod)).is_some() {
                    wrong.insert(path, "another manifest defines a pod with this name".to_owned());
                }
            }
            Err(why) => _ = wrong.insert(path, why),
        }
    }
    Ok((own, wrong))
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
        if let Err(error) = keep(kubelet).await {
            warn!(error, "cannot sync mirror pods");
        }
        // Sync after a change or after the timeout.
        let _ = timeout(RESYNC, changes.next()).await;
    }
}

/// Creates missing mirror pods and deletes stale ones. A deleted mirror pod is recreated, because only removing the
/// manifest removes a static pod.
async fn keep(kubelet: &KubeletContext) -> Result<(), String> {
    let own = kubelet.pods.own();
    let Some(node) = kubelet.node.borrow().clone() else { return Ok(()) };
    let key = |pod: &Value| (meta::namespace(pod).to_owned(), meta::name(pod).to_owned());
    let mut deleted = false;
    for old in kubelet.pods.bound().list().iter().filter(|pod| is_mirror(pod)) {
        let stands = own.get(&key(old)).is_some_and(|pod| is_mirror_of(old, pod));
        if !stands || old["metadata"].get("deletionTimestamp").is_some() {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": meta::uid(old) } });
            let gone = kubelet.api.delete(&POD, meta::namespace(old), meta::name(old), &options).await;
            gone.map(drop)
                .or_else(|error| if [404, 409].contains(&error.code()) { Ok(()) } else { Err(error) })
                .map_err(|error| error.to_string())?;
            deleted = true;
        }
    }
    if deleted {
        tokio::time::sleep(ABSENCE).await;
    }
    for ((namespace, name), pod) in own.iter() {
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
        let (own, wrong) = pods(dir.path(), "n1").unwrap();
        let keys: Vec<_> = own.keys().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        assert_eq!(keys, ["default/web-n1", "kube-system/b-n1"]);
        assert_eq!(own.values().next().unwrap()["spec"]["restartPolicy"], "Always");
        let names: Vec<_> = wrong.keys().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(names, ["again.yaml", "cut.yaml", "job.yaml"]);
        assert_eq!(pods(&dir.path().join("none"), "n1").unwrap(), (Own::new(), BTreeMap::new()));
    }
}
