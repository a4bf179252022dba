//! The pods of this node: where they come from, what is remembered about them, and their cleanup.

pub mod checkpoint;
pub(crate) mod inventory;
pub mod orphans;
pub mod pauses;
pub mod pod_manager;
pub mod pod_queue;
pub mod pod_store;
pub mod pod_worker;
pub mod readiness;
pub(crate) mod reboot;
pub mod references;
pub(crate) mod removed_pods;
pub mod sequences;
pub mod static_pods;
pub mod sync_triggers;
pub mod teardown;
