//! Implements `mesh recover`: makes one surviving node the only voter after the other voters are permanently lost.
//!
//! It runs while the node is stopped. The new Raft log and `member.json` are written to a staging directory, and then
//! moved into place by `install`. The old log is kept. A new incarnation distinguishes the two histories.

mod install;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use apiserver::AuditAction;
use host_fs::if_exists;
use membership_core::recover::{Recovery, RecoveryError, from_survivor};
use membership_core::trust::{Authorities, put_secret};
use membership_core::{keys, member, token};
use net_cluster::ca::Profile;
use net_cluster::peers::Removed;
use net_cluster::seal::SealKey;
use net_cluster::{Identity, NodeId};
use node_base::audit;
use node_base::data_dir::{
    CLUSTER_KEY, DISK_KEY, DISK_KEY_ID, DataDir, DataDirError, LOG, Membership, NEW_LOG, RECOVERING,
    repair_log_exchange,
};
use node_base::handles::network::peer;
use node_base::handles::{request_id, unix_now};
use node_base::secrets::{Secrets, SecretsError};
use pki::{cluster_key, recovery_key, rotation};
use store::{Incarnation, Op, RECOVERY_JUMP, State, View};
use wal::{FileDisk, KeyRing};

use self::install::install;
pub use self::install::resume;
use crate::removed_nodes;

/// The start of 2026. A clock that shows an earlier time has not been set.
const EARLIEST_MICROS: u64 = 1_767_225_600_000_000;

