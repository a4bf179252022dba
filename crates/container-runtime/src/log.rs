//! Container logs: a separate logger process writes them to files, and any process can read them.
//!
//! [`LogReader`] reads a log, even while it is being written. Rotated files are not compressed.
//!
//! The files use the CRI log format:
//! <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>.

mod assemble;
mod attach_server;
mod cursor;
mod jobs;
mod line;
mod logger;
mod pump;
mod reader;
mod rotate;
mod watcher;

pub(crate) use attach_server::{HEAD_BYTES, STDERR_FRAME};
pub use container_types::log::log_path;
pub(crate) use jobs::{FIFOS, LogJobs};
pub use line::{Entry, Stream};
pub(crate) use logger::{SUBCOMMAND, logger_main};
pub(crate) use pump::LogConfig;
pub use reader::{LogError, LogReader, ReadOptions};
pub use watcher::LogWatcher;
