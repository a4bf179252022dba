//! What containers wrote, past their end: kept, searched and asked for. Main functions: [`search`], [`keep::put_away`], [`logql::parse`].
//!
//! A node searches its own files; whoever asks all nodes merges their answers ([`Answer::merge`]). Blocking, and no clock of its own.
//! Files are the CRI's, see
//! <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>; those of containers that are gone lie
//! beside them, compressed.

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
