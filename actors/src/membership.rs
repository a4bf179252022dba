//! The actors that maintain the peer table and the membership feed, detect failures and choose the voters.
//!
//! The `membership` crate has joining, draining, removal, gossip, addresses and rolling upgrades.

pub mod failure_detector;
pub(crate) mod feed_server;
pub mod peers;
pub mod voters;
