//! The data plane's settings and startup errors.

use std::path::PathBuf;

use net_pod::dataplane::LinkError;

use super::launch::LaunchError;

/// The data plane's directories. All other configuration comes from the control process.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's state directory, which holds the socket.
    pub state_dir: PathBuf,
    /// The file through which tests inject faults. Only test nodes have one.
    pub chaos_hooks: Option<PathBuf>,
}

/// The reason why the data plane failed to start.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// Another data plane is running.
    #[error("a data plane is already running here ({} is locked)", .0.display())]
    Running(PathBuf),
    /// A file system operation failed.
    #[error("{}", path.display())]
    Io {
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The control socket failed.
    #[error(transparent)]
    Socket(#[from] LinkError),
    /// A data plane of another build does not exit.
    #[error(transparent)]
    Stuck(#[from] LaunchError),
}
