//! The life cycle of a machine: its state, and what each way of starting a node does in that state (ADR 166).

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use volume::disk::LOST_AND_FOUND;

use super::marker::NodeMarker;
use super::{
    ARCHIVE, DISK_KEY, DataDirError, IDENTITY, JOINING, MEMBERSHIP, REMOVED, STARTED_MARKER, UNFINISHED, is_inherited,
};

/// Entries that say nothing about the data in a directory. Seccomp profiles are provided by the operator.
const IGNORED: [&str; 5] = [LOST_AND_FOUND, IDENTITY, JOINING, "member.json.new", "seccomp"];

/// What a data directory and its [`NodeMarker`] say about a machine, whether or not its node is running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineState {
    /// No node has been here. Empty disks may be mounted at or in the directory.
    New,
    /// The creation of a cluster has not finished.
    Creating,
    /// A join has not finished. The cluster may have admitted the node already.
    Joining,
    /// A restore has not finished.
    Restoring,
    /// The machine is a member of a cluster, as far as it knows.
    Member,
    /// The machine is a member, but its state is gone. Usually its disk is not mounted.
    DataMissing(LastNode),
    /// The node has left its cluster.
    Left(LastNode),
    /// A member's state without its `member.json`, which operators delete to rejoin.
    FormerMember,
    /// An uninstalled node has kept its volume data.
    Uninstalled,
    /// The named entry has pods' data, but there is no trace of their node.
    OrphanedData(String),
    /// The named entry is not one that a new node may take over.
    Foreign(String),
}

/// The node that last used a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastNode {
    /// The node's name. Empty if the marker is damaged.
    pub name: String,
    /// The cluster ID.
    pub cluster: String,
    /// The file that records both.
    pub marker: PathBuf,
}

/// A command that starts a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartCommand {
    /// `mesh up`, which is also what a service manager runs.
    Up,
    /// `mesh up` with the setting `joinToken`.
    UpWithToken,
    /// `mesh join`.
    Join,
    /// `mesh join --replace`.
    Replace,
}

/// What a [`StartCommand`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// Create a cluster.
    Create,
    /// Join a cluster.
    Join,
    /// Move the former node's state out of the way, and join.
    ArchiveAndJoin,
    /// Start the existing member.
    Resume,
}

/// A command does not apply to the machine's state.
#[derive(Debug, thiserror::Error)]
#[error("{}", state.explain(data_dir))]
pub struct WrongState {
    /// The state that was found.
    pub state: MachineState,
    data_dir: PathBuf,
}

impl MachineState {
    /// Reads the state. Changes nothing.
    ///
    /// # Errors
    /// Fails if the directory exists but cannot be listed.
    pub fn read(data_dir: &Path) -> Result<Self, DataDirError> {
        let entries = entry_names(data_dir).map_err(|source| DataDirError::Io { path: data_dir.into(), source })?;
        let has = |name: &str| data_dir.join(name).exists();

        if has(MEMBERSHIP) {
            return Ok(Self::Member);
        }
        if has(UNFINISHED) {
            return Ok(Self::Restoring);
        }

        // The directory's contents were accepted before the marker was written.
        let is_accepted = has(STARTED_MARKER);
        if !is_accepted && has(DISK_KEY) {
            return Ok(Self::FormerMember);
        }

        let mut unexplained = entries.iter().filter(|name| !is_accepted && !IGNORED.contains(&name.as_str()));
        if let Some(name) = unexplained.clone().find(|name| !is_inherited(name)) {
            return Ok(Self::Foreign(name.clone()));
        }

        if let Some((path, marker)) = NodeMarker::find(data_dir) {
            let last = LastNode { name: marker.node, cluster: marker.cluster, marker: path };

            // A join may have been tried on the bare mount point. An archive shows that the disk is there.
            let is_superseded = has(JOINING) && (marker.left || has(ARCHIVE));
            if !is_superseded {
                return Ok(if marker.left { Self::Left(last) } else { Self::DataMissing(last) });
            }
        }

        if has(JOINING) {
            return Ok(Self::Joining);
        }
        if is_accepted {
            return Ok(if has(IDENTITY) { Self::Creating } else { Self::Uninstalled });
        }

        let data = unexplained.find(|name| !is_blank(&data_dir.join(name)));
        Ok(data.cloned().map_or(Self::New, Self::OrphanedData))
    }

    /// Returns whether the directory is known to hold a member that can be started.
    pub fn is_member_at(data_dir: &Path) -> bool {
        matches!(Self::read(data_dir), Ok(Self::Member))
    }

    /// Returns whether a cluster expects this machine's node to run.
    pub fn has_node(&self) -> bool {
        matches!(self, Self::Member | Self::DataMissing(_))
    }

