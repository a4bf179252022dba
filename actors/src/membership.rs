//! Cluster membership: joining, draining and removal, member addresses and settings, failure detection, voter
//! selection, the membership feed and rolling upgrades.

pub(crate) mod addresses;
pub(crate) mod api_access;
pub(crate) mod clocks;
pub mod drain;
pub mod duplicate;
pub mod failure_detector;
pub(crate) mod feed_server;
pub mod gossip;
pub mod join;
pub(crate) mod member_record;
pub mod paths;
pub mod peers;
pub mod ping;
pub(crate) mod quorum;
pub(crate) mod range_conflicts;
pub(crate) mod reachability;
pub mod removal;
pub(crate) mod settings;
pub mod upgrade;
pub mod voters;
