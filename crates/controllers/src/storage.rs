//! Controllers for persistent volumes and their claims.

pub mod attach_detach;
pub mod ephemeral_volume;
pub mod persistent_volume;
pub mod storage_protection;
