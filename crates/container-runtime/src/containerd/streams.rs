//! The standard streams of containers and of commands that run in them.

pub(super) mod attach;
pub(super) mod exec;
mod output;
pub(super) mod stdin;
pub(super) mod stdio;
