//! Retains and searches container logs, including those of deleted containers. See [`search`] and [`logql::parse`].
//!
//! Each node searches its own files, and the caller merges the results of all nodes with [`SearchResult::merge`]. These
//! functions block and do not read the clock. Files are in the [CRI
//! format](https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md). The logs of
//! deleted containers are archived next to them, compressed.

pub mod audit;
pub mod count;
mod entry;
pub mod events;
mod files;
pub mod labels;
pub mod level;
pub mod logql;
pub mod pipeline;
mod query;
mod result;
pub mod retention;
mod search;
mod select;

pub use api::matcher::{Matcher, Operator};
pub use entry::Assembler;
pub use files::{LiveLogs, live_logs};
pub use query::{Creation, Filter, LogQuery, LogQueryError};
pub use result::{Line, SearchResult, Source};
pub use search::{LINES_MAX, search};
pub use select::LogMatcher;
