//! Decides which keys a voter can recover, and what the records should become. It does no I/O.

use std::sync::Arc;

use membership_core::{Member, NodeId, Role};
use net_cluster::seal::SealKey;
use volume_data::key::RecoveryKey;

use super::files::KeyFiles;
use super::record::{KeyRecord, decrypt, encrypt};

/// Maximum number of generations that operators can start. Each new one rewrites all records in one transaction.
const MAX_GENERATIONS: usize = 1000;

/// The reason that a key is not available, or an order was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyError {
    #[error("this node's role is changing, and it lacks the recovery key: try again in a moment")]
    NotVoter,
    #[error("the recovery key has no generation {requested}; the current one is {current}")]
    NoSuchGeneration { requested: u32, current: u32 },
    #[error(
        "the recovery key of generation {0} is lost; to read its backups, run `mesh backup key --import FILE` with \
         your copy, or with recovery.key from a former voter's data directory"
    )]
    Lost(u32),
    #[error(
        "this voter cannot decrypt the recovery key of generation {0}; start the other voters, supply the key with \
         `mesh backup key --import FILE`, or continue without its backups with `mesh backup key --new`"
    )]
    Missing(u32),
    #[error("the key belongs to cluster {theirs}, and this is cluster {ours}")]
    OtherCluster { theirs: String, ours: String },
    #[error(
        "the key matches no generation of this cluster; it is mistyped, or newer than the state that the cluster was \
         restored from"
    )]
    UnknownKey,
    #[error("the cluster has reached the limit of {MAX_GENERATIONS} recovery keys")]
    TooMany,
}

/// What a caller requests in addition to the repairs.
#[derive(Debug)]
pub(super) enum Order {
    Load,
    /// Record that an operator has the current key.
    Export,
    StartGeneration,
    Import(RecoveryKey),
}

/// What the deciding voter has and knows.
pub(super) struct Voter {
    pub(super) id: NodeId,
    pub(super) cluster: String,
    pub(super) cluster_key: SealKey,
    pub(super) members: Vec<Arc<Member>>,
    pub(super) files: KeyFiles,
}

/// A record, and its key if this voter can recover it.
#[derive(Debug)]
struct Generation {
    record: KeyRecord,
    key: Option<RecoveryKey>,
}

/// The result of [`plan`].
#[derive(Debug)]
pub(super) struct Keyring {
    /// Oldest first, and never empty.
    generations: Vec<Generation>,
    /// The lost generation that this plan replaces with a new one.
    pub(super) replaced: Option<u32>,
}

/// Applies an order to the stored records, and repairs them as far as this voter can.
pub(super) fn plan(stored: &[KeyRecord], voter: &Voter, order: &Order) -> Result<Keyring, KeyError> {
    let imported = match order {
        Order::Import(key) if key.cluster() != voter.cluster => {
            return Err(KeyError::OtherCluster { theirs: key.cluster().to_owned(), ours: voter.cluster.clone() });
        }
        Order::Import(key) => Some(key),
        _ => None,
    };

    let mut keyring = Keyring { generations: recover_keys(stored, voter, imported), replaced: None };
    if stored.is_empty() {
        // A restored state can be older than the first key, which then exists only in a file.
        let supplied = imported.or(voter.files.main.iter().find(|key| key.cluster() == voter.cluster));
        keyring.push(supplied.cloned().unwrap_or_else(|| RecoveryKey::random(&voter.cluster)));
    }

    for generation in &mut keyring.generations {
        generation.report_availability(voter);
    }

    if keyring.current_mut().record.is_lost {
        keyring.replaced = Some(keyring.current());
        keyring.push(RecoveryKey::random(&voter.cluster));
    }

    keyring.apply(order, voter)?;
    keyring.encrypt_keys(&voter.cluster_key);
    keyring.current_mut().update_holders(voter);
    Ok(keyring)
}

/// Finds each generation's key. It starts with the newest, because a later key decrypts earlier ones.
fn recover_keys(stored: &[KeyRecord], voter: &Voter, imported: Option<&RecoveryKey>) -> Vec<Generation> {
    // A fingerprint does not cover the cluster ID, which names the directory of the backups.
    let copies = voter.files.main.iter().chain(&voter.files.archived).chain(imported);
    let copies: Vec<_> = copies.filter(|key| key.cluster() == voter.cluster).collect();

    let mut generations = Vec::new();
    let mut later_keys = Vec::new();
    for record in stored.iter().rev() {
        let key = decrypt(&record.sealed, &voter.cluster_key)
            .or_else(|| later_keys.iter().find_map(|later| decrypt(&record.wrapped, later)))
            .or_else(|| copies.iter().copied().find(|key| key.fingerprint() == record.fingerprint).cloned());

        later_keys.extend(key.as_ref().map(wrapping_key));
        generations.push(Generation { record: record.clone(), key });
    }

    generations.reverse();
    generations
}

