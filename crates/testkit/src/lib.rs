//! Helpers for tests and the demo. This crate is not part of the `mesh` binary.

pub mod bindfs;
pub mod databases;
pub mod image;
pub mod ledger;
pub mod s3;
