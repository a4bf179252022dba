//! Retains and searches container logs, including those of deleted containers. See [`search`] and [`logql::parse`].
//!
//! Each node searches its own files, and the caller merges the results of all nodes with [`SearchResult::merge`]. These
//! functions block and do not read the clock. Files are in the [CRI
//! format](https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md). The logs of
//! deleted containers are archived next to them, compressed.

mod answer;
pub mod count;
mod entry;
pub mod events;
mod files;
pub mod keep;
pub mod labels;
pub mod level;
pub mod logql;
mod question;
mod search;
mod select;

pub use answer::{Answer, Line, Source};
pub use api::matcher::{Matcher, Operator};
pub use entry::Assembler;
pub use files::{Written, written};
pub use question::{Creation, Filter, Question, QuestionError};
pub use search::{LINES_MAX, search};
pub use select::Sieve;
