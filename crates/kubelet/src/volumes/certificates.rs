//! Obtains and renews the certificates of projected `podCertificate` sources.
//!
//! Each source has a task, which publishes its latest certificate. A pod's sync reads that like any other referenced
//! object, so the volume is written only once every source has one. Private keys are in memory, in memory-backed
//! volumes, and encrypted on disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api::kinds::pod::is_terminal;
use api::meta;
use api_client::Api;
use api_json::Value;
use api_views::{Pod, PodCertificateProjection};
use kubelet_core::volume::VOLUMES;
use kubelet_core::volume::pod_certificate::{self, CertificateState, Certificates, Credential, SourceId};
use net_cluster::seal::SealKey;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use self::renewal::Renewal;
use self::saved::SavedCredential;
use super::atomic_writer;
use crate::Uid;
use crate::events::Recorder;
use crate::pods::pod_queue::PodQueue;

mod key;
mod renewal;
mod saved;

/// What the tasks need from the kubelet.
pub(crate) struct Handles {
    pub(crate) api: Api,
    pub(crate) recorder: Recorder,
    pub(crate) node: watch::Receiver<Option<Arc<Value>>>,
    pub(crate) queue: PodQueue,
    pub(crate) pods_dir: PathBuf,
    /// Encrypts the saved credentials.
    pub(crate) disk_key: SealKey,
}

/// The certificates of this node's pods.
pub(crate) struct CertificateManager {
    handles: Arc<Handles>,
    /// The tasks of each pod that has any.
    tasks: Mutex<BTreeMap<Uid, BTreeMap<SourceId, Task>>>,
}

/// The task of one source. Dropping it stops the task.
struct Task {
    state: watch::Receiver<CertificateState>,
    handle: AbortHandle,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl CertificateManager {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles: Arc::new(handles), tasks: Mutex::default() }
    }

    /// Returns the state of a pod's sources, and starts the tasks that are missing.
    pub(crate) fn observe(&self, pod: &Pod) -> Certificates {
        let uid = pod.metadata().uid();
        if is_terminal(pod.as_value()) {
            self.release(uid);
            return Certificates::new();
        }

        let mut states = Certificates::new();
        for (id, source) in pod_certificate::sources_of(pod) {
            let mut tasks = self.tasks.lock();
            let of_pod = tasks.entry(uid.to_owned()).or_default();
            if !of_pod.contains_key(&id) {
                let Some(task) = self.start(pod, &id, source) else { continue };
                of_pod.insert(id.clone(), task);
            }

            let state = of_pod[&id].state.borrow().clone();
            states.insert(id, state);
        }

        states
    }

    /// Stops a pod's tasks and forgets its keys.
    pub(crate) fn release(&self, uid: &str) {
        self.tasks.lock().remove(uid);
    }

    /// Starts the task of a source. A terminating pod gets no first certificate, because it will not start.
    fn start(&self, pod: &Pod, id: &SourceId, source: &PodCertificateProjection) -> Option<Task> {
        let uid = pod.metadata().uid();
        let saved = SavedCredential::new(&self.handles.pods_dir, uid, id, self.handles.disk_key.clone());
        let credential = saved.load().filter(|credential| self.is_usable(credential, uid, id));
        if credential.is_none() && meta::is_being_deleted(pod.as_value()) {
            return None;
        }

        let initial = credential.map(|credential| CertificateState::Issued(Arc::new(credential))).unwrap_or_default();
        let (sender, state) = watch::channel(initial);
        let renewal =
            Renewal { handles: self.handles.clone(), pod: pod.clone(), source: source.clone(), saved, state: sender };

        Some(Task { state, handle: tokio::spawn(renewal.run()).abort_handle() })
    }

    /// Returns whether to use a saved credential. An expired one does not start a pod after a reboot, because many
    /// programs read it only once. If the volume still exists, it stays, so that the other files there are updated.
    fn is_usable(&self, credential: &Credential, uid: &str, id: &SourceId) -> bool {
        let contents = self.handles.pods_dir.join(uid).join(VOLUMES).join(&id.volume).join(atomic_writer::DATA);
        credential.not_after > clock::now() || contents.exists()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use api_client_testing::FakeVoters;
    use api_json::json;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn expired_certificate_returns_only_to_an_existing_volume() {
        let dir = tempfile::tempdir().unwrap();
        let api = FakeVoters::new(vec![None]).api();
        let disk_key = SealKey::from_bytes([1; 32]);
        let manager = CertificateManager::new(Handles {
            recorder: Recorder::start(api.clone(), "n1"),
            api,
            node: watch::channel(None).1,
            queue: PodQueue::default(),
            pods_dir: dir.path().to_owned(),
            disk_key: disk_key.clone(),
        });

        let now = clock::now();
        let id = SourceId { volume: "v".into(), index: 0 };
        let volume =
            json!({ "name": "v", "projected": { "sources": [{ "podCertificate": { "keyType": "ED25519" } }] } });

        for (uid, not_after, existing_dir, is_used) in [
            ("valid", now + HOUR, "volumes", true),
            ("expired-after-reboot", now - HOUR, "volumes/v", false),
            ("expired-after-restart", now - HOUR, "volumes/v/..data", true),
        ] {
            fs::create_dir_all(dir.path().join(uid).join(existing_dir)).unwrap();
            let not_before = not_after - 2 * HOUR;
            let credential =
                Credential { key: "k".into(), chain: "c".into(), not_before, refresh_at: not_after, not_after };
            SavedCredential::new(dir.path(), uid, &id, disk_key.clone()).store(&credential).unwrap();

            let mut pod = Pod::from(json!({ "metadata": { "uid": uid }, "spec": { "volumes": [volume] } }));
            let expected =
                if is_used { CertificateState::Issued(credential.into()) } else { CertificateState::Pending };
            assert_eq!(manager.observe(&pod)[&id], expected, "{uid}");

            pod.status_mut().set_phase("Succeeded");
            assert!(manager.observe(&pod).is_empty() && manager.tasks.lock().is_empty(), "{uid}");
        }
    }
}
