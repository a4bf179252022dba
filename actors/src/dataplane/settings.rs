//! Where a data plane finds what it needs, and why there is none. Main type: [`Settings`].

use std::path::PathBuf;

use net_pod::dataplane::LinkError;

use super::launch::LaunchError;

/// Where a data plane finds what it needs; all else it is told.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's state directory, with the socket.
    pub state_dir: PathBuf,
}

/// Why there is no data plane.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// There is one.
    #[error("a data plane runs here already ({} is locked)", .0.display())]
    Running(PathBuf),
    /// The file system said no.
    #[error("{}", path.display())]
    Io {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The socket.
    #[error(transparent)]
    Socket(#[from] LinkError),
    /// One of another build is there, and stays.
    #[error(transparent)]
    Stuck(#[from] LaunchError),
}
