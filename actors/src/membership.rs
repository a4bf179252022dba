//! Who is a member and who votes: joining, leaving, failure detection and voter selection.

pub(crate) mod addresses;
pub(crate) mod api_access;
pub mod drain;
pub mod echo;
pub(crate) mod heartbeats;
pub mod joining;
pub mod liveness;
pub mod peers;
pub mod removal;
pub(crate) mod settings;
pub(crate) mod teller;
pub mod upgrade;
pub mod voters;
