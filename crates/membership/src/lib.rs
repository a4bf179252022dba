//! The I/O half of `membership-core`: joining, draining and removal, gossip, member addresses and reachability, clock
//! checks and rolling upgrades.
//!
//! The actors that maintain the peer table, detect failures and choose the voters are in `actors/src/membership`.

pub mod addresses;
pub mod api_access;
pub mod api_port;
pub mod clocks;
pub mod drain;
pub mod duplicate;
pub mod gossip;
pub mod join;
pub mod member_record;
pub mod ping;
pub mod presence;
pub mod quorum;
pub mod range_conflicts;
pub mod reachability;
pub mod removal;
pub mod settings;
pub mod upgrade;
