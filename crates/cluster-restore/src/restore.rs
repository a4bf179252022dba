//! Implements `mesh restore`: recreates a cluster from a backup, as a single node in an empty data directory.
//!
//! To its users it is the same cluster. The backup contains the keys, so kubeconfigs, ServiceAccount tokens and join
//! tokens stay valid unless new CAs are requested. The former members are removed and permanently rejected.
//!
//! Files are written to a staging directory and then moved into place, `member.json` last, so an interrupted restore
//! does not leave a usable node (see [`UNFINISHED`]).

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use membership_core::member;
use membership_core::recover::{Recovery, RecoveryError, restore};
use net_cluster::Identity;
use net_cluster::seal::SealKey;
use node_base::config::Config;
use node_base::config::member::{NameError, first_member, node_name};
use node_base::data_dir::state::MachineState;
use node_base::data_dir::{
    CLUSTER_KEY, DISK_KEY, DataDir, LOG, MEMBERSHIP, MEMBERSHIP_VERSION, Membership, NEW_LOG, UNFINISHED, former_node,
};
use node_base::handles::request_id;
use node_base::secrets::{Secrets, SecretsError};
use pki::recovery_key;
use store::State;
use wal::{DiskError, FileDisk};

use crate::recover::{self, RecoverError, certificate, next_incarnation, replace_secrets_ops, save_membership};
use crate::removed_nodes;
use cluster_backup::archive::{self, ArchiveError};
use cluster_backup::backup::Header;

/// Read buffer size.
const READ_BYTES: usize = 1 << 20;

/// An error during a restore.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup file is invalid.
    #[error("{path} cannot be restored: {source}")]
    Archive {
        /// Path of the backup.
        path: PathBuf,
        /// The reason.
        source: ArchiveError,
    },
    /// The backup's feature level is newer than this binary supports.
    #[error(
        "{path} is from a cluster with feature level {level}, and this release supports up to {ours}: restore \
         it with release {release} or later"
    )]
    Level {
        /// Path of the backup.
        path: PathBuf,
        /// The backup's feature level.
        level: u32,
        /// The highest level that this binary supports.
        ours: u32,
        /// The release that wrote the backup.
        release: String,
    },
    /// The backup is intact but contains no cluster.
    #[error("{path} cannot be restored: {source}")]
    Refused {
        /// Path of the backup.
        path: PathBuf,
        /// The reason.
        source: RecoveryError,
    },
    /// The data directory holds a member.
    #[error(
        "{0} is not empty: it holds a member of a cluster. If an earlier restore created it, that restore is complete; \
         start the node with `mesh up`. Otherwise choose another directory with --data-dir. To restore over a former \
         member and keep its volumes, stop it and delete only its member.json"
    )]
    Member(PathBuf),
    /// A node is running on the data directory, although its `member.json` is gone.
    #[error("a node is still running on {0}: stop it first; nothing was changed")]
    Running(PathBuf),
    /// The data directory holds files that are not a node's.
    #[error("{path} is not empty (it holds {found}): choose another directory with --data-dir")]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
        /// One of the entries found in it.
        found: String,
    },
    /// An I/O error on the data directory or the backup.
    #[error("{path}: {source}")]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The new node has no valid name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] node_base::data_dir::DataDirError),
    /// The node's identity could not be created.
    #[error(transparent)]
    Identity(#[from] net_cluster::IdentityError),
    /// The node's certificate could not be issued.
    #[error(transparent)]
    Certificate(#[from] net_cluster::ca::CaError),
    /// The cluster's secrets could not be read or created.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    /// The new Raft log could not be written.
    #[error(transparent)]
    History(#[from] RecoverError),
}

/// A verified backup and an empty data directory, ready to be restored.
pub struct Restore {
    header: Header,
    state: State,
    recovery: Recovery,
    identity: Identity,
    data_dir: DataDir,
    into: PathBuf,
}

impl std::fmt::Debug for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restore").field("header", &self.header).finish_non_exhaustive()
    }
}

