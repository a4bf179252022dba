//! Controllers for the API itself: registration, quotas and the deletion of objects of any kind.

pub mod api_registration;
pub mod custom_resource_definition;
pub mod event_ttl;
pub mod garbage_collector;
pub mod namespace;
pub mod resource_quota;
pub mod storage_version_migration;
