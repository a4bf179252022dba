//! Backs up, moves and restores local volumes (ADR 108). Scheduled backups of the cluster's state run like those of a
//! volume, with the archive that the `cluster-backup` crate provides.
//!
//! [`leader`] executes the plans of the `volume-core` crate by sending tasks to nodes. [`node`] runs those tasks with
//! the `volume` crate. [`requests`] serves the operator's commands, and [`removal`] deletes the data of a released
//! volume. [`lease`] keeps a volume that can fail over from having two writers.

mod inventory;
pub mod leader;
pub mod lease;
pub mod node;
mod placement;
pub mod records;
pub mod recovery;
pub mod removal;
pub mod requests;
mod snapshots;
mod span;
mod survey;
mod wire;

pub use self::inventory::InventoryReader;
pub use self::lease::Leases;
pub use self::node::TaskRunner;
pub use self::requests::evacuation::Evacuator;
pub use self::survey::SurveyClient;
