//! The requests that CLI commands send to a node.
//!
//! They arrive through the admin socket, through the API, or from another member (ADR 147). Each exchange carries one
//! JSON [`Request`] and one JSON response. Both cross releases, so variants and fields are only added.

pub mod access;
pub mod members;
mod operation;
pub mod ping;
pub mod responses;
pub mod status;
pub mod trace;
pub mod volumes;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::members::DrainOptions;
pub use self::operation::Operation;
pub use self::responses::{Down, Image, NodeInfo};
use self::volumes::{Adoption, EvacuationRequest, Selector};

/// How long to wait for a response. Sized for the slowest request, which is leaving the cluster.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request from a CLI command to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Returns the node's status.
    Status {
        /// If set, first wait up to this many seconds for the node to become ready.
        wait_seconds: Option<u64>,
    },
    /// Creates a join token and returns the `mesh join` command line.
    CreateToken {
        /// How long the token is valid.
        ttl_seconds: i64,
        /// Whether the token admits only one node.
        once: bool,
    },
    /// Like [`Request::CreateToken`], for nodes that may never vote. A separate variant, so that an older node rejects
    /// the request instead of issuing an unrestricted token.
    CreateWorkerToken {
        /// How long the token is valid.
        ttl_seconds: i64,
        /// Whether the token admits only one node.
        once: bool,
    },
    /// Lists the join tokens.
    ListTokens,
    /// Revokes a join token.
    RevokeToken {
        /// The token's ID.
        id: String,
    },
    /// Issues an administrator kubeconfig.
    Kubeconfig {
        /// Overrides the server URL.
        server: Option<String>,
    },
    /// Issues a kubeconfig for any user. A separate variant, so that an older node rejects the request instead of
    /// issuing administrator credentials.
    KubeconfigFor {
        /// Overrides the server URL.
        server: Option<String>,
        /// The user name. Defaults to the administrator.
        user: Option<String>,
        /// The user's groups.
        groups: Vec<String>,
        /// How long the certificate is valid. Defaults to one year.
        ttl_seconds: Option<i64>,
    },
    /// Revokes all client certificates of a user.
    RevokeUser {
        /// The user name.
        user: String,
        /// If set, the response is a report on what the user has issued. An API client may omit it.
        issued: Option<IssuedAction>,
    },
    /// Revokes one client certificate.
    RevokeCertificate {
        /// The DER-encoded certificate.
        certificate: Vec<u8>,
        /// As in [`Request::RevokeUser`].
        issued: Option<IssuedAction>,
    },
    /// Starts a rotation by adding new CAs next to the old ones.
    BeginRotation,
    /// Returns what still depends on the old CAs, or null if no rotation is in progress.
    Rotation,
    /// Finishes a rotation by removing the old CAs.
    FinishRotation {
        /// Remove them even if they are still in use.
        force: bool,
    },
    /// Replaces the CAs and keys at once.
    RotateNow,
    /// Removes another member from the cluster.
    Remove {
        /// The member's name or ID.
        node: String,
        /// Remove it even if it is reachable.
        force: bool,
    },
    /// Removes this node from the cluster, unless it has the only copy of a volume.
    Leave,
    /// Removes this node from the cluster in any case.
    LeaveDeletingVolumes,
    /// Makes one attempt to move this node's volumes to other nodes.
    Evacuate {
        /// Whether and how to move them.
        request: EvacuationRequest,
        /// The options of the drain that follows. The node is cordoned first.
        options: DrainOptions,
    },
    /// Lists or acts on local volumes, or on the backups of the cluster's state.
    Volumes(Selector, volume_types::action::Action),
    /// Lets a volume's pods run on this node without a lease.
    UnfenceVolume {
        /// The claim's namespace.
        namespace: String,
        /// The name of the claim, or of a PersistentVolume.
        name: String,
    },
    /// Lists the local volumes and the data that no record explains.
    ListVolumes,
    /// Adopts such data.
    AdoptData(Adoption),
    /// Like [`Request::AdoptData`], from another machine.
    AdoptReportedData(ReportedAdoption),
    /// Lets the repositories of earlier incarnations expire.
    AdoptBackups,
    /// Returns the recovery key.
    RecoveryKey,
    /// Lists, creates or imports generations of the recovery key.
    BackupKey(KeyRequest),
    /// Makes one attempt to evict this node's pods.
    Drain {
        /// Which pods may be evicted despite losing data or not being recreated.
        options: DrainOptions,
    },
    /// Makes one attempt to evict another member's pods.
    DrainMember {
        /// The member's name.
        node: String,
        /// Which pods may be evicted despite losing data or not being recreated.
        options: DrainOptions,
    },
    /// Marks a member as schedulable again.
    Uncordon {
        /// The member's name.
        node: String,
    },
    /// Returns each member's version and health.
    Members,
    /// Stops the control process.
    Down,
    /// Takes a backup. The response is followed by the archive in frames, then by an empty frame.
    Backup,
    /// Traces the path of a connection from a pod.
    Inspect {
        /// The source pod, as `namespace/name`.
        from: String,
        /// The destination and port.
        to: String,
        /// The protocol, such as `tcp`.
        protocol: String,
    },
    /// Runs one round of `mesh ping`.
    Ping {
        /// The member's name or ID.
        node: String,
        /// How long to wait for a reply.
        limit_millis: u64,
    },
    /// Imports the images in an archive on this machine.
    ImportImages {
        /// The archive's absolute path.
        path: PathBuf,
    },
    /// Lists the images on this node.
    ListImages,
    /// Removes an image.
    RemoveImage {
        /// The image reference, short or fully qualified.
        reference: String,
    },
    /// Collects the state that `mesh check` evaluates.
    Check,
    /// Performs a linearizable read through the API address of each reachable member.
    ProbeApi {
        /// Probe only this node.
        only_here: bool,
    },
    /// Pings the reachable members, and returns the path to each by name.
    ProbePaths,
    /// Returns the cluster's problems.
    Problems,
    /// Returns the workloads that are down or degraded, or null if that is unknown.
    Applications,
    /// Returns the actors of both processes.
    Actors,
    /// Returns a [`NodeInfo`].
    NodeInfo,
    /// Returns the names and addresses in the API's certificate.
    CertificateNames,
    /// Transfers Raft leadership.
    MoveLeader {
        /// The new leader's name or ID. Defaults to the most up-to-date voter.
        node: Option<String>,
    },
    /// Writes a snapshot to this node's disk.
    Snapshot,
    /// Lists the cluster's pod ranges, from which each node's range is allocated.
    PodRanges,
    /// Adds a pod range.
    AddPodRange {
        /// The range to add.
        range: ipnet::IpNet,
        /// Prefix length of each node's share.
        node_prefix: Option<u8>,
    },
    /// Returns the dashboard URL with a sign-in token.
    Ui {
        /// Overrides the server URL.
        server: Option<String>,
        /// How long the token is valid.
        ttl_seconds: i64,
    },
}

