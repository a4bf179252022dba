//! What a single container runs with: its environment, image, probes and security context.

pub mod env;
pub mod image;
pub mod probe;
pub mod security;
