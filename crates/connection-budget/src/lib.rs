//! Shares a listener's memory and file descriptors fairly between client addresses (ADR 131).
//!
//! A listener accepts every connection and gets a [`Permit`] for it from its [`Budget`]. The connection charges what it
//! holds to that permit. When the budget is exceeded, some connections are *shed*: their tasks wake up and close them.

mod budget;
mod cost;
pub mod http;
mod permit;
mod process_limits;
mod report;
mod source;
mod victims;

pub use budget::{Budget, Share};
pub use cost::Cost;
pub use permit::{Busy, Charge, Permit};
pub use process_limits::{address_space_limit, raise_open_file_limit};
pub use report::{ShedCount, shed_counts, shed_samples, wait_for_shedding};
pub use source::Source;
