//! Runs the tasks of `volume-core` on a node's disk, with the tools of `volume-data` (ADR 108).
//!
//! Everything here blocks. Pods, the network and the repositories' encoding are behind [`Host`], so the model test in
//! `tests/model` runs this code and the planner together.

mod backup;
mod detach;
pub mod disk;
pub mod erase;
mod host;
mod identity;
mod replica;
mod run;
mod share;
pub mod tags;
pub mod trash;

pub use host::{Capture, Hook, Host, PauseLimit};
pub use replica::open_replicas;
pub use run::{Request, run};
pub use share::Share;
