//! The encrypted copy of a pod's key and certificate, which outlasts a restart of the kubelet and a reboot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use host_fs::atomic;
use jiff::Timestamp;
use kubelet_core::volume::pod_certificate::{Credential, SourceId};
use net_cluster::seal::SealKey;
use serde::{Deserialize, Serialize};
use tracing::warn;

/// The file's plaintext. Fields may only be added.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Contents {
    key: String,
    chain: String,
    not_before: Timestamp,
    refresh_at: Timestamp,
    not_after: Timestamp,
}

/// The file of one source of one pod.
#[derive(Clone)]
pub(super) struct SavedCredential {
    path: PathBuf,
    key: SealKey,
    /// The AEAD context, so that the file cannot be opened for another pod or source.
    context: String,
}

impl SavedCredential {
    pub(super) fn new(pods_dir: &Path, uid: &str, id: &SourceId, key: SealKey) -> Self {
        let SourceId { volume, index } = id;
        let path = pods_dir.join(uid).join(format!("certificate-{volume}-{index}.sealed"));

        Self { path, key, context: format!("node/certificates/1/{uid}/{volume}/{index}") }
    }

    /// Returns the saved credential, even if it has expired, or `None` if it is missing or unreadable.
    pub(super) fn load(&self) -> Option<Credential> {
        match self.read() {
            Ok(Contents { key, chain, not_before, refresh_at, not_after }) => {
                Some(Credential { key, chain, not_before, refresh_at, not_after })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                warn!(%error, path = %self.path.display(), "cannot read a saved pod certificate; requesting another");
                None
            }
        }
    }

    fn read(&self) -> io::Result<Contents> {
        let json = self.key.open(&self.context, &fs::read(&self.path)?).map_err(io::Error::other)?;
        Ok(serde_json::from_slice(&json)?)
    }

    /// Replaces the file. Blocking.
    pub(super) fn store(&self, credential: &Credential) -> io::Result<()> {
        let Credential { key, chain, not_before, refresh_at, not_after } = credential.clone();
        let json = serde_json::to_vec(&Contents { key, chain, not_before, refresh_at, not_after })?;

        atomic::write(&self.path, &self.key.seal(&self.context, &json, &mut rand::rng()), 0o600)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"key":"secret","chain":"chain","notBefore":"2026-01-01T00:00:00Z",
        "refreshAt":"2026-01-01T12:00:00Z","notAfter":"2026-01-02T00:00:00Z"}"#;

    #[test]
    fn opens_only_for_its_own_pod() {
        let dir = tempfile::tempdir().unwrap();
        let key = SealKey::from_bytes([1; 32]);
        let [own, other] = ["own", "other"].map(|uid| {
            fs::create_dir(dir.path().join(uid)).unwrap();
            SavedCredential::new(dir.path(), uid, &SourceId { volume: "v".into(), index: 2 }, key.clone())
        });

        let sealed = key.seal("node/certificates/1/own/v/2", VERSION_1.as_bytes(), &mut rand::rng());
        fs::write(dir.path().join("own/certificate-v-2.sealed"), sealed).unwrap();
        let credential = own.load().unwrap();
        assert_eq!(credential.key, "secret");

        own.store(&credential).unwrap();
        assert_eq!(own.load(), Some(credential));
        assert!(!fs::read(&own.path).unwrap().windows(6).any(|window| window == b"secret"));

        fs::copy(&own.path, &other.path).unwrap();
        assert_eq!(other.load(), None);
    }
}
