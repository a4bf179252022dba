//! Deletes files without following a symlink or entering a mount, which may be another disk with its own data.

pub use host_fs::{find_mount, remove_around_mounts, remove_tree as remove};
