//! Keeps the recovery keys, from which the keys of all backups are derived (ADR 118).
//!
//! Keys are numbered by *generation*, from 0. New backups use the *current* key, which has the highest generation.
//! The store has the keys encrypted with the cluster key, because a backup of the state contains that key and only
//! voters may have it. Each voter also keeps them in files, which outlast a replacement of the cluster key.

mod files;
mod plan;
mod record;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::kinds::event::CORE_EVENT;
use api::meta;
use api_json::json;
use auth::User;
use membership_core::member;
use net_cluster::seal::SealKey;
use node_base::handles::{ClusterKey, LocalApi, LocalNode, Members, Store, WriteRejected};
use store::View;
use supervisor::{Error, Mailbox, Respond};
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use volume_data::key::RecoveryKey;

pub use self::files::remove_files;
pub use self::files::{FILE, preserve_file};
use self::plan::{KeyError, Keyring, Order, Voter};
pub use admin_protocol::responses::Generations;
use node_base::secrets::Secrets;

/// Attempts to update the records. Each of the other four voters can get ahead of this one twice.
const MAX_ATTEMPTS: usize = 10;

/// Time limit of a request to [`RecoveryKeys`]. It allows for `MAX_ATTEMPTS` slow writes.
pub const DEADLINE: Duration = Duration::from_secs(300);

/// Returns whether the cluster has a recovery key.
pub fn exists(view: &View) -> bool {
    record::count(view) > 0
}

/// Returns the current generation, or 0 if there is no key yet.
pub fn generation(view: &View) -> u32 {
    record::count(view).saturating_sub(1)
}

/// Returns the current generation and the lost ones.
pub fn generations(view: &View) -> Generations {
    let current = generation(view);
    Generations { current, lost: (0..=current).filter(|generation| is_lost(view, *generation)).collect() }
}

/// Returns whether an operator has printed or imported the current key.
pub fn is_exported(view: &View) -> bool {
    record::read(view, generation(view)).is_ok_and(|record| record.is_exported)
}

/// Returns whether every voter has found that it cannot recover this generation's key.
pub fn is_lost(view: &View, generation: u32) -> bool {
    record::read(view, generation).is_ok_and(|record| record.is_lost)
}

/// Returns whether the current key was exported, or at least two members can recover it. The earlier keys survive with
/// it. Returns `false` if there is no key yet.
pub fn survives_machine_loss(view: &View) -> bool {
    let Ok(record) = record::read(view, generation(view)) else { return false };
    if record.is_exported {
        return true;
    }

    // The known holders usually suffice, which saves decoding every member of a large cluster.
    let holders: Vec<_> = record.holders.iter().filter_map(|id| member::member(view, *id)).collect();
    record.count_copies(&holders) >= 2 || record.count_copies(&member::members(view)) >= 2
}

/// Decrypts the current key in the store. A voter that has it in [`FILE`] recovers the earlier keys too.
pub fn open(view: &View, cluster_key: &SealKey) -> Option<RecoveryKey> {
    record::decrypt(&record::read(view, generation(view)).ok()?.sealed, cluster_key)
}

/// Returns the fingerprints of the keys that this voter can decrypt without its files.
pub fn stored_fingerprints(cluster_key: &ClusterKey, view: &View) -> Vec<String> {
    let Some(cluster_key) = current_cluster_key(cluster_key, view) else { return Vec::new() };

    let records = record::read_all(view).unwrap_or_default();
    let keys = records.iter().filter_map(|record| record::decrypt(&record.sealed, &cluster_key));
    keys.map(|key| key.fingerprint()).collect()
}

fn current_cluster_key(cluster_key: &ClusterKey, view: &View) -> Option<SealKey> {
    cluster_key.borrow().as_ref().and_then(|held| Secrets::key_of(view, held))
}

/// Returns the current key, and creates it on first use. With `is_export`, records that an operator has it.
///
/// Like the functions below, it also repairs the records and this voter's files, and replaces a lost current key.
///
/// # Errors
/// Fails on members other than voters, and if the key cannot be decrypted or stored.
pub async fn load(recovery_keys: &Mailbox<RecoveryKeys>, is_export: bool) -> Result<RecoveryKey, Error> {
    let order = if is_export { Order::Export } else { Order::Load };
    let keyring = recovery_keys.request(order).await??;
    Ok(keyring.key(keyring.current())?)
}

