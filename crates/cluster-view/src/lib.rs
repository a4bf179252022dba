//! Presents the store and the state of the members to the pure reconcilers of the `controllers` crate.
//!
//! The controllers, the route publisher and the verdicts of workloads all read a [`snapshot::Snapshot`].

pub mod cluster_state;
mod field_index;
mod selector_index;
pub mod snapshot;