/// An error during recovery. [`Survivor::recover`] says what may have been changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory has never held a node.
    #[error("{0} holds no member of a cluster: specify the node's data directory with --data-dir")]
    NoNode(PathBuf),
    /// An earlier recovery must be finished with [`resume`].
    #[error("the recovery of {0} was interrupted: run `mesh recover` again")]
    Interrupted(PathBuf),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The node's identity cannot be loaded.
    #[error(transparent)]
    Identity(#[from] net_cluster::IdentityError),
    /// The node is still running, or the disk failed.
    #[error(transparent)]
    Disk(#[from] wal::DiskError),
    /// The log or snapshot cannot be read or written.
    #[error(transparent)]
    Record(#[from] consensus::RecoverError),
    /// The stored state does not allow a recovery.
    #[error("{path} cannot be recovered from: {source}")]
    Refused {
        /// The data directory.
        path: PathBuf,
        /// The reason.
        source: RecoveryError,
    },
    /// The cluster's secrets could not be created.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    /// A certificate could not be issued.
    #[error(transparent)]
    Certificate(#[from] net_cluster::ca::CaError),
    /// The recovery failed after it had begun to replace the node's files.
    #[error("{0}; the node cannot start until you run `mesh recover` again")]
    Unfinished(Box<Self>),
    /// Renaming or removing a file failed.
    #[error("{path}: {source}")]
    Move {
        /// The affected directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
}

/// A stopped node's state and the planned recovery.
pub struct Survivor {
    data_dir: DataDir,
    identity: Identity,
    membership: Membership,
    media: consensus::Media,
    recorded: consensus::RecordedState,
    recovery: Recovery,
    key: Option<SealKey>,
}

impl std::fmt::Debug for Survivor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Survivor").field("name", &self.membership.name).finish_non_exhaustive()
    }
}

/// The result of a recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The node's name.
    pub name: String,
    /// The revision that the new history starts from.
    pub revision: u64,
    /// Where the old log is kept.
    pub old: PathBuf,
}

impl Survivor {
    /// Reads the node's state without changing it. Blocks.
    ///
    /// # Errors
    /// See [`RecoverError`]. Also fails if a node is running on this data directory.
    pub fn open(data_dir: &Path) -> Result<Self, RecoverError> {
        with_path(data_dir, repair_log_exchange(data_dir))?;

        let no_node = || RecoverError::NoNode(data_dir.into());
        if !data_dir.join(LOG).is_dir() {
            return Err(no_node());
        }

        let opened_dir = DataDir::open(data_dir)?;
        let membership = opened_dir.membership()?.ok_or_else(no_node)?;
        let identity = Identity::load_or_create(&opened_dir.path("identity"), &mut rand::rng())?;
        let disk_key = opened_dir.key(DISK_KEY)?.ok_or_else(no_node)?;
        let media = media(&opened_dir, LOG, &disk_key)?;

        // Another recovery may have ended since the caller tried to resume one. The log's lock now keeps others out.
        if opened_dir.has_unfinished_recovery() {
            return Err(RecoverError::Interrupted(data_dir.into()));
        }

        let recorded = consensus::RecordedState::read(&media)?;

        let view = recorded.state.view();
        let incarnation = next_incarnation(member::cluster(&view).map_or(0, |cluster| cluster.incarnation));
        let recovery = from_survivor(&view, identity.id(), &recorded.voters, incarnation, request_id());
        let mut recovery = recovery.map_err(|source| RecoverError::Refused { path: data_dir.into(), source })?;
        removed_nodes::save_settings(&view, &mut recovery);

        // A key that was rotated while this node was down no longer decrypts the secrets.
        let key = cluster_key::load(&opened_dir)?.filter(|key| Secrets::key_of(&view, key).is_some());
        Ok(Self { data_dir: opened_dir, identity, membership, media, recorded, recovery, key })
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.membership.name
    }

    /// Returns the planned recovery.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Returns the latest revision on this disk.
    pub fn revision(&self) -> u64 {
        self.recorded.state.revision().0
    }

    /// Returns the number of log entries on this disk that are not known to be committed.
    pub fn unconfirmed(&self) -> u64 {
        self.recorded.unconfirmed
    }

    /// Returns whether this node was a voter according to its own log. A non-voter may be far behind.
    pub fn was_voter(&self) -> bool {
        self.recorded.voters.contains(&self.identity.id())
    }

    /// Returns whether this node has the cluster key. Without it the secrets are regenerated, which invalidates
    /// kubeconfigs, ServiceAccount tokens and join tokens.
    pub fn has_secrets(&self) -> bool {
        self.key.is_some()
    }

    /// Returns whether the data directory has the key of the cluster's backups.
    pub fn has_recovery_key(&self) -> bool {
        self.data_dir.path(recovery_key::FILE).exists()
    }

    /// Adds a write to the recovered state.
    pub fn add(&mut self, op: Op) {
        self.recovery.command.ops.push(op);
    }

    /// Makes this node the cluster's only voter. Blocks.
    ///
    /// # Errors
    /// See [`RecoverError`]. After any error the old log still exists, and the recovery can be run again.
    pub fn recover(mut self) -> Result<Recovered, RecoverError> {
        let action = audit_action("recover", &self.recovery, self.key.is_none());
        let new_key = if self.key.is_none() { Some(self.renew_secrets()?) } else { None };

        // The old log stays open until the end, so that its lock keeps a node from starting on it.
        let Self { data_dir, identity, mut membership, media: _old_log, recorded, recovery, .. } = self;
        let disk_key = data_dir.key(DISK_KEY)?.ok_or_else(|| RecoverError::NoNode(data_dir.path("")))?;

        // An interrupted run may have left an incomplete log here.
        let path = data_dir.path(RECOVERING);
        with_path(&path, if_exists(fs::remove_dir_all(&path)))?;
        let staging = DataDir::open(&path)?;

        if let Some(key) = new_key {
            staging.save_key(CLUSTER_KEY, &key.to_bytes())?;
        }
        let state = write(&staging, &disk_key, recorded, identity.id(), &recovery);
        // The incomplete log would keep a full disk full.
        let state = state.inspect_err(|_| drop(fs::remove_dir_all(&path)))?;

        // The event comes first, because a run that only finishes the recovery no longer knows the details.
        audit::spool::append(&data_dir.path(""), action);
        save_membership(&staging, &mut membership, &state, recovery.cluster.incarnation)?;

        let old = install(&data_dir, &staging, &membership)?;
        Ok(Recovered { name: membership.name, revision: state.revision().0, old })
    }

    /// Generates new secrets for a cluster whose key is lost, and returns the new key.
    fn renew_secrets(&mut self) -> Result<SealKey, RecoverError> {
        let secrets = Secrets::create(&self.recovery.cluster.id, clock::system())?;
        let key = SealKey::random(&mut rand::rng());

        self.recovery.command.ops.extend(replace_secrets_ops(&secrets, &key, &self.recorded.state.view()));
        self.membership.certificate = certificate(&secrets, &self.recovery, &self.identity)?;
        self.membership.authority = secrets.node.certificate().to_vec();
        Ok(key)
    }
}

/// Describes a recovery or a restore for the audit log.
pub(crate) fn audit_action(verb: &'static str, recovery: &Recovery, has_new_authorities: bool) -> AuditAction {
    let removed: Vec<&str> = recovery.forgotten.iter().map(|member| member.name.as_str()).collect();

    AuditAction::new(verb, "clusters", &recovery.cluster.id)
        .by(audit::current_user())
        .with("node", &recovery.voter.name)
        .with("removed-members", removed.join(","))
        .with("new-authorities", has_new_authorities)
}

/// Returns the operations that replace the cluster's secrets. Members then get new certificates, ServiceAccount tokens
/// are renewed, and join tokens are deleted because they pin the old CA.
pub(crate) fn replace_secrets_ops(secrets: &Secrets, key: &SealKey, view: &View) -> Vec<Op> {
    let authorities = Authorities { node: secrets.node.fingerprint(), since: unix_now() };
    let mut ops = vec![Op::Delete(keys::ROTATION.into()), member::put(keys::AUTHORITIES.into(), &authorities)];
    ops.extend(secrets.seal(key).into_iter().map(|(name, sealed)| put_secret(name, sealed)));
    ops.extend(rotation::without_next());
    ops.extend(token::tokens(view).into_iter().map(|token| Op::Delete(keys::token(&token.id))));
    ops
}

/// Issues the surviving voter's certificate.
pub(crate) fn certificate(
    secrets: &Secrets,
    recovery: &Recovery,
    identity: &Identity,
) -> Result<Vec<u8>, net_cluster::ca::CaError> {
    let profile =
        Profile::Node { cluster: recovery.cluster.id.clone(), id: identity.id(), name: recovery.voter.name.clone() };
    secrets.node.issue_for(&profile, identity.key(), clock::system(), net_cluster::ca::CA_VALIDITY)
}

/// Returns an incarnation that is higher than `old` and has random low bits, to distinguish it from other recoveries
/// from the same state.
pub(crate) fn next_incarnation(old: u64) -> u64 {
    let recoveries = (old >> u32::BITS).saturating_add(1);
    (recoveries << u32::BITS) | u64::from(rand::random::<u32>())
}

/// Returns how far a new history advances the revision. It starts at the current time in microseconds, so that
/// restoring the same backup twice never reuses a revision: no cluster makes a million changes a second. If the clock
/// is evidently wrong, `random` is used instead, which makes an overlap unlikely.
fn revision_jump(revision: u64, unix_micros: u64, random: u16) -> u64 {
    let ahead = unix_micros.saturating_sub(revision);
    let is_clock_wrong = ahead <= 1 || unix_micros < EARLIEST_MICROS;
    if is_clock_wrong {
        return RECOVERY_JUMP * (1 + u64::from(random));
    }

    // The recovery's own command takes one revision.
    ahead - 1
}

/// Writes the new log and snapshot to a staging directory that has none.
pub(crate) fn write(
    staging: &DataDir,
    disk_key: &[u8; 32],
    mut recorded: consensus::RecordedState,
    voter: NodeId,
    recovery: &Recovery,
) -> Result<State, RecoverError> {
    let media = media(staging, NEW_LOG, disk_key)?;
    let incarnation = Incarnation(recovery.cluster.incarnation.into());
    let unix_micros = u64::try_from(clock::unix_millis()).unwrap_or_default().saturating_mul(1000);
    recorded.revision_jump = revision_jump(recorded.state.revision().0, unix_micros, rand::random());

    Ok(consensus::start_new_history(&media, recorded, voter, &recovery.command, incarnation)?)
}

/// Writes the `member.json` of the new history to a staging directory.
pub(crate) fn save_membership(
    staging: &DataDir,
    membership: &mut Membership,
    state: &State,
    incarnation: u64,
) -> Result<(), RecoverError> {
    let view = state.view();
    membership.incarnation = incarnation;
    membership.members = member::members(&view).iter().map(peer).collect();
    membership.removed = membership_core::removed(&view).into_iter().map(|(id, key)| Removed { id, key }).collect();
    Ok(staging.save_membership(membership)?)
}

/// Opens the log directory `name` in the data directory, with the key that encrypts it.
fn media(data_dir: &DataDir, name: &str, disk_key: &[u8; 32]) -> Result<consensus::Media, RecoverError> {
    let keys = KeyRing::new(DISK_KEY_ID, wal::Key::new(*disk_key));
    Ok(consensus::Media::new(Arc::new(FileDisk::open(&data_dir.path(name))?), keys))
}

fn with_path<T>(path: &Path, done: std::io::Result<T>) -> Result<T, RecoverError> {
    done.map_err(|source| RecoverError::Move { path: path.into(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_restore_starts_above_revisions_of_first() {
        let now = EARLIEST_MICROS + 1;
        let minute = 60_000_000;
        // The second backup is of a cluster that was itself restored a minute ago.
        for backup in [700, now - minute + 700] {
            let [first, second] = [now, now + minute].map(|time| backup + 1 + revision_jump(backup, time, 0));
            assert_eq!([first, second], [now, now + minute]);
        }
    }

    #[test]
    fn wrong_clock_still_advances_revision() {
        for (revision, clock) in [(700, 5_000_000), (EARLIEST_MICROS + 9, EARLIEST_MICROS)] {
            assert_eq!([0, 4].map(|random| revision_jump(revision, clock, random)), [RECOVERY_JUMP, 5 * RECOVERY_JUMP]);
        }
    }
}
