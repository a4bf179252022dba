//! Helpers for tests, benchmarks and the demo: their images and servers, and the programs that they need on this
//! machine. This crate is not part of the `mesh` binary.

pub mod bindfs;
pub mod build;
pub mod databases;
pub mod host;
pub mod image;
pub mod interruption;
pub mod ledger;
pub mod s3;
pub mod system;
