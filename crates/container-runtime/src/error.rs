//! Errors of the container runtime.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use crate::ArchiveError;

/// A failed runtime operation. Retrying helps only if [`Self::is_transient`] is true.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The runtime is not responding.
    #[error("the container runtime at {socket} is not responding; is it running?")]
    Unavailable {
        /// The runtime's socket.
        socket: PathBuf,
        /// The underlying error.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// The runtime returned an error for a call.
    #[error("the container runtime failed to {call}: {message}")]
    Refused {
        /// The operation.
        call: &'static str,
        /// The runtime's error message.
        message: String,
    },
    /// No object has this ID.
    #[error("there is no {what} {id}")]
    NotFound {
        /// The kind of object, such as `container`.
        what: &'static str,
        /// The ID.
        id: String,
    },
    /// The object is in the wrong state for the request.
    #[error("{what} {id} {state}")]
    Conflict {
        /// The kind of object, such as `container`.
        what: &'static str,
        /// The ID.
        id: String,
        /// The state, such as `is not running`.
        state: &'static str,
    },
    /// The image is not present on this node.
    #[error("image {0} is not present on this node")]
    ImageMissing(String),
    /// A field of a spec is invalid.
    #[error("{field} {value:?}: {reason}")]
    Invalid {
        /// The field.
        field: &'static str,
        /// The field's value.
        value: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// The container's process could not start. The container has exited with code 128.
    #[error("the container did not start: {message}")]
    Start {
        /// The OCI runtime's error message.
        message: String,
    },
    /// An earlier call to start the container did not finish. The container has not run, and must be replaced.
    #[error("an earlier start of container {0} was interrupted")]
    Interrupted(String),
    /// The node has no runtime handler that can run the pod.
    #[error("failed to get sandbox runtime: {0}")]
    NoHandler(HandlerError),
    /// The sandbox's kernel or VM could not be started or stopped.
    #[error("pod sandbox error: {message}")]
    Sandbox {
        /// The shim's error message.
        message: String,
    },
    /// A command could not be started in a container.
    #[error("the command did not start: {message}")]
    Exec {
        /// The OCI runtime's error message.
        message: String,
    },
    /// An image archive cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// An operation on the host failed.
    #[error("cannot {action}")]
    Host {
        /// The operation.
        action: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// The reason why a RuntimeClass handler cannot run a pod.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandlerError {
    /// One of containerd's configuration files is not valid TOML.
    #[error("cannot parse {0}")]
    Config(PathBuf),
    /// One of containerd's configuration files, or a directory of its imports, exists but cannot be read.
    #[error("cannot read {path}: {reason}")]
    UnreadableConfig {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// The handler is neither configured nor installed.
    #[error(
        "no runtime for {handler:?} is configured: install {install_hint} on this node, or configure it in {config}"
    )]
    NotFound {
        /// The handler's name.
        handler: String,
        /// The binary that would provide it.
        install_hint: String,
        /// containerd's configuration file.
        config: PathBuf,
    },
    /// The pod has `hostUsers: false`, but the handler runs its own kernel.
    #[error("RuntimeClass handler {0:?} does not support user namespaces")]
    NoUserNamespaces(String),
}

impl RuntimeError {
    /// Returns whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Refused { .. } | Self::Sandbox { .. } | Self::Host { .. })
    }

    /// Returns a `map_err` function for a host operation.
    pub(crate) fn host<E: Into<io::Error>>(action: impl Into<String>) -> impl FnOnce(E) -> Self {
        let action = action.into();
        move |source| Self::Host { action, source: source.into() }
    }
}
