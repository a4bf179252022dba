//! Stores the cluster key, which encrypts the cluster's secrets, on the voters' disks.
//!
//! During rotation the next key is in the store, encrypted with the current one. Each voter saves it beside the current
//! key, so it is on several disks before anything depends on it. A voter that was down for the whole rotation has
//! neither key. It requests the key from another voter, which authenticates it by its node key and role.

use std::io::ErrorKind;
use std::time::Duration;

use membership_core::keys;
use net_cluster::rpc::{Bincode, Empty, Handlers, Nothing};
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, NodeId, declare_calls};
use node_base::audit::CallAuditor;
use node_base::data_dir::{CLUSTER_KEY, DataDir, DataDirError, KeyBytes};
use node_base::handles::{ClusterKey, LocalNode, Members, Store};
use node_base::requests::REQUEST_MAX;
use store::View;
use supervisor::{Error, Mailbox, Respond};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{debug, info};

use node_base::secrets::{NEXT, Secrets};

/// File name of the next key.
const SUCCESSOR: &str = "cluster.key.next";

/// Name of the secret that holds the next key.
pub(crate) const SECRET: &str = "cluster-key";

/// Timeout of a request to another voter.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit of a request to the [`Keeper`], which syncs up to two files.
pub const DEADLINE: Duration = Duration::from_secs(60);

declare_calls! {
    /// Hands the cluster key to a node that is about to become a voter. The response confirms that it is stored.
    pub TAKE_KEY = Rpc 0x180 for Voters: Bincode<KeyBytes, REQUEST_MAX> => Empty;

    /// Requests the cluster key for a voter that has lost it.
    GIVE_KEY = Rpc 0x182 for Voters: Nothing => Bincode<KeyBytes, REQUEST_MAX>;
}

/// Why there is no usable cluster key.
#[derive(Debug, thiserror::Error)]
enum ClusterKeyError {
    #[error("this node has no cluster key")]
    Missing,
    #[error("this node's cluster key is out of date")]
    Outdated,
    #[error("the next cluster key has an invalid length")]
    InvalidSuccessor,
    #[error(
        "this voter's cluster key no longer decrypts the cluster's secrets, and no other voter has provided the \
         current one"
    )]
    NotProvided,
}

/// The actor that owns the cluster key. It saves each key before it publishes it.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Keeper {
    pub node: LocalNode,
    pub cluster_key_sender: watch::Sender<Option<SealKey>>,
}

/// Replaces the key with one that is known to decrypt the secrets.
struct ReplaceKey(SealKey);

/// Adopts the key that the leader sends before it promotes this node.
struct TakeKey(KeyBytes);

impl Keeper {
    fn replace(&self, key: SealKey) -> Result<(), DataDirError> {
        save(&self.node.data_dir, &key)?;
        self.cluster_key_sender.send_replace(Some(key));
        Ok(())
    }
}

impl Respond<ReplaceKey> for Keeper {
    type Response = Result<(), DataDirError>;

    async fn respond(&mut self, ReplaceKey(key): ReplaceKey) -> Self::Response {
        self.replace(key)
    }
}

impl Respond<TakeKey> for Keeper {
    type Response = Result<(), DataDirError>;

    async fn respond(&mut self, TakeKey(key): TakeKey) -> Self::Response {
        let held = self.cluster_key_sender.borrow().as_ref().map(SealKey::to_bytes);
        if held == Some(key) {
            return Ok(());
        }

        // A key from an earlier time as a voter may have been rotated since, or the caller's may be about to be. Save
        // both; whichever decrypts the secrets is kept later.
        self.replace(SealKey::from_bytes(key).succeeded_by(held))?;
        info!("received the cluster key before promotion to voter");
        Ok(())
    }
}

