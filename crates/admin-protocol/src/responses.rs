//! The responses that belong to no larger topic.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The response to [`Request::NodeInfo`](super::Request::NodeInfo).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeInfo {
    /// The Kubernetes version, followed by the Mesh release.
    pub version: String,
    /// The URL of the API on this node.
    pub api_url: String,
}

/// The response to [`Request::Down`](super::Request::Down).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Down {
    /// The node's name.
    pub name: String,
    /// The ID of the process that is about to exit.
    pub pid: u32,
    /// The state directory, which holds the data plane's socket.
    pub state_dir: PathBuf,
}

/// An image, as `mesh image` prints it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// The fully qualified reference.
    pub reference: String,
    /// The manifest digest.
    pub digest: String,
    /// The total size of the stored layers.
    pub size_bytes: u64,
}

/// The snapshot that was written.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// The node's name.
    pub node: String,
    /// The index of the last log entry in the snapshot.
    pub entry: u64,
}

/// Describes a backup. The node sends it before the archive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupInfo {
    /// The cluster ID.
    pub cluster: String,
    /// The revision of the backup.
    pub revision: u64,
}

/// The generations of a cluster's keys.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Generations {
    /// The generation that new backups use.
    pub current: u32,
    /// The generations whose key must be imported before their backups can be read.
    pub lost: Vec<u32>,
}

/// The outcome of a revocation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevocationReport {
    /// The user name.
    pub user: String,
    /// The credentials that were issued directly or indirectly, and that the revocation itself left valid.
    pub issued: Vec<IssuedCredential>,
    /// Why the list may be incomplete.
    pub warnings: Vec<String>,
    /// Whether the revocation matched nothing that the cluster knows, which often means a mistyped name or a wrong file.
    #[serde(default, rename = "isUnknownUser")]
    pub is_unknown: bool,
}

/// One entry of [`RevocationReport::issued`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IssuedCredential {
    /// `certificate`, `join-token` or `session`.
    pub kind: String,
    /// The certificate's hash, or the token's ID.
    pub id: String,
    /// The user that it authenticates.
    pub user: String,
    /// The user that issued it.
    pub issued_by: String,
    /// In Unix seconds.
    pub expires: i64,
}
