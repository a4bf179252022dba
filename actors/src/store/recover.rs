//! `mesh recover`: one node of a cluster whose other voters are lost for good goes on alone. Main type: [`Survivor`].
//!
//! Runs while the node does not. The new history is written beside the old one and takes its place in one step, so that a
//! crash leaves either; the old one is kept. See `consensus::found_anew` for how the two are told apart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use membership::recover::{Recovery, RecoveryRefused, survive};
use membership::trust::{Authorities, put_secret};
use membership::{keys, member, token};
use net_cluster::ca::Profile;
use net_cluster::peers::Removed;
use net_cluster::seal::SealKey;
use net_cluster::{Identity, NodeId};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use store::{Incarnation, Op, RECOVERY_JUMP, State, View};
use wal::{FileDisk, KeyRing};

use crate::context::{request_id, unix_now};
use crate::home::{DISK_KEY, DISK_KEY_ID, FEED, Home, HomeError, LOG, Membership};
use crate::membership::joining::peer;
use crate::pki::secrets::{Secrets, SecretsError};
use crate::pki::{cluster_key, rotation};

/// Where those of the new history are written.
pub(crate) const NEW_LOG: &str = "raft.new";

/// What the folder with the old history is called afterwards, before its incarnation.
const OLD_LOG: &str = "raft.before-recovery-to";

/// The start of 2026. A clock that shows an earlier time has not been set.
const EARLIEST_MICROS: u64 = 1_767_225_600_000_000;

