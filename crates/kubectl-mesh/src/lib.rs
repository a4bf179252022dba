//! The commands that need only a kubeconfig. This crate depends on no part of the node, and builds on Linux, macOS and
//! Windows.
//!
//! Its binary is the plugin `kubectl mesh`. The `mesh` binary includes the same commands, and also lets them reach the
//! node on its own machine through [`local`].

#![expect(missing_docs, reason = "clap would print the comments of commands and flags as help")]

#[macro_use]
extern crate cli_common;

pub mod args;
pub mod command;
pub mod help;
pub mod local;
mod remote;
pub mod target;

pub use command::Command;
