//! OpenAPI documents for the served types, with upstream's names and descriptions.
//!
//! Documents are rendered on demand from the generated `schemas.txt` and from [`api::type_info`].

pub mod openapi;
mod schemas;
