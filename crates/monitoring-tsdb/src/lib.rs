//! A time-series store for the metrics of a node and its pods, with one file per hour. [`Store`] keeps samples on disk,
//! [`Journal`] keeps series that rarely change, and [`Block`] holds samples in memory and between nodes.
//!
//! The caller supplies the time, so there is no clock here. There is no downsampling: week-old data has full
//! resolution.

mod block;
mod encoding;
pub mod fuzz;
mod journal;
mod open_block;
mod query;
mod store;

pub use block::{Block, CorruptBlockError, Labels, Run, Sample};
pub use journal::{Journal, SubjectUpdate};
pub use query::{SampleQuery, SeriesSelector};
pub use store::{Limits, Part, Store};