/// Why nothing was recovered; everything is as before.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// No node ever ran here.
    #[error("{0} holds no member of a cluster: name its data directory with --data-dir")]
    NoNode(PathBuf),
    /// The data directory.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The node's identity.
    #[error(transparent)]
    Identity(#[from] net_cluster::IdentityError),
    /// A node runs, or the disk fails.
    #[error(transparent)]
    Disk(#[from] wal::DiskError),
    /// Log or snapshot.
    #[error(transparent)]
    Record(#[from] consensus::RecoverError),
    /// The state does not allow it.
    #[error("{path} cannot be recovered from: {source}")]
    Refused {
        /// The data directory.
        path: PathBuf,
        /// Why.
        source: RecoveryRefused,
    },
    /// The secrets.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    /// A certificate could not be made.
    #[error(transparent)]
    Certificate(#[from] net_cluster::ca::CaError),
    /// The file system does not swap or move the folders.
    #[error("{path}: {source}")]
    Move {
        /// Which folder.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// What a stopped node has, and what recovering comes to.
pub struct Survivor {
    home: Home,
    identity: Identity,
    known: Membership,
    media: consensus::Media,
    recorded: consensus::Recorded,
    recovery: Recovery,
    key: Option<SealKey>,
}

impl std::fmt::Debug for Survivor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Survivor").field("name", &self.known.name).finish_non_exhaustive()
    }
}

/// What was done.
#[derive(Debug)]
pub struct Recovered {
    /// The revision that the new history starts from.
    pub revision: u64,
    /// Where the old history is kept.
    pub old: PathBuf,
}

impl Survivor {
    /// Reads what there is; changes nothing. Blocks.
    ///
    /// # Errors
    /// [`RecoverError`], also where a node runs on this data directory.
    pub fn open(data_dir: &Path) -> Result<Self, RecoverError> {
        let no_node = || RecoverError::NoNode(data_dir.into());
        if !data_dir.join(LOG).is_dir() {
            return Err(no_node());
        }
        let home = Home::open(data_dir)?;
        let known = home.membership()?.ok_or_else(no_node)?;
        let identity = Identity::load_or_create(&home.path("identity"), &mut rand::rng())?;
        let media = media(&home, LOG, &home.key(DISK_KEY)?.ok_or_else(no_node)?)?;
        let recorded = consensus::Recorded::read(&media)?;
        let view = recorded.state.view();
        let incarnation = next_incarnation(member::cluster(&view).map_or(0, |cluster| cluster.incarnation));
        let recovery = survive(&view, identity.id(), &recorded.voters, incarnation, request_id());
        let recovery = recovery.map_err(|source| RecoverError::Refused { path: data_dir.into(), source })?;
        // One that was replaced while this node was down opens nothing.
        let key = cluster_key::load(&home)?.filter(|key| Secrets::key_of(&view, key).is_some());
        Ok(Self { home, identity, known, media, recorded, recovery, key })
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        &self.known.name
    }

    /// What it comes to.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// The newest revision on this disk.
    pub fn revision(&self) -> u64 {
        self.recorded.state.revision().0
    }

    /// Entries on this disk of which it is not known whether they were ever acknowledged.
    pub fn unconfirmed(&self) -> u64 {
        self.recorded.unconfirmed
    }

    /// Whether this node voted, as far as it knew: one that did not may be far behind.
    pub fn voted(&self) -> bool {
        self.recorded.voters.contains(&self.identity.id())
    }

    /// Whether this node has the key of the cluster's secrets. Without it they are made anew: kubeconfigs, tokens of
    /// ServiceAccounts and join tokens end.
    pub fn has_secrets(&self) -> bool {
        self.key.is_some()
    }

    /// Makes this node the cluster's only voter. Blocks.
    ///
    /// # Errors
    /// [`RecoverError`]; the node goes on as before then.
    pub fn recover(mut self) -> Result<Recovered, RecoverError> {
        if self.key.is_none() {
            self.renew_secrets()?;
        }
        let Self { home, identity, mut known, media: old, recorded, recovery, .. } = self;
        let disk_key = home.key(DISK_KEY)?.ok_or_else(|| RecoverError::NoNode(home.path("")))?;
        let state = write(&home, &disk_key, recorded, identity.id(), &recovery)?;
        let kept = home.path(&format!("{OLD_LOG}-{}", recovery.cluster.incarnation));
        swap(&home.path(NEW_LOG), &home.path(LOG))?;
        drop(old);
        moved(&home.path(NEW_LOG), std::fs::rename(home.path(NEW_LOG), &kept))?;
        remember(&home, &mut known, &state, recovery.cluster.incarnation)?;
        Ok(Recovered { revision: state.revision().0, old: kept })
    }

    /// A cluster without its secrets gets new ones.
    fn renew_secrets(&mut self) -> Result<(), RecoverError> {
        let secrets = Secrets::create(&self.recovery.cluster.id, clock::system())?;
        let key = SealKey::random(&mut rand::rng());
        self.recovery.command.ops.extend(in_force(&secrets, &key, &self.recorded.state.view()));
        self.known.certificate = certificate(&secrets, &self.recovery, &self.identity)?;
        self.known.authority = secrets.node.certificate().to_vec();
        cluster_key::save(&self.home, &key)?;
        Ok(())
    }
}

/// Puts new secrets in force instead of whatever there is: members get new certificates, ServiceAccount tokens are renewed, and
/// join tokens, which pin the old authority, end.
pub(crate) fn in_force(secrets: &Secrets, key: &SealKey, view: &View) -> Vec<Op> {
    let now = Authorities { node: secrets.node.fingerprint(), since: unix_now() };
    let mut ops = vec![Op::Delete(keys::ROTATION.into()), member::put(keys::AUTHORITIES.into(), &now)];
    ops.extend(secrets.seal(key).into_iter().map(|(name, sealed)| put_secret(name, sealed)));
    ops.extend(rotation::without_next());
    ops.extend(token::tokens(view).into_iter().map(|token| Op::Delete(keys::token(&token.id))));
    ops
}

/// The voter's own certificate.
pub(crate) fn certificate(
    secrets: &Secrets,
    to: &Recovery,
    identity: &Identity,
) -> Result<Vec<u8>, net_cluster::ca::CaError> {
    let profile = Profile::Node { cluster: to.cluster.id.clone(), id: identity.id(), name: to.voter.name.clone() };
    secrets.node.issue_for(&profile, identity.key(), clock::system(), net_cluster::ca::CA_VALIDITY)
}

/// Above the old one, and told apart from that of any other recovery from the same state.
pub(crate) fn next_incarnation(old: u64) -> u64 {
    (old >> u32::BITS).saturating_add(1) << u32::BITS | u64::from(rand::random::<u32>())
}

/// How far a new history moves the revision. It starts at the present time in microseconds, so that restoring the same
/// backup twice never reuses a revision: no cluster makes a million changes a second. A clock that is evidently wrong is
/// replaced by `random`, which makes an overlap unlikely.
fn revision_jump(revision: u64, unix_micros: u64, random: u16) -> u64 {
    let ahead = unix_micros.checked_sub(revision).filter(|ahead| *ahead > 1 && unix_micros >= EARLIEST_MICROS);
    // The recovery's own command takes one revision.
    ahead.map_or(RECOVERY_JUMP * (1 + u64::from(random)), |ahead| ahead - 1)
}

/// Writes the new history beside the old one.
pub(crate) fn write(
    home: &Home,
    disk_key: &[u8; 32],
    mut recorded: consensus::Recorded,
    voter: NodeId,
    recovery: &Recovery,
) -> Result<State, RecoverError> {
    let path = home.path(NEW_LOG);
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => moved(&path, Err(error))?,
        _ => {}
    }
    let media = media(home, NEW_LOG, disk_key)?;
    let incarnation = Incarnation(recovery.cluster.incarnation.into());
    let now = u64::try_from(clock::unix_millis()).unwrap_or_default().saturating_mul(1000);
    recorded.revision_jump = revision_jump(recorded.state.revision().0, now, rand::random());
    Ok(consensus::found_anew(&media, recorded, voter, &recovery.command, incarnation)?)
}

/// What the node knows before its log is open.
pub(crate) fn remember(
    home: &Home,
    known: &mut Membership,
    state: &State,
    incarnation: u64,
) -> Result<(), RecoverError> {
    let view = state.view();
    known.incarnation = incarnation;
    known.members = member::members(&view).iter().map(peer).collect();
    known.removed = membership::removed(&view).into_iter().map(|(id, key)| Removed { id, key }).collect();
    home.save_membership(known)?;
    // It is heard anew, from the log.
    let feed = home.path(FEED);
    match std::fs::remove_file(&feed) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => moved(&feed, Err(error)),
        _ => Ok(()),
    }
}

fn media(home: &Home, name: &str, disk_key: &[u8; 32]) -> Result<consensus::Media, RecoverError> {
    let keys = KeyRing::new(DISK_KEY_ID, wal::Key::new(*disk_key));
    Ok(consensus::Media::new(Arc::new(FileDisk::open(&home.path(name))?), keys))
}

/// Each folder takes the other's name, in one step.
fn swap(new: &Path, old: &Path) -> Result<(), RecoverError> {
    let swapped = renameat2(AT_FDCWD, new, AT_FDCWD, old, RenameFlags::RENAME_EXCHANGE);
    moved(old, swapped.map_err(Into::into))?;
    let folder = old.parent().unwrap_or(old);
    moved(folder, std::fs::File::open(folder).and_then(|folder| folder.sync_all()))
}

fn moved(path: &Path, done: std::io::Result<()>) -> Result<(), RecoverError> {
    done.map_err(|source| RecoverError::Move { path: path.into(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_of_one_backup_starts_above_every_revision_of_the_first() {
        let (now, minute) = (EARLIEST_MICROS + 1, 60_000_000);
        // The second backup is of a cluster that was itself restored a minute ago.
        for backup in [700, now - minute + 700] {
            let [first, second] = [now, now + minute].map(|time| backup + 1 + revision_jump(backup, time, 0));
            assert_eq!([first, second], [now, now + minute]);
        }
    }

    #[test]
    fn a_wrong_clock_still_moves_the_revision_far_ahead() {
        for (revision, clock) in [(700, 5_000_000), (EARLIEST_MICROS + 9, EARLIEST_MICROS)] {
            assert_eq!([0, 4].map(|random| revision_jump(revision, clock, random)), [RECOVERY_JUMP, 5 * RECOVERY_JUMP]);
        }
    }
}
