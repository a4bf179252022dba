//! A leader's heartbeats: how often they are needed, and how they are sent and acknowledged.

pub(crate) mod activity;
pub(crate) mod quiet;
pub(crate) mod sender;
pub(crate) mod state;
