//! Cluster membership: member records, join tokens and the choice of voters.
//!
//! The crate performs no I/O. It builds [`store::Command`]s from a [`store::View`] and plans voter changes, taking time
//! and randomness as arguments. It alone defines the records under `mesh/`, whose format must stay stable.

pub mod addresses;
mod admit;
pub mod consistency_check;
pub mod decisions;
pub mod features;
pub mod fitness;
#[cfg(test)]
mod fixture;
pub mod former;
pub mod keys;
pub mod member;
pub mod ranges;
pub mod reachability;
pub mod recover;
pub mod seeds;
pub mod sites;
pub mod token;
pub mod trust;
pub mod voters;

pub use admit::{Admission, AdmissionError, Candidate, admit, bootstrap, first_pod_ranges, remove};
pub use former::removed;
pub use member::{Cluster, Member};
pub use membership_types::id::{self, KeyFingerprint, NodeId, Role, VoterPreference};