/// Returns the key of one generation. Creates the first key if there is none.
///
/// # Errors
/// As [`load`], and if the generation does not exist or is lost.
pub async fn load_generation(recovery_keys: &Mailbox<RecoveryKeys>, generation: u32) -> Result<RecoveryKey, Error> {
    let keyring = recovery_keys.request(Order::Load).await??;
    Ok(keyring.key(generation)?)
}

/// Starts the next generation, and returns its number.
///
/// # Errors
/// Fails on members other than voters, and if the key cannot be stored.
pub async fn start_generation(recovery_keys: &Mailbox<RecoveryKeys>) -> Result<u32, Error> {
    let generation = recovery_keys.request(Order::StartGeneration).await??.current();
    info!(generation, "created a new recovery key");
    Ok(generation)
}

/// Supplies a key that the cluster has lost, and returns its generation.
///
/// # Errors
/// As [`start_generation`], and if the key is not one of this cluster's.
pub async fn import(recovery_keys: &Mailbox<RecoveryKeys>, key: RecoveryKey) -> Result<u32, Error> {
    let generation = recovery_keys.request(Order::Import(key.clone())).await??.generation_of(&key)?;
    info!(generation, "imported a recovery key");
    Ok(generation)
}

/// The actor that owns this voter's key files, and updates the records.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct RecoveryKeys {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub api: LocalApi,
    pub cluster_key: ClusterKey,
}

impl Respond<Order> for RecoveryKeys {
    type Response = Result<Keyring, Error>;

    /// Carries out an order, and retries if another voter changes the records first.
    async fn respond(&mut self, order: Order) -> Self::Response {
        for _ in 1..MAX_ATTEMPTS {
            match self.reconcile(&order).await {
                Err(error) if error.is::<WriteRejected>() => {}
                result => return result,
            }
        }
        self.reconcile(&order).await
    }
}

impl RecoveryKeys {
    /// Makes one attempt at `order`: plans the records, commits them if they changed, and saves the keys in this
    /// voter's files.
    async fn reconcile(&self, order: &Order) -> Result<Keyring, Error> {
        let view = self.store.view().await?;
        let data_dir = self.node.data_dir.clone();
        let voter = Voter {
            id: self.members.local_id,
            cluster: member::cluster(&view).ok_or(KeyError::NotVoter)?.id,
            cluster_key: current_cluster_key(&self.cluster_key, &view).ok_or(KeyError::NotVoter)?,
            members: self.members.in_view(&view),
            files: spawn_blocking(move || files::read(&data_dir)).await??,
        };

        let stored = record::read_all(&view)?;
        let keyring = plan::plan(&stored, &voter, order)?;
        let records = keyring.records();
        if records != stored {
            self.store.write(record::guards(&view), record::changes(&stored, &records)).await?;
        }

        if let Some(lost) = keyring.replaced {
            announce_replacement(&self.api, &self.node, lost).await;
        }

        // The files follow the records, so a new key that loses the race against another voter's is never saved.
        let data_dir = self.node.data_dir.clone();
        let keys = keyring.keys();
        let current = keyring.key(keyring.current()).ok();
        spawn_blocking(move || files::save(&data_dir, &keys, current.as_ref())).await??;

        Ok(keyring)
    }
}

/// Reports in the log and in an Event that a lost key was replaced.
async fn announce_replacement(api: &LocalApi, node: &LocalNode, lost: u32) {
    const COMPONENT: &str = "recovery-key";
    const NAMESPACE: &str = "kube-system";

    let message = format!(
        "Backups continue with a new key: save the output of `mesh backup key`. Cause: {}",
        KeyError::Lost(lost)
    );
    warn!(generation = lost, "{message}");

    // A recorder would need the leader, but the last voter to miss the key can be any of them.
    let Some(client) = api.client() else { return };
    let client = client.as_user(User::new("system:mesh:recovery-key", &["system:masters"]), COMPONENT);

    let now = meta::time(clock::now());
    let event = json!({
        "metadata": { "generateName": "recovery-key-" },
        "involvedObject": { "apiVersion": "v1", "kind": "Namespace", "namespace": NAMESPACE, "name": NAMESPACE },
        "source": { "component": COMPONENT, "host": node.name },
        "type": "Warning",
        "reason": "RecoveryKeyLost",
        "message": message,
        "count": 1,
        "firstTimestamp": now,
        "lastTimestamp": now,
    });
    if let Err(error) = client.create(&CORE_EVENT, NAMESPACE, &event).await {
        warn!(%error, "failed to record an Event about the lost recovery key");
    }
}
