//! The reasons why an import or a rollback stops.

use std::io;
use std::time::Duration;

use http::StatusCode;

/// A failure. The message includes the cause and the next step.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{cluster}: {cause} ({request})")]
    Api { cluster: &'static str, request: String, cause: Box<kubeconfig_client::Error> },
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    #[error("{0} has more objects than an import can read")]
    TooManyObjects(String),
    #[error("--from names the destination itself: pass the kubeconfig of the cluster that you are leaving")]
    SameCluster,
    #[error("the import cannot start, and nothing was changed:\n  {}", .0.join("\n  "))]
    Blocked(Vec<String>),
    #[error("the source keeps running, as these would fail in Mesh; fix them or pass --skip:\n  {}", .0.join("\n  "))]
    WouldFail(Vec<String>),
    #[error("nothing was stopped. Fix each of these, or waive it with the flag in brackets:\n  {}", .0.join("\n  "))]
    Risks(Vec<String>),
    #[error("the plan changed during the copy ({0}), so the source keeps running: run the command again")]
    PlanChanged(String),
    #[error("not confirmed: type yes at the prompt, or pass --yes")]
    NotConfirmed,
    #[error("interrupted: run the same command to resume, or add --rollback to return to the source")]
    Interrupted,
    #[error("timed out after {limit:?}: {waiting_for}")]
    TimedOut { limit: Duration, waiting_for: String },

    #[error("{pod} cannot start: {cause}")]
    PodFailed { pod: String, cause: String },
    #[error("{pod}: {cause}")]
    Exec { pod: String, cause: io::Error },
    #[error("{pod} runs on {architecture}, unlike this binary: pass a --helper-image that has this release of mesh")]
    OtherArchitecture { pod: String, architecture: String },
    #[error("cannot read this binary and its libraries: {0}")]
    OwnBinary(io::Error),
    #[error("claim {claim}: {cause}")]
    Volume { claim: String, cause: Box<Error> },
    #[error("{0:?} differs after the last copy: stop the process that still writes to the volume")]
    CopyDiffers(String),
    #[error("{0} in Mesh, so the import does not overwrite its data")]
    ClaimInUse(String),

    #[error("{0} after the stop: suspend the operator, autoscaler or GitOps tool that manages it")]
    Restarted(String),
    #[error("{0}\nThe source's workloads were started again, and nothing was started in Mesh.")]
    Reverted(Box<Error>),
    #[error("{0}\nThe source is stopped. Run the same command to resume, or add --rollback to start the source again.")]
    SourceStopped(Box<Error>),
    #[error("{0}\nMesh lacks any data that it has written since. Stop it again to stay with Mesh, or add --rollback.")]
    Diverged(Box<Error>),
    #[error("{object}: {cause}\nTo continue without this object, add --skip {object}")]
    Step { object: String, cause: Box<Error> },
    #[error("the import is incomplete. Fix these in Mesh, or leave one out with --skip OBJECT:\n  {}", .0.join("\n  "))]
    Stuck(Vec<String>),
    #[error("{0}\nEverything has moved. Check the pods in Mesh, or add --rollback to start the source again.")]
    NotReady(Box<Error>),
    #[error("{0}\nIf the workloads cannot be running in Mesh, add --source-only to start the source regardless.")]
    TargetNotStopped(Box<Error>),

    #[error("another `mesh import` has taken over")]
    Superseded,
    #[error("an import {0} is unfinished: run it again without --dry-run or --copy-only, or add --rollback")]
    Unfinished(String),
    #[error("a rollback is unfinished: run the command with --rollback first")]
    UnfinishedRollback,
    #[error("the import went to the cluster at {0}: select that cluster with --kubeconfig")]
    OtherTarget(String),
    #[error("an import is rolled back as a whole: pass the same --namespace flags as for it (imports: {0})")]
    NoSuchImport(String),
    #[error("cannot use the source's Secret kube-system/{secret}: {cause}")]
    Journal { secret: String, cause: io::Error },
}

impl Error {
    /// Returns the status with which an API server rejected a request.
    pub(crate) fn code(&self) -> Option<StatusCode> {
        match self {
            Self::Api { cause, .. } => cause.code(),
            _ => None,
        }
    }

    /// Returns the message with which an API server rejected a request.
    pub(crate) fn rejection(&self) -> Option<String> {
        match self {
            Self::Api { cause, .. } if cause.code().is_some() => Some(cause.to_string()),
            _ => None,
        }
    }

    pub(crate) fn target_not_stopped(self) -> Self {
        Self::TargetNotStopped(self.into())
    }
}

/// Turns a rejection with this status into `None`.
pub(crate) fn unless<T>(code: StatusCode, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code() == Some(code) => Ok(None),
        result => result.map(Some),
    }
}
