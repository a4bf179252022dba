//! What an operator can request for a volume.

use serde::{Deserialize, Serialize};

/// What to do with a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Nothing.
    List,
    /// Take a backup now.
    BackUp,
    /// Read back all data of the backups.
    Verify,
    /// Move it to a node.
    Move {
        /// The node, or `None` to choose one.
        to: Option<String>,
        /// Whether to stop pods that no controller will recreate.
        force: bool,
    },
    /// Replace its content with a backup.
    Restore(RestoreOptions),
    /// Abandon a move or restore.
    Cancel,
    /// Accept its most pressing irregularities.
    Accept,
    /// Accept one irregularity. Release 0.4.0 rejects this variant.
    AcceptOnly(Acceptance),
    /// Replace a lost volume with its replica, however old that is.
    Failover {
        /// Whether the operator vouches that its pods have stopped.
        force: bool,
    },
}

/// The options of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreOptions {
    /// The node, or `None` to keep or choose one.
    pub to: Option<String>,
    /// The start of a backup's ID, or empty for the newest.
    pub backup: String,
    /// The volume whose backups are used, if it is another one.
    pub from: Option<String>,
    /// Whether to replace a volume that is in working order.
    pub force: bool,
    /// Whether to leave the content of the pod's other volumes as it is.
    pub alone: bool,
    /// Whether to take an older backup if the newest one cannot be used.
    pub allow_older: bool,
}

/// One irregularity to accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Acceptance {
    /// Use a directory that is an outdated copy or another volume's.
    Directory,
    /// Start the pods that wait after a dump was restored, or after a restore was interrupted.
    StartPods,
    /// Stop reporting the writes that failovers have lost.
    LostWrites,
    /// Stop reporting backups that have vanished.
    VanishedBackups,
    /// Let the last full backup of a nearly empty volume expire.
    NearlyEmpty,
    /// Delete the backups that damage has left incomplete.
    IncompleteBackups,
}

impl Acceptance {
    /// Returns the subcommand of `mesh volume`.
    #[must_use]
    pub fn command(self) -> &'static str {
        match self {
            Self::Directory => "use-directory",
            Self::StartPods => "start-pods",
            Self::LostWrites => "dismiss-lost-writes",
            Self::VanishedBackups => "dismiss-vanished-backups",
            Self::NearlyEmpty => "confirm-empty",
            Self::IncompleteBackups => "delete-incomplete-backups",
        }
    }
}
