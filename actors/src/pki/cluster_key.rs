//! Stores the cluster key, which encrypts the cluster's secrets, on the voters' disks.
//!
//! During rotation the next key is in the store, encrypted with the current one. Each voter saves it beside the current
//! key, so it is on several disks before anything depends on it. A voter that was down for the whole rotation has
//! neither key. It requests the key from another voter, which authenticates it by its node key and role.

use std::io::ErrorKind;

use membership::keys;
use net_cluster::seal::SealKey;
use net_cluster::{Dial, Protocol, calls};
use store::View;
use supervisor::Error;
use tokio::time::timeout;
use tracing::{debug, info};

use crate::context::Context;
use crate::data_dir::{CLUSTER_KEY, DataDir, DataDirError, KeyBytes};
use crate::pki::secrets::{NEXT, Secrets};

/// File name of the next key.
const SUCCESSOR: &str = "cluster.key.next";

/// Name of the secret that holds the next key.
pub(crate) const SECRET: &str = "cluster-key";

/// Timeout of a request to another voter.
const REQUEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Loads the cluster key and its successor from disk.
///
/// # Errors
/// Fails if a key file cannot be read.
pub(crate) fn load(data_dir: &DataDir) -> Result<Option<SealKey>, DataDirError> {
    let successor = data_dir.key(SUCCESSOR)?;
    Ok(data_dir.key(CLUSTER_KEY)?.map(|key| SealKey::from_bytes(key).succeeded_by(successor)))
}

/// Saves the current key first, so that after an interruption one of the two files still decrypts the secrets.
pub(crate) fn save(data_dir: &DataDir, key: &SealKey) -> Result<(), DataDirError> {
    if data_dir.key(CLUSTER_KEY)? != Some(key.to_bytes()) {
        data_dir.save_key(CLUSTER_KEY, &key.to_bytes())?;
    }
    let Some(successor) = key.successor() else {
        let path = data_dir.path(SUCCESSOR);
        return match std::fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => Err(DataDirError::Io { path, source }),
            _ => Ok(()),
        };
    };
    data_dir.save_key(SUCCESSOR, &successor.to_bytes())
}

/// Updates this voter's key to match the store, and returns it.
///
/// # Errors
/// Fails if no local key decrypts the secrets and no other voter provides one that does.
pub(crate) async fn sync(context: &Context, view: &View, held: SealKey) -> Result<SealKey, Error> {
    let key = match Secrets::key_of(view, &held) {
        Some(key) => key,
        None => fetch(context, view).await?,
    };
    let updated = key.succeeded_by(successor(view, &key)?);
    if updated != held {
        save(&context.data_dir, &updated)?;
        context.cluster_key.send_replace(Some(updated.clone()));
        info!(
            replaced = updated.to_bytes() != held.to_bytes(),
            successor = updated.successor().is_some(),
            "saved the cluster key"
        );
    }
    Ok(updated)
}

fn successor(view: &View, key: &SealKey) -> Result<Option<KeyBytes>, Error> {
    let at = keys::secret(&format!("{NEXT}{SECRET}"));
    let Some(record) = view.get(&at) else { return Ok(None) };
    let bytes = key.open(&at, &record.body.head)?;
    Ok(Some(bytes.try_into().map_err(|_| "the next cluster key has an invalid length")?))
}

/// Fetches the key from another voter, and checks that it decrypts the local secrets.
async fn fetch(context: &Context, view: &View) -> Result<SealKey, Error> {
    let peers = context.peers.load();
    for voter in peers.voters().filter(|peer| peer.id != context.id()) {
        let attempt = async {
            let mut channel = context.endpoint.open(voter.id, Protocol::Rpc, calls::GIVE_KEY).await?;
            channel.finish().await?;
            let key = channel.receive().await?.ok_or("the voter sent no key")?;
            Ok::<_, Error>(SealKey::from_bytes(key.as_ref().try_into()?))
        };
        match timeout(REQUEST_TIMEOUT, attempt).await {
            Ok(Ok(key)) if Secrets::key_of(view, &key).is_some() => return Ok(key),
            result => {
                debug!(voter = voter.name, error = ?result.map(|result| result.err()), "failed to fetch the cluster key from this voter")
            }
        }
    }
    Err("this voter's cluster key no longer decrypts the cluster's secrets, and no other voter has provided the \
     current one"
        .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saves_key_and_successor() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert_eq!(load(&data_dir).unwrap(), None);
        let (old, new) = (SealKey::from_bytes([1; 32]), SealKey::from_bytes([2; 32]));
        for key in [old.clone(), old.succeeded_by(Some([2; 32])), new] {
            save(&data_dir, &key).unwrap();
            assert_eq!(load(&data_dir).unwrap(), Some(key));
        }
        assert!(!data_dir.path(SUCCESSOR).exists());
    }
}
