//! Calls between members: channels, encoding, authorization and limits.

pub mod callers;
pub mod calls;
pub mod channel;
pub mod codec;
pub mod failover;
pub(crate) mod limit;
pub mod pipe;