impl Restore {
    /// Reads the backup and creates the new node's identity. Calls `progress` with the byte count of each read. Blocks.
    ///
    /// # Errors
    /// See [`RestoreError`]. Nothing was deleted.
    pub fn open(path: &Path, config: &Config, progress: impl FnMut(u64)) -> Result<Self, RestoreError> {
        let into = &config.data_dir;
        check_state(into)?;

        let name = node_name(config)?;
        let (header, state) = load(path, progress)?;
        let view = state.view();
        let rejected = |source| RestoreError::Refused { path: path.into(), source };
        let cluster = member::cluster(&view).ok_or_else(|| rejected(RecoveryError::NoCluster))?;

        // Reading a large backup takes long enough for a node to start.
        check_state(into)?;
        with_path(into, former_node::archive(into))?;

        // The next steps may fail for lack of disk space. In that case, leave only the empty directory.
        let data_dir = DataDir::open(&into.join(UNFINISHED)).inspect_err(|_| discard(into))?;
        let identity = Identity::load_or_create(&data_dir.path("identity"), &mut rand::rng());
        let identity = identity.inspect_err(|_| discard(into))?;

        let voter = first_member(config, &identity, &cluster, &name);
        let recovery = restore(&view, voter, next_incarnation(cluster.incarnation), request_id()).map_err(rejected);
        let mut recovery = recovery.inspect_err(|_| discard(into))?;
        removed_nodes::save_settings(&view, &mut recovery);

        Ok(Self { header, state, recovery, identity, data_dir, into: into.clone() })
    }

    /// Returns the backup's metadata.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the planned restore.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Adds a write to the restored state.
    pub fn add(&mut self, op: store::Op) {
        self.recovery.command.ops.push(op);
    }

    /// Makes the data directory that of the cluster's only member, and returns its starting revision. With
    /// `new_authorities`, all earlier credentials become invalid, including those in the backup. Blocks.
    ///
    /// # Errors
    /// See [`RestoreError`]. No node starts in the data directory after a failure, unless only the cleanup after
    /// moving `member.json` into place has failed.
    pub fn restore(self, new_authorities: bool) -> Result<u64, RestoreError> {
        let data_dir = self.data_dir.clone();
        let into = self.into.clone();
        let action =
            recover::audit_action("restore", &self.recovery, new_authorities).with("revision", self.header.revision);

        let revision = self.write(new_authorities).inspect_err(|_| discard(&into))?;

        // The event comes first, so that no interruption leaves a restored node without it.
        node_base::audit::spool::append(&into, action);
        move_into_place(&data_dir, &into)?;
        Ok(revision)
    }

    /// Writes the keys, the Raft log and `member.json` to the staging directory, and returns the starting revision.
    fn write(self, new_authorities: bool) -> Result<u64, RestoreError> {
        let Self { header, state, mut recovery, identity, data_dir, .. } = self;
        // With new CAs, the node encrypts the recovery key again from this file.
        if let Some(key) = recovery_key::open(&state.view(), &SealKey::from_bytes(header.cluster_key)) {
            data_dir.write(recovery_key::FILE, format!("{}\n", key.expose()).as_bytes())?;
        }

        let (key, secrets) = if new_authorities {
            let key = SealKey::random(&mut rand::rng());
            let secrets = Secrets::create(&recovery.cluster.id, clock::system())?;
            recovery.command.ops.extend(replace_secrets_ops(&secrets, &key, &state.view()));
            (key, secrets)
        } else {
            let key = SealKey::from_bytes(header.cluster_key);
            let secrets = Secrets::open(&state.view(), &key)?;
            (key, secrets)
        };

        data_dir.save_key(CLUSTER_KEY, &key.to_bytes())?;
        let disk_key = SealKey::random(&mut rand::rng()).to_bytes();
        data_dir.save_key(DISK_KEY, &disk_key)?;

        let recorded = consensus::RecordedState::of(state);
        let state = recover::write(&data_dir, &disk_key, recorded, identity.id(), &recovery)?;

        let mut membership = Membership {
            version: MEMBERSHIP_VERSION,
            cluster: recovery.cluster.id.clone(),
            incarnation: recovery.cluster.incarnation,
            name: recovery.voter.name.clone(),
            certificate: certificate(&secrets, &recovery, &identity)?,
            authority: secrets.node.certificate().to_vec(),
            members: Vec::new(),
            removed: Vec::new(),
        };
        save_membership(&data_dir, &mut membership, &state, recovery.cluster.incarnation)?;
        Ok(state.revision().0)
    }
}

/// A summary of a restorable backup.
#[derive(Debug)]
pub struct Verified {
    /// The backup's metadata.
    pub header: Header,
    /// Number of Kubernetes objects.
    pub objects: usize,
    /// Names of the members at the time of the backup.
    pub members: Vec<String>,
}

