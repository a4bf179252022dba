//! Container images: pull credentials, who may use a pulled image, and garbage collection.

pub mod active_pulls;
pub mod credential_providers;
pub mod image_gc;
pub mod pull_records;
