//! How the commands ask the running node of this machine: one JSON frame each way over a socket that only its owner
//! may open. Main type: [`Request`].

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) mod api_probe;
mod backup;
pub(crate) mod client;
pub(crate) mod images;
pub(crate) mod ping;
mod pod_ranges;
mod secrets;
pub(crate) mod server;
pub(crate) mod status;
mod steer;
mod tokens;
mod trust;

/// Name of the socket in the data directory.
pub(crate) const SOCKET: &str = "mesh.sock";

/// What a command wants.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// The node's state; once it is ready, or after this many seconds.
    Status {
        /// See above.
        wait_seconds: Option<u64>,
    },
    /// The line that the next machine runs.
    CreateToken {
        /// How long it admits nodes.
        ttl_seconds: i64,
        /// Admit one node only.
        once: bool,
    },
    /// As [`Request::CreateToken`], for machines that get no right to vote. Apart from it, so that a node of an earlier
    /// release refuses it rather than giving that right.
    CreateWorkerToken {
        /// How long it admits nodes.
        ttl_seconds: i64,
        /// Admit one node only.
        once: bool,
    },
    /// All tokens.
    ListTokens,
    /// End a token.
    RevokeToken {
        /// Which.
        id: String,
    },
    /// A kubeconfig for the administrator.
    Kubeconfig {
        /// The server to name.
        server: Option<String>,
    },
    /// A kubeconfig for anybody. Apart from the administrator's, so that a node of an earlier release refuses it rather than
    /// giving all rights.
    KubeconfigFor {
        /// The server to name.
        server: Option<String>,
        /// User name; absent, the administrator's.
        user: Option<String>,
        /// Groups of that user.
        groups: Vec<String>,
        /// How long it is good; absent, a year.
        ttl_seconds: Option<i64>,
    },
    /// End all certificates of a user.
    RevokeUser {
        /// Who.
        user: String,
    },
    /// End one certificate.
    RevokeCertificate {
        /// In DER.
        certificate: Vec<u8>,
    },
    /// Put new authorities beside the old.
    BeginRotation,
    /// Why the old authorities are still needed; null where they have no successors.
    Rotation,
    /// Drop the old authorities.
    FinishRotation {
        /// Also where they are needed.
        force: bool,
    },
    /// Remove another member.
    Remove {
        /// Its name or id.
        node: String,
        /// Also where it is alive.
        force: bool,
    },
    /// Give up this node's part.
    Leave,
    /// Ask this node's pods to go, once.
    Drain {
        /// What may be lost.
        options: actors::membership::drain::Options,
    },
    /// Ask the pods of another member to go, once.
    DrainMember {
        /// Its name.
        node: String,
        /// What may be lost.
        options: actors::membership::drain::Options,
    },
    /// Let pods come to a member again.
    Uncordon {
        /// Its name.
        node: String,
    },
    /// What every member runs, and how it is.
    Members,
    /// End this process.
    Down,
    /// The cluster's state: after the answer come its bytes, in frames, then an empty frame.
    Backup,
    /// Which way a connection of a pod takes.
    Inspect {
        /// The pod, as `namespace/name`.
        from: String,
        /// What it asks, and at which port.
        to: String,
        /// As `tcp`.
        protocol: String,
    },
    /// One round of `mesh ping`.
    Ping {
        /// Name or id of a member.
        node: String,
        /// How long an answer may take.
        limit_millis: u64,
    },
    /// Take the images of an archive on this machine.
    ImportImages {
        /// The archive, absolute.
        path: PathBuf,
    },
    /// The images that containers of this node can be made from.
    ListImages,
    /// Forget an image.
    RemoveImage {
        /// Its name, in any form.
        reference: String,
    },
    /// What `mesh check` judges.
    Check,
    /// A confirmed read through the API address of each reachable member.
    ProbeApi {
        /// Probe only this node.
        only_here: bool,
    },
    /// Another node is to lead.
    MoveLeader {
        /// Its name or id; absent, the voter that is furthest.
        node: Option<String>,
    },
    /// Put this node's state on its disk.
    Snapshot,
    /// The ranges that nodes' pod ranges are cut from.
    PodRanges,
    /// One more of them.
    AddPodRange {
        /// The range.
        range: ipnet::IpNet,
        /// Prefix length of a node's part.
        node_prefix: Option<u8>,
    },
    /// The dashboard's address, with a token for it.
    Ui {
        /// The server to name.
        server: Option<String>,
        /// How long the token is good.
        ttl_seconds: i64,
    },
}

/// Answer to [`Request::Down`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Down {
    /// The node's name.
    pub(crate) name: String,
    /// The process that ends now.
    pub(crate) pid: u32,
    /// Where its data plane is found.
    pub(crate) state_dir: PathBuf,
}

/// What it gets: a value, or words for the person who asked.
pub(crate) type Answer = Result<serde_json::Value, String>;
