//! The mounts that the runtime prepares for a container.

pub(super) mod anonymous_volumes;
pub(super) mod idmapped_mounts;
pub(super) mod image_volumes;
