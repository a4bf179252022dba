//! What containers print: written by a process of its own, kept in files, read by anyone.
//!
//! `logger_main` is what containerd starts beside a container (`binary://`); [`LogReader`] reads what it
//! wrote, also while it writes. Format: the CRI's log lines, see
//! <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>.
//! Left out: compressing rotated files.

mod assemble;
mod audience;
mod chain;
mod line;
mod logger;
mod reader;
mod rotate;
mod watcher;

pub(crate) use audience::HEAD_BYTES;
pub use container_types::log::log_path;
pub use line::{Entry, Stream};
pub use logger::{LoggerConfig, LoggerError};
pub(crate) use logger::{WORD, logger_main};
pub use reader::{LogError, LogReader, ReadOptions};
pub use watcher::LogWatcher;
