//! The formats of container images: their names, manifests and archives. Needs no container runtime.

pub mod archive;
pub mod go_json;
pub mod pushed;
pub mod reference;
pub mod spec;
