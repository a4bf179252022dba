//! Calls between Raft nodes: the clients, the servers and their timeouts.

pub(crate) mod calls;
pub(crate) mod peers;
pub(crate) mod rpc;
pub(crate) mod sending;
pub(crate) mod service;
pub(crate) mod stalls;
pub(crate) mod transfer;
