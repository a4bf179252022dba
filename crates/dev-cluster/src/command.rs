//! Runs the subcommands and prints their results.

pub(crate) mod chaos;
pub(crate) mod dev;
