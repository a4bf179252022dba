//! What a machine and its pods used, as it was: figures by their labels, a file an hour. Main types: [`Store`] on disk, [`Journal`]
//! for what seldom changes, [`Block`] in memory and between nodes.
//!
//! Whoever looks hands in the time: there is no clock here. Nothing is thinned out: what is a week old is as exact as what is new.

mod block;
mod choice;
pub mod fuzz;
mod journal;
mod numbers;
mod store;

pub use block::{Block, DamagedError, Figure, Labels, Run};
pub use choice::{Choice, Question};
pub use journal::{Journal, Told};
pub use store::{Limits, Part, Store};
