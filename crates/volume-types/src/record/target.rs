//! The part of a record about repositories and their backups.

use serde::{Deserialize, Serialize};

/// Where a repository is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Location {
    /// On the member with this name.
    Peer(String),
    /// Below this URL.
    S3(String),
}

impl Location {
    /// Returns the member's name, or `None` for S3.
    #[must_use]
    pub fn peer(&self) -> Option<&str> {
        match self {
            Self::Peer(name) => Some(name),
            Self::S3(_) => None,
        }
    }

    /// Returns whether the location is a bucket.
    pub fn is_s3(&self) -> bool {
        matches!(self, Self::S3(_))
    }
}

impl Default for Location {
    fn default() -> Self {
        Self::Peer(String::new())
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Peer(name) => write!(f, "node {name}"),
            Self::S3(_) => f.write_str("S3"),
        }
    }
}

/// One copy of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// Where it was last seen.
    pub location: Location,
    /// Its path, which identifies the volume, the owner and the key wherever the repository is.
    pub path: String,
}

/// The volume's repository in one location.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Target {
    /// Where it is.
    pub location: Location,
    /// Its path below the cluster's directory.
    pub path: String,
    /// When it was last chosen, or when it was retired.
    pub since: i64,
    /// Whether it no longer gets scheduled backups.
    pub is_retired: bool,
    /// The backups when it was last listed, oldest first.
    pub backups: Vec<Backup>,
    /// When its first backup was complete.
    pub first_saved_at: i64,
    /// When the last backup started.
    pub attempted_at: i64,
    /// When the last backup ended.
    pub finished_at: i64,
    /// Why the last backup failed.
    pub failure: Option<String>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// How long the last successful backup paused the pods.
    pub pause_millis: u64,
    /// When it was last checked, successfully or not.
    pub checked_at: i64,
    /// When data was last read back successfully.
    pub verified_at: Option<i64>,
    /// Why the last verification failed.
    pub verify_failure: Option<String>,
    /// The slice of its data that the next verification reads.
    pub next_slice: u32,
    /// The damage that was found, until a backup has repaired it.
    pub damage: Option<String>,
    /// The IDs of the backups that lack data even after that repair.
    pub incomplete: Vec<String>,
    /// The value of the record's `backup_requests` that the last backup served.
    pub backup_requests: u64,
    /// The value of the record's `verify_requests` that the last verification served.
    pub verify_requests: u64,
    /// The cluster's uptime when it was retired.
    pub retired_uptime: Option<i64>,
    /// Whether `backups` may be out of date.
    pub needs_listing: bool,
    /// When a listing was last attempted.
    pub listed_at: i64,
    /// Why the last listing failed.
    pub listing_failure: Option<String>,
    /// For an S3 location that is no longer configured, the location that was searched in its place.
    pub searched: Option<Location>,
    /// The IDs of expired backups that are still to be removed.
    pub expired: Vec<String>,
    /// When a removal or a handover last failed.
    pub upkeep_failed_at: i64,
    /// Why it failed.
    pub upkeep_failure: Option<String>,
}

impl Target {
    /// Returns its location and path.
    #[must_use]
    pub fn repository(&self) -> Repository {
        Repository { location: self.location.clone(), path: self.path.clone() }
    }

    /// Returns whether this target's backups are in that repository.
    pub fn is(&self, repository: &Repository) -> bool {
        self.location == repository.location && self.path == repository.path
    }

    /// Returns whether the target has the backup with this ID.
    pub fn has(&self, id: &str) -> bool {
        self.backups.iter().any(|backup| backup.id == id)
    }

    /// Makes the leader list the repository again.
    pub fn request_listing(&mut self) {
        self.needs_listing = true;
        self.listing_failure = None;
    }
}

/// One backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    /// restic's snapshot ID.
    pub id: String,
    /// When it was started.
    pub time: i64,
    /// The total size of its files.
    pub bytes: u64,
    /// The VolumeSnapshotContent that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// Orders the backups of a volume, whatever the clock says. It starts from the store's revision.
    pub sequence: u64,
    /// The cluster's uptime when it was taken. Release 0.2.0 did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime: Option<i64>,
    /// Is the same for the backups that were captured together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instant: Option<String>,
    /// The other volumes that were captured at that instant.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub companions: Vec<String>,
    /// Whether it holds only the directory `backup-path`. Release 0.2.0 did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_dump: Option<bool>,
    /// Whether Mesh took it between two regular ones. It then displaces no other, and lasts only until the next.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interim: bool,
}

impl Backup {
    /// Returns a key that sorts backups from oldest to newest. Only those of release 0.2.0 share a sequence number.
    #[must_use]
    pub fn order(&self) -> (u64, i64) {
        (self.sequence, self.time)
    }
}
