//! Keeps the recovery key, from which the keys of all backups are derived.
//!
//! The store has it encrypted with the cluster key, because a backup of the state contains that key and only voters may
//! have it. Each voter also keeps a file, and encrypts the key again from there after the cluster key is rotated.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use membership::member;
use net_cluster::seal::SealKey;
use serde::{Deserialize, Serialize};
use store::{Guard, Revision, View};
use supervisor::Error;
use volume_data::key::RecoveryKey;

use crate::context::Context;
use crate::pki::secrets::Secrets;

/// The name of the file in a voter's data directory.
pub const FILE: &str = "recovery.key";

const KEY: &str = "mesh-volumes/.recovery-key";

/// **Stable format**: JSON whose fields are only added.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    fingerprint: String,
    /// The encrypted text of the key, in base64.
    sealed: String,
    /// Whether an operator has printed the key.
    is_exported: bool,
}

fn stored(view: &View) -> Result<Option<(Stored, Revision)>, Error> {
    view.get(KEY).map(|record| Ok((serde_json::from_slice(&record.body.head)?, record.modified))).transpose()
}

/// Returns whether the cluster has a recovery key.
pub(crate) fn exists(view: &View) -> bool {
    view.get(KEY).is_some()
}

/// Returns whether an operator has printed the key.
pub(crate) fn is_exported(view: &View) -> bool {
    matches!(stored(view), Ok(Some((stored, _))) if stored.is_exported)
}

/// Decrypts the key in the store.
pub(crate) fn open(view: &View, cluster_key: &SealKey) -> Option<RecoveryKey> {
    let sealed = STANDARD.decode(stored(view).ok()??.0.sealed).ok()?;
    String::from_utf8(cluster_key.open(KEY, &sealed).ok()?).ok()?.parse().ok()
}

/// Returns the key on a voter, and creates it on first use. With `is_export`, records that an operator has it.
///
/// # Errors
/// Fails on other members, and if the key cannot be decrypted or stored.
pub async fn load(context: &Context, is_export: bool) -> Result<RecoveryKey, Error> {
    let _guard = context.volumes.loading_key.lock().await;
    let view = context.view().await?;
    let cluster_key = context.cluster_key.borrow().as_ref().and_then(|held| Secrets::key_of(&view, held));
    let cluster_key = cluster_key.ok_or("only a voter has the recovery key; `mesh status` lists the voters")?;
    let cluster = member::cluster(&view).ok_or("this node has no cluster record")?.id;
    let in_file =
        context.data_dir.read(FILE)?.and_then(|bytes| api::encoding::decode(&bytes).ok()?.parse::<RecoveryKey>().ok());
    let (old, opened) = (stored(&view)?, open(&view, &cluster_key));
    let is_this_clusters = |key: &RecoveryKey| {
        old.as_ref().map_or(key.cluster() == cluster, |(old, _)| old.fingerprint == key.fingerprint())
    };
    let key = match opened.clone().or(in_file.clone().filter(is_this_clusters)) {
        Some(key) => key,
        None if old.is_none() => RecoveryKey::random(&cluster),
        None => {
            return Err(format!(
                "the recovery key cannot be decrypted; put your copy in {FILE} in a voter's data directory"
            )
            .into());
        }
    };
    let was_exported = old.as_ref().is_some_and(|(old, _)| old.is_exported);
    if opened.is_none() || is_export && !was_exported {
        let sealed = STANDARD.encode(cluster_key.seal(KEY, key.expose().as_bytes(), &mut rand::rng()));
        let new = Stored { fingerprint: key.fingerprint(), sealed, is_exported: is_export || was_exported };
        let guard = old.map_or(Guard::Absent(KEY.into()), |(_, revision)| Guard::Unchanged(KEY.into(), revision));
        context.write(vec![guard], vec![member::put(KEY.into(), &new)]).await?;
    }
    if in_file.as_ref() != Some(&key) {
        let (data_dir, text) = (context.data_dir.clone(), format!("{}\n", key.expose()));
        tokio::task::spawn_blocking(move || data_dir.write(FILE, text.as_bytes())).await??;
    }
    Ok(key)
}
