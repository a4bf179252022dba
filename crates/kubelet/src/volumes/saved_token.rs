//! The encrypted copy of a projected token, from which its memory-backed volume is filled after a reboot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use host_fs::atomic;
use jiff::Timestamp;
use kubelet_core::observed::Token;
use net_cluster::key::sha256;
use net_cluster::seal::SealKey;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::tokens::VolumeToken;

/// The file's plaintext. Fields may only be added.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Contents {
    token: String,
    issued_at: Timestamp,
    expires_at: Timestamp,
}

/// The file of one token of one pod.
#[derive(Clone)]
pub(crate) struct SavedToken {
    path: PathBuf,
    key: SealKey,
    /// The AEAD context, so that the file cannot be opened for another pod or audience.
    context: String,
}

impl SavedToken {
    /// Refers to the file of the token `name`, which consists of its volume and path.
    pub(crate) fn new(pods_dir: &Path, uid: &str, name: &str, key: SealKey) -> Self {
        const HASH_BYTES: usize = 8;

        let hash: String = sha256(&[name.as_bytes()])[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
        let path = pods_dir.join(uid).join(format!("token-{hash}.sealed"));

        Self { path, key, context: format!("node/tokens/1/{uid}/{name}") }
    }

    /// Returns the saved token, even if it has expired, or `None` if it is missing or unreadable.
    pub(crate) fn load(&self) -> Option<VolumeToken> {
        match self.read() {
            Ok(Contents { token, issued_at, expires_at }) => {
                let validity = Token { issued_at, expires_at };
                Some(VolumeToken { bytes: token.into_bytes(), validity, renewal_error: None })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                warn!(%error, path = %self.path.display(), "cannot read a saved token");
                None
            }
        }
    }

    fn read(&self) -> io::Result<Contents> {
        let json = self.key.open(&self.context, &fs::read(&self.path)?).map_err(io::Error::other)?;
        Ok(serde_json::from_slice(&json)?)
    }

    /// Writes the token unless the file already has it. Blocking.
    pub(crate) fn store(&self, token: &VolumeToken) -> io::Result<()> {
        let Token { issued_at, expires_at } = token.validity;
        let contents = Contents { token: String::from_utf8_lossy(&token.bytes).into_owned(), issued_at, expires_at };
        if self.read().is_ok_and(|saved| saved == contents) {
            return Ok(());
        }

        let sealed = self.key.seal(&self.context, &serde_json::to_vec(&contents)?, &mut rand::rng());
        atomic::write(&self.path, &sealed, 0o600)
    }
}
