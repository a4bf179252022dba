//! Backs up, moves and restores local volumes, and backs up the cluster's state (ADR 108).
//!
//! `leader` executes the plans of the `volume-core` crate by sending tasks to nodes. `node` runs those tasks with the
//! `volume` crate. [`requests`] serves the operator's commands, and [`recovery`] reads a backup without a cluster.
//! `lease` keeps a volume that can fail over from having two writers.

mod inventory;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod node;
mod placement;
pub(crate) mod records;
pub mod recovery;
pub mod requests;
pub(crate) mod s3;
mod snapshots;
mod span;
mod survey;
mod wire;

pub use self::inventory::InventoryReader;
pub(crate) use self::inventory::{controller_of, node_of};
pub use self::lease::Leases;
pub(crate) use self::node::TaskRunner;
pub use self::requests::evacuation::Evacuator;
pub use self::survey::SurveyClient;