/// Serves [`TAKE_KEY`] and `GIVE_KEY`.
pub fn register(
    keeper: Mailbox<Keeper>,
    store: Store,
    cluster_key: ClusterKey,
    auditor: CallAuditor,
    handlers: &Handlers,
) {
    // The leader audits the promotion that the key is for.
    handlers.unary(TAKE_KEY, keeper, |keeper, _, key| async move { Ok(keeper.request(TakeKey(key)).await??) });

    handlers.unary(GIVE_KEY, (store, cluster_key, auditor), |(store, cluster_key, auditor), caller, ()| async move {
        auditor.record(caller, "get", "clusterkeys", current_key(&store, &cluster_key)).await
    });
}

async fn current_key(store: &Store, cluster_key: &ClusterKey) -> Result<KeyBytes, Error> {
    let held = cluster_key.get().ok_or(ClusterKeyError::Missing)?;
    let key = Secrets::key_of(&store.view().await?, &held).ok_or(ClusterKeyError::Outdated)?;
    Ok(key.to_bytes())
}

/// Loads the cluster key and its successor from disk.
///
/// # Errors
/// Fails if a key file cannot be read.
pub fn load(data_dir: &DataDir) -> Result<Option<SealKey>, DataDirError> {
    let successor = data_dir.key(SUCCESSOR)?;
    Ok(data_dir.key(CLUSTER_KEY)?.map(|key| SealKey::from_bytes(key).succeeded_by(successor)))
}

/// Writes the key and its successor to disk, or deletes the successor's file if there is none. Saves the current key
/// first, so that after an interruption one of the two files still decrypts the secrets.
pub fn save(data_dir: &DataDir, key: &SealKey) -> Result<(), DataDirError> {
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
pub async fn sync(
    keeper: &Mailbox<Keeper>,
    members: &Members,
    endpoint: &Endpoint,
    view: &View,
    held: SealKey,
) -> Result<SealKey, Error> {
    let key = match Secrets::key_of(view, &held) {
        Some(key) => key,
        None => fetch(members, endpoint, view).await?,
    };

    let updated = key.succeeded_by(successor(view, &key)?);
    if updated != held {
        keeper.request(ReplaceKey(updated.clone())).await??;
        info!(
            replaced = updated.to_bytes() != held.to_bytes(),
            successor = updated.successor().is_some(),
            "saved the cluster key"
        );
    }
    Ok(updated)
}

/// Returns the next key that a rotation has stored.
pub(crate) fn successor(view: &View, key: &SealKey) -> Result<Option<KeyBytes>, Error> {
    let store_key = keys::secret(&format!("{NEXT}{SECRET}"));
    let Some(record) = view.get(&store_key) else { return Ok(None) };

    let bytes = key.open(&store_key, &record.body.head)?;
    Ok(Some(bytes.try_into().map_err(|_| ClusterKeyError::InvalidSuccessor)?))
}

/// Fetches the key from another voter, and checks that it decrypts the local secrets.
async fn fetch(members: &Members, endpoint: &Endpoint, view: &View) -> Result<SealKey, ClusterKeyError> {
    let peers = members.peers.load();
    for voter in peers.voters().filter(|peer| peer.id != members.local_id) {
        match timeout(REQUEST_TIMEOUT, fetch_from(endpoint, voter.id)).await {
            Ok(Ok(key)) if Secrets::key_of(view, &key).is_some() => return Ok(key),
            result => {
                let error = result.map(Result::err);
                debug!(voter = voter.name, ?error, "failed to fetch the cluster key from this voter");
            }
        }
    }

    Err(ClusterKeyError::NotProvided)
}

async fn fetch_from(endpoint: &Endpoint, voter: NodeId) -> Result<SealKey, Error> {
    Ok(SealKey::from_bytes(GIVE_KEY.call(endpoint, voter, &()).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saves_key_and_successor() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert_eq!(load(&data_dir).unwrap(), None);
        let old = SealKey::from_bytes([1; 32]);
        let new = SealKey::from_bytes([2; 32]);
        for key in [old.clone(), old.succeeded_by(Some([2; 32])), new] {
            save(&data_dir, &key).unwrap();
            assert_eq!(load(&data_dir).unwrap(), Some(key));
        }
        assert!(!data_dir.path(SUCCESSOR).exists());
    }
}
