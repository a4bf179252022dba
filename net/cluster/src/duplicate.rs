//! Finds another running machine that has this node's key, such as the original of a cloned virtual machine (ADR 117).
//!
//! The node sends a challenge to its own recorded addresses. It also gives the challenge to other members, the
//! *witnesses*, which pass it to the machine that they reach under the node's ID. Only a holder of the key can respond.

mod challenge;
mod search;
mod serve;
#[cfg(test)]
mod tests;

pub(crate) use challenge::{CHALLENGE, FORWARD_CHALLENGE};
pub use search::{Duplicate, Search};
pub(crate) use serve::Detector;