    /// Decides what `command` does. `mesh up` also runs unattended, so it creates a cluster only if nothing suggests
    /// that the machine belongs to another one. A join is more lenient, because a cluster must accept it.
    ///
    /// # Errors
    /// Fails if the command does not apply. `data_dir` is used only for that message.
    pub fn transition(&self, command: StartCommand, data_dir: &Path) -> Result<Transition, WrongState> {
        use StartCommand::{Join, Replace, Up, UpWithToken};

        match (self, command) {
            (Self::Member, _) => Ok(Transition::Resume),
            (Self::New | Self::Creating | Self::Uninstalled, Up) => Ok(Transition::Create),
            (Self::New | Self::Creating | Self::Uninstalled | Self::Joining, UpWithToken) => Ok(Transition::Join),
            (Self::FormerMember | Self::Restoring, Replace) => Ok(Transition::ArchiveAndJoin),
            (Self::FormerMember | Self::Restoring | Self::Foreign(_), _) | (_, Up | UpWithToken) => {
                Err(WrongState { state: self.clone(), data_dir: data_dir.into() })
            }
            (_, Join | Replace) => Ok(Transition::Join),
        }
    }

    /// Returns the word that `mesh machine-state` prints for the installer and the package scripts.
    pub fn name(&self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Creating => "creating",
            Self::Joining => "joining",
            Self::Restoring => "restoring",
            Self::Member => "member",
            Self::DataMissing(_) => "data-missing",
            Self::Left(_) => "left",
            Self::FormerMember => "former-member",
            Self::Uninstalled => "uninstalled",
            Self::OrphanedData(_) => "orphaned-data",
            Self::Foreign(_) => "foreign",
        }
    }

    /// Says why no node is running in this state, and what to do next.
    pub fn explain(&self, data_dir: &Path) -> String {
        let dir = data_dir.display();
        let without_membership = |found: &str| {
            format!(
                "{dir} holds {found} but no member.json, so it is not a member of a cluster. If that file was lost, put \
                 it back. To rejoin a cluster and keep the volumes here, run `mesh join --replace`. To create a new \
                 cluster, choose another directory with --data-dir"
            )
        };

        match self {
            Self::New | Self::Uninstalled => {
                format!("{dir} holds no member of a cluster; if the node has another data directory, pass --data-dir")
            }
            Self::Creating => format!("the creation of a cluster in {dir} has not finished; repeat that command"),
            Self::Joining => format!(
                "this machine has not finished joining a cluster; run the `mesh join` command again, or `mesh up` if \
                 joinToken is set. To create a new cluster instead, first delete {}",
                data_dir.join(JOINING).display()
            ),
            Self::Restoring => format!("{dir} holds the remains of an interrupted restore: run `mesh restore` again"),
            Self::Member if data_dir.join(REMOVED).exists() => {
                format!("this node was removed from its cluster permanently: {}", after_removal(data_dir))
            }
            Self::Member => format!(
                "the node is stopped or still starting; start it with `mesh up --data-dir {dir}` and its usual flags, or \
                 with `mesh up --service` under systemd"
            ),
            Self::DataMissing(LastNode { name, cluster, marker }) => format!(
                "{dir} holds no node, but it was the data directory of node {name:?} in cluster {cluster:?}: is its disk \
                 mounted? If the data is permanently lost, run `mesh join --replace` to rejoin the cluster. To create a \
                 new cluster, delete {} and start again",
                marker.display()
            ),
            Self::Left(LastNode { name, cluster, marker }) => format!(
                "node {name:?} has left cluster {cluster:?}. To join a cluster, run `mesh join`. To create a new cluster, \
                 first delete {}",
                marker.display()
            ),
            Self::FormerMember => without_membership("a node's state"),
            Self::OrphanedData(found) => without_membership(&format!("data in {found}")),
            Self::Foreign(found) => format!(
                "{dir} holds {found} but no member.json. If that file was lost, put it back. For a new node, move \
                 {found} out of the directory, or choose another one with --data-dir"
            ),
        }
    }
}

/// Returns the next steps for a node that was removed from its cluster.
pub fn after_removal(data_dir: &Path) -> String {
    format!(
        "to join as a new node and keep the volumes, delete {} and run `mesh join --replace`. To delete its keys and \
         state instead, run `mesh leave`",
        data_dir.join(MEMBERSHIP).display()
    )
}

/// Lists a directory in alphabetical order. A missing directory is empty.
fn entry_names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Returns whether `path` is an empty directory or a newly formatted disk.
fn is_blank(path: &Path) -> bool {
    path.is_dir() && entry_names(path).is_ok_and(|names| names.iter().all(|name| name == LOST_AND_FOUND))
}

#[cfg(test)]
mod tests;
