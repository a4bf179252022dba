//! OpenAPI documents for the served types, with upstream's names and descriptions.
//!
//! This is the only crate that depends on k8s-openapi, which is large and not needed on the request path. Documents are
//! rendered on demand from the schemas of k8s-openapi and from [`api::type_info`].

pub mod openapi;
mod schemas;

pub use schemas::ROWS as KINDS_WITH_SCHEMA;
