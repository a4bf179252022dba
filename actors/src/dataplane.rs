//! The data plane, which is a node's second process: its start and stop ([`process`]), its supervision tree and its
//! control socket.
//!
//! It runs the actors of `proxy` and `dns`. The `dataplane` crate has their shared state, and the control process's
//! side of the link.

mod actors;
pub mod process;
mod server;
mod takeover;
#[cfg(test)]
mod tests;

pub use process::Process;
