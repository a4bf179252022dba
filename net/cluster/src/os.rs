//! This machine's network stack: addresses, sockets and ping.

pub mod host;
pub mod icmp;
pub mod socket;
