//! Authentication and authorization as pure functions. Time, keys and stored objects are passed in as arguments.

pub mod attributes;
pub mod audit;
pub mod backup_hook;
pub mod bootstrap;
pub mod certificate;
pub mod config_file;
pub mod decision;
pub mod exposure;
pub mod impersonate;
pub mod k3s_compat;
pub mod node;
pub mod oidc;
pub mod pod_security;
pub mod rbac;
pub mod review;
pub mod token;
pub mod webhook;

pub use api::user;
pub use attributes::{Attributes, RequestInfo};
pub use decision::{Authorizer, AuthzResult, Chain, Decision};
pub use user::User;
