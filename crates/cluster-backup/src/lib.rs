//! Backs up and restores the cluster's state, and recovers from the loss of a quorum.
//!
//! [`backup`] writes an [`archive`], from which [`restore`] recreates the cluster. The `volume-manager` crate stores
//! archives on a schedule, as it does volumes, and [`scheduled`] reads them back. [`recover`] needs no backup.

pub mod archive;
pub mod backup;
pub mod recover;
mod removed_nodes;
pub mod restore;
pub mod s3;
pub mod scheduled;