/// Reads a backup as a restore would, including decrypting its secrets, and changes nothing. `progress` is as in
/// [`Restore::open`]. Blocks.
///
/// # Errors
/// Returns the reason why the backup could not be restored.
pub fn verify(path: &Path, progress: impl FnMut(u64)) -> Result<Verified, RestoreError> {
    let (header, state) = load(path, progress)?;
    let view = state.view();
    if member::cluster(&view).is_none() {
        return Err(RestoreError::Refused { path: path.into(), source: RecoveryError::NoCluster });
    }
    Secrets::open(&view, &SealKey::from_bytes(header.cluster_key))?;

    let members = member::members(&view).into_iter().map(|member| member.name).collect();
    let internal = [
        membership_core::keys::ALL,
        apiserver::saved_nodes::PREFIX,
        node_base::handles::HOST_CLAIMS,
        image_sharing::records::PREFIX,
        node_base::handles::local_volumes::RECORDS,
    ];
    let objects = view.len() - internal.iter().map(|prefix| view.count(prefix, None)).sum::<usize>();
    Ok(Verified { header, objects, members })
}

/// Moves the staged files into the data directory. `member.json` goes last, because it marks the directory as a node's.
fn move_into_place(data_dir: &DataDir, into: &Path) -> Result<(), RestoreError> {
    // The former node's recovery key may be newer than the backup's.
    recovery_key::preserve_file(&DataDir::open(into)?)?;

    let moves = [
        ("identity", "identity"),
        (CLUSTER_KEY, CLUSTER_KEY),
        (DISK_KEY, DISK_KEY),
        (recovery_key::FILE, recovery_key::FILE),
        (NEW_LOG, LOG),
    ];
    for (from, to) in moves {
        // Not every backup has a recovery key.
        if from == recovery_key::FILE && !data_dir.path(from).exists() {
            continue;
        }
        with_path(into, std::fs::rename(data_dir.path(from), into.join(to)))?;
    }

    // A power cut must not leave `member.json` without the other files.
    let sync = || with_path(into, File::open(into).and_then(|dir| dir.sync_all()));
    sync()?;
    with_path(into, std::fs::rename(data_dir.path(MEMBERSHIP), into.join(MEMBERSHIP)))?;

    with_path(into, std::fs::remove_dir(data_dir.path("")))?;
    sync()
}

/// Rejects a data directory that holds a member, a running node, or files that are not a node's.
fn check_state(path: &Path) -> Result<(), RestoreError> {
    match MachineState::read(path)? {
        MachineState::Member => return Err(RestoreError::Member(path.into())),
        MachineState::Foreign(found) => return Err(RestoreError::NotEmpty { path: path.into(), found }),
        _ => {}
    }

    // A running node locks its log. Other errors do not count, because a log on a failed disk is a reason to restore.
    let log = path.join(LOG);
    if log.is_dir() && matches!(FileDisk::open(&log), Err(DiskError::Locked { .. })) {
        return Err(RestoreError::Running(path.into()));
    }
    Ok(())
}

/// Deletes the staging directory. If that fails, the remains keep a node from starting, with an error that says so.
fn discard(into: &Path) {
    let _ = std::fs::remove_dir_all(into.join(UNFINISHED));
}

/// Reads the file twice: first to verify its checksum and feature level, then to load its content.
fn load(path: &Path, progress: impl FnMut(u64)) -> Result<(Header, State), RestoreError> {
    let failed = |source| RestoreError::Archive { path: path.into(), source };
    let mut source = ProgressReader { from: with_path(path, File::open(path))?, progress };
    let header = archive::read(BufReader::with_capacity(READ_BYTES, &mut source), |_| Ok(())).map_err(failed)?;

    let level = header.feature_level;
    let ours = membership_core::features::NEWEST;
    if level > ours {
        return Err(RestoreError::Level { path: path.into(), level, ours, release: header.release });
    }

    with_path(path, source.from.rewind())?;
    let mut state = store::Restore::default();
    let take = |chunk: &[u8]| state.push(chunk).map_err(|error| error.to_string());
    archive::read(BufReader::with_capacity(READ_BYTES, source), take).map_err(failed)?;

    let state = state.finish();
    let state = state.map_err(|error| failed(ArchiveError::Damaged { at: 0, why: error.to_string() }))?;
    Ok((header, state))
}

/// A reader that reports its progress.
struct ProgressReader<F> {
    from: File,
    progress: F,
}

impl<F: FnMut(u64)> Read for ProgressReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        (self.progress)(length as u64);
        Ok(length)
    }
}

fn with_path<T>(path: &Path, result: io::Result<T>) -> Result<T, RestoreError> {
    result.map_err(|source| RestoreError::Io { path: path.into(), source })
}
