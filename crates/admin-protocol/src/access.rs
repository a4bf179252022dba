//! Declares who may send each admin request, and which node serves it (ADR 147).
//!
//! The matches have no wildcard arm, so a new request does not compile until it is listed here.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use volume_types::action::Action;

use crate::{KeyRequest, Operation, Request};

/// The ways in which a request may arrive. The admin socket accepts every request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The request acts on this machine or names a path on it.
    SocketOnly,
    /// The node that receives the request serves it. Through the API, that is a voter.
    Node(Operation, Effect),
    /// A voter serves the request. Other members forward it.
    Cluster(Operation, Effect),
}

/// What a request would do to a cluster that the user did not mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing, and returns no secret.
    Reads,
    /// It returns a secret or adds something, and everything keeps working.
    Adds,
    /// It can remove access, replace data or interrupt work, or it cannot be undone.
    Disrupts,
}

impl Access {
    /// Returns how a request may arrive.
    pub fn of(request: &Request) -> Self {
        use Access::{Cluster, Node, SocketOnly};
        use Effect::{Adds, Disrupts, Reads};

        match request {
            Request::Down
            | Request::Drain { .. }
            | Request::Evacuate { .. }
            | Request::Leave
            | Request::LeaveDeletingVolumes
            | Request::AdoptData(_)
            | Request::UnfenceVolume { .. }
            | Request::ImportImages { .. }
            | Request::ListImages
            | Request::RemoveImage { .. }
            // It occupies the server for as long as the client wants. A remote client polls instead.
            | Request::Status { wait_seconds: Some(_) } => SocketOnly,

            Request::Status { wait_seconds: None }
            | Request::Actors
            | Request::Applications
            | Request::NodeInfo
            | Request::Ping { .. }
            | Request::ProbeApi { .. }
            | Request::ProbePaths
            | Request::Problems => Node(Operation::GET_STATUS, Reads),
            Request::Check => Node(Operation::RUN_CHECKS, Reads),
            Request::Inspect { .. } => Node(Operation::TRACE_CONNECTION, Reads),
            Request::Snapshot => Node(Operation::MAINTAIN_MEMBERS, Adds),

            Request::CertificateNames | Request::Members | Request::PodRanges => Cluster(Operation::GET_STATUS, Reads),
            Request::DrainMember { .. } | Request::MoveLeader { .. } | Request::Uncordon { .. } => {
                Cluster(Operation::MAINTAIN_MEMBERS, Disrupts)
            }
            Request::Remove { .. } => Cluster(Operation::REMOVE_MEMBER, Disrupts),
            Request::AddPodRange { .. } => Cluster(Operation::ADD_POD_RANGE, Disrupts),

            Request::ListVolumes | Request::Volumes(_, Action::List) => Cluster(Operation::LIST_VOLUMES, Reads),
            Request::Volumes(_, Action::BackUp | Action::Verify) => Cluster(Operation::BACK_UP_VOLUMES, Adds),
            Request::Volumes(_, Action::Accept | Action::Cancel | Action::Move { .. } | Action::Restore(_))
            | Request::Volumes(_, Action::AcceptOnly(_) | Action::Failover { .. })
            | Request::AdoptBackups
            | Request::AdoptReportedData(_) => Cluster(Operation::CHANGE_VOLUMES, Disrupts),

            Request::ListTokens => Cluster(Operation::MANAGE_JOIN_TOKENS, Reads),
            Request::CreateToken { .. } | Request::CreateWorkerToken { .. } => Cluster(Operation::MANAGE_JOIN_TOKENS, Adds),
            Request::RevokeToken { .. } => Cluster(Operation::MANAGE_JOIN_TOKENS, Disrupts),

            Request::Kubeconfig { .. } | Request::KubeconfigFor { .. } => Cluster(Operation::MANAGE_KUBECONFIGS, Adds),
            Request::RevokeCertificate { .. } | Request::RevokeUser { .. } => Cluster(Operation::MANAGE_KUBECONFIGS, Disrupts),
            Request::Ui { .. } => Cluster(Operation::CREATE_DASHBOARD_TOKEN, Adds),

            Request::Rotation => Cluster(Operation::MANAGE_ROTATION, Reads),
            Request::BeginRotation | Request::FinishRotation { .. } | Request::RotateNow => {
                Cluster(Operation::MANAGE_ROTATION, Disrupts)
            }

            Request::Backup => Cluster(Operation::EXPORT_BACKUP, Adds),
            Request::BackupKey(KeyRequest::List) => Cluster(Operation::MANAGE_RECOVERY_KEYS, Reads),
            Request::BackupKey(KeyRequest::Get(_)) | Request::RecoveryKey => Cluster(Operation::MANAGE_RECOVERY_KEYS, Adds),
            Request::BackupKey(KeyRequest::Import(_) | KeyRequest::New) => Cluster(Operation::MANAGE_RECOVERY_KEYS, Disrupts),
        }
    }

    /// Returns the operation and effect of a request that the API accepts.
    pub fn through_api(self) -> Option<(Operation, Effect)> {
        match self {
            Self::SocketOnly => None,
            Self::Node(operation, effect) | Self::Cluster(operation, effect) => Some((operation, effect)),
        }
    }

    /// Returns whether other members forward the request to a voter.
    pub fn needs_voter(self) -> bool {
        matches!(self, Self::Cluster(..))
    }
}
