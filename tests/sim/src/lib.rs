//! Deterministic simulation of whole clusters on one thread in virtual time: the real store, consensus and log over a
//! simulated network and disks.
//!
//! [`run`] injects faults, heals them, and then checks the [`invariants`]. Each run has its own process, the `sim`
//! binary, in which all randomness derives from the seed. `sim <seed>` therefore repeats a run down to the last message
//! (`tests/replay.rs`). A failure prints its seed.

mod bottleneck;
mod chaos;
pub mod child;
pub mod client;
pub mod fault;
pub mod flaw;
pub mod history;
mod hosts;
pub mod invariants;
pub mod linearizable;
pub mod liveness;
pub mod machine;
mod machine_main;
pub mod network;
pub mod network_faults;
pub mod plan;
pub mod reconcilers;
pub mod recovery;
mod report;
mod stream;
pub mod trace;
pub mod watcher;
mod wire;
pub mod world;

pub use plan::{Plan, seeds};
pub use report::Report;
pub use world::run;
