//! Controllers for identities and permissions.

pub mod cluster_role_aggregation;
pub mod root_ca;
pub mod service_account;
pub mod service_account_token;
