//! Controllers for identities and permissions.

pub mod api_trust_bundle;
pub mod cluster_role_aggregation;
pub mod pod_certificate_cleaner;
pub mod root_ca;
pub mod service_account;
pub mod service_account_token;
