//! Encodes replies as HTTP responses.

pub mod cache;
pub(crate) mod compress;
pub(crate) mod indent;
pub mod render;