impl Request {
    /// Returns the form in which this request is sent to another machine.
    pub fn without_paths(self) -> Self {
        match self {
            Self::AdoptData(adoption) => Self::AdoptReportedData(adoption.into()),
            request => request,
        }
    }
}

/// What to do with the credentials that the revoked user or certificate has issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IssuedAction {
    /// Report them, and leave them valid.
    List,
    /// Revoke them too.
    Revoke,
}

/// A request about the generations of the recovery key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum KeyRequest {
    /// Returns the generations, without their keys.
    List,
    /// Returns the text of one generation's key.
    Get(u32),
    /// Starts the next generation, and returns its number.
    New,
    /// Takes the text of a key, and returns its generation.
    Import(String),
}

/// An [`Adoption`] that can only select one of the paths that the node itself reports.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReportedAdoption {
    /// The node that holds the data.
    pub node: String,
    /// The [`path_digest`] of the data's path.
    pub path_digest: String,
    /// As in [`Adoption`].
    pub into: Option<Selector>,
    /// As in [`Adoption`].
    pub force: bool,
}

impl From<Adoption> for ReportedAdoption {
    fn from(Adoption { node, path, into, force }: Adoption) -> Self {
        Self { node, path_digest: path_digest(&path), into, force }
    }
}

/// Returns the digest that stands for a path in a [`ReportedAdoption`].
pub fn path_digest(path: &str) -> String {
    format!("sha256:{}", container_types::hex(&Sha256::digest(path)))
}

/// The response to a request: a JSON value, or an error message for the user.
pub type AdminResponse = Result<api_json::Value, String>;
