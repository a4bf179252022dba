//! The reasons why the checker cannot do its work. A broken promise is a finding, not an error.

/// A failure to set up, audit or clean up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A local operation failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// An API request failed.
    #[error(transparent)]
    Api(#[from] kubeconfig_client::Error),
    /// A `mesh` command failed.
    #[error("`mesh {command}` failed: {message}")]
    Command {
        /// The arguments.
        command: String,
        /// The command's error output.
        message: String,
    },
    /// The object at this API path has a name that the checker needs.
    #[error("{0} exists, and `mesh chaos run` did not create it: rename it, or use another cluster")]
    NameTaken(String),
    /// These clients failed without a fault.
    #[error("clients fail before any fault was injected: {0}")]
    NotWorking(String),
    /// The object at this API path outlasted the cleanup.
    #[error("{0} is still being deleted")]
    NotDeleted(String),
    /// The user interrupted the run.
    #[error("interrupted")]
    Interrupted,
}