fn wrapping_key(key: &RecoveryKey) -> SealKey {
    SealKey::from_bytes(key.for_earlier_keys())
}

impl Generation {
    /// Records whether this voter has the key. One voter cannot declare it lost: after the cluster key is rotated, a
    /// new voter lacks it until another voter has encrypted it again.
    fn report_availability(&mut self, voter: &Voter) {
        let record = &mut self.record;
        if self.key.is_some() {
            record.missing_on.clear();
            record.is_lost = false;
            return;
        }
        if record.is_lost {
            return;
        }

        record.holders.remove(&voter.id);
        record.missing_on.insert(voter.id);

        let mut voters = voter.members.iter().filter(|member| member.role == Role::Voter);
        record.is_lost = voters.all(|member| record.missing_on.contains(&member.id));
    }

    /// Adds this voter once the key is on its disk, and drops former members.
    fn update_holders(&mut self, voter: &Voter) {
        if self.key.as_ref().is_some_and(|key| voter.files.archived.contains(key)) {
            self.record.holders.insert(voter.id);
        }
        self.record.holders.retain(|id| voter.members.iter().any(|member| member.id == *id));
    }
}

impl Keyring {
    /// Returns the current generation.
    pub(super) fn current(&self) -> u32 {
        self.generations.len() as u32 - 1
    }

    pub(super) fn key(&self, generation: u32) -> Result<RecoveryKey, KeyError> {
        match self.generations.get(generation as usize) {
            Some(Generation { key: Some(key), .. }) => Ok(key.clone()),
            Some(Generation { record, .. }) if record.is_lost => Err(KeyError::Lost(generation)),
            Some(_) => Err(KeyError::Missing(generation)),
            None => Err(KeyError::NoSuchGeneration { requested: generation, current: self.current() }),
        }
    }

    pub(super) fn generation_of(&self, key: &RecoveryKey) -> Result<u32, KeyError> {
        let position = self.generations.iter().position(|generation| generation.key.as_ref() == Some(key));
        position.map(|generation| generation as u32).ok_or(KeyError::UnknownKey)
    }

    /// Returns the keys that this voter has.
    pub(super) fn keys(&self) -> Vec<RecoveryKey> {
        self.generations.iter().filter_map(|generation| generation.key.clone()).collect()
    }

    /// Returns the records to store, oldest first.
    pub(super) fn records(&self) -> Vec<KeyRecord> {
        self.generations.iter().map(|generation| generation.record.clone()).collect()
    }

    fn current_mut(&mut self) -> &mut Generation {
        self.generations.last_mut().expect("the first key is created before any other step")
    }

    fn push(&mut self, key: RecoveryKey) {
        let record = KeyRecord { fingerprint: key.fingerprint(), ..KeyRecord::default() };
        self.generations.push(Generation { record, key: Some(key) });
    }

    /// Carries out the order on the repaired generations.
    fn apply(&mut self, order: &Order, voter: &Voter) -> Result<(), KeyError> {
        match order {
            Order::Load => {}
            Order::Export => {
                // Fails if this voter lacks the key, which then must not count as exported.
                self.key(self.current())?;
                self.current_mut().record.is_exported = true;
            }
            // This plan has just started a generation, in place of the lost one.
            Order::StartGeneration if self.replaced.is_some() => {}
            Order::StartGeneration if self.generations.len() >= MAX_GENERATIONS => return Err(KeyError::TooMany),
            Order::StartGeneration => self.push(RecoveryKey::random(&voter.cluster)),
            Order::Import(key) => {
                let generation = self.generation_of(key)?;
                self.generations[generation as usize].record.is_exported = true;
            }
        }
        Ok(())
    }

    /// Makes the cluster key decrypt every known key, and the current key every earlier one. The ciphertext of an
    /// unknown key is never replaced.
    fn encrypt_keys(&mut self, cluster_key: &SealKey) {
        let current = self.current_mut().key.clone();

        for Generation { record, key } in &mut self.generations {
            let Some(key) = key.as_ref() else { continue };
            if decrypt(&record.sealed, cluster_key).is_none() {
                record.sealed = encrypt(key, cluster_key);
            }

            let Some(later) = current.as_ref().filter(|current| *current != key).map(wrapping_key) else { continue };
            if decrypt(&record.wrapped, &later).is_none() {
                record.wrapped = encrypt(key, &later);
            }
        }
    }
}
