//! Collects the state that the `health-checks` crate evaluates, and runs the preflight checks.
//!
//! The state comes from the running node ([`gather`]), or from a machine that is not yet a node ([`pre`]). Checks leave
//! nothing behind.

mod api_address;
mod exposure;
pub(crate) mod firewall;
pub(crate) mod gather;
pub(crate) mod machine;
pub(crate) mod pre;
mod program;
mod published;
mod sync;
