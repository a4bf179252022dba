//! The store's record of each generation. **Stable format**: JSON whose fields are only added.
//!
//! Release 0.2.0 knows only generation 0, and drops the newer fields when it writes that record. Voters rebuild them.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use membership_core::{Member, NodeId, Role, member};
use net_cluster::seal::SealKey;
use serde::{Deserialize, Serialize};
use store::{Guard, Key, Op, View};
use volume_data::key::RecoveryKey;

/// The store key of generation 0, and the encryption context of all generations.
const FIRST: &str = "mesh-volumes/.recovery-key";

/// The prefix of the later generations, which are numbered without gaps.
const LATER: &str = "mesh-volumes/.recovery-keys/";

/// One generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeyRecord {
    pub(super) fingerprint: String,
    /// The key, encrypted with the cluster key.
    pub(super) sealed: String,
    /// Whether an operator has printed or imported the key.
    pub(super) is_exported: bool,
    /// The key, encrypted with a later generation's. Operators therefore need to keep only the current key.
    #[serde(default)]
    pub(super) wrapped: String,
    /// The members that saved the key in a file while it was current.
    #[serde(default)]
    pub(super) holders: BTreeSet<NodeId>,
    /// The voters that can neither decrypt the key nor find it in their files.
    #[serde(default)]
    pub(super) missing_on: BTreeSet<NodeId>,
    /// Set once the key is missing on every voter.
    #[serde(default)]
    pub(super) is_lost: bool,
}

impl KeyRecord {
    /// Counts the members that could recover the key alone.
    pub(super) fn count_copies(&self, members: &[Member]) -> usize {
        // A member receives the cluster key before it becomes a voter.
        let can_decrypt = |member: &Member| member.role == Role::Voter && self.missing_on.is_empty();
        let staying = members.iter().filter(|member| !member.leaving);
        staying.filter(|member| can_decrypt(member) || self.holders.contains(&member.id)).count()
    }
}

/// A record is missing or is not valid JSON.
#[derive(Debug, thiserror::Error)]
#[error("the record of the recovery key of generation {0} is unreadable")]
pub(super) struct UnreadableRecord(u32);

fn store_key(generation: u32) -> Key {
    match generation {
        0 => FIRST.into(),
        _ => format!("{LATER}{generation}").into(),
    }
}

/// Returns the number of generations.
pub(super) fn count(view: &View) -> u32 {
    u32::from(view.get(FIRST).is_some()) + view.range(LATER, None).count() as u32
}

pub(super) fn read(view: &View, generation: u32) -> Result<KeyRecord, UnreadableRecord> {
    let stored = view.get(&store_key(generation)).ok_or(UnreadableRecord(generation))?;
    member::decode(stored).ok_or(UnreadableRecord(generation))
}

/// Returns all records, oldest first.
pub(super) fn read_all(view: &View) -> Result<Vec<KeyRecord>, UnreadableRecord> {
    (0..count(view)).map(|generation| read(view, generation)).collect()
}

/// Returns the preconditions that no generation has changed or been added since `view`.
pub(super) fn guards(view: &View) -> Vec<Guard> {
    let guard = |key: Key| match view.get(&key) {
        Some(stored) => Guard::Unchanged(key, stored.modified),
        None => Guard::Absent(key),
    };

    // The range includes the next generation, which must still be absent.
    (0..=count(view)).map(store_key).map(guard).collect()
}

/// Returns the writes of the records that differ.
pub(super) fn changes(old: &[KeyRecord], new: &[KeyRecord]) -> Vec<Op> {
    let changed = new.iter().enumerate().filter(|(generation, record)| old.get(*generation) != Some(record));
    changed.map(|(generation, record)| member::put(store_key(generation as u32), record)).collect()
}

/// Returns a value for [`KeyRecord::sealed`] or [`KeyRecord::wrapped`].
pub(super) fn encrypt(key: &RecoveryKey, with: &SealKey) -> String {
    STANDARD.encode(with.seal(FIRST, key.expose().as_bytes(), &mut rand::rng()))
}

/// Reverses [`encrypt`]. Returns `None` if the text was encrypted with another key.
pub(super) fn decrypt(text: &str, with: &SealKey) -> Option<RecoveryKey> {
    let envelope = STANDARD.decode(text).ok()?;
    let plain = with.open(FIRST, &envelope).ok()?;
    String::from_utf8(plain).ok()?.parse().ok()
}
