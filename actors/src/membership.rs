//! Who is a member and who votes: joining, leaving, failure detection and voter selection.

pub(crate) mod addresses;
pub(crate) mod api_access;
pub mod drain;
pub mod failure_detector;
pub(crate) mod feed_server;
pub(crate) mod heartbeats;
pub mod join;
pub mod peers;
pub mod ping;
pub mod removal;
pub(crate) mod settings;
pub mod upgrade;
pub mod voters;
