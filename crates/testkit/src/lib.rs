//! Helpers for tests and the demo. This crate is not part of the `mesh` binary.

pub mod image;
