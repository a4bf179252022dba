//! Sets up and removes a pod's volumes and generated files, in `<dataDir>/pods/<uid>`. `kubelet-core` computes their
//! desired state, and `export` shows them to node agents. Functions that are not `async` block.
//!
//! Paths inside directories that containers can write to are never resolved naively; see [`beneath`].

pub(crate) mod atomic_writer;
pub mod beneath;
pub(crate) mod certificates;
pub mod cleanup;
pub(crate) mod dirs;
pub(crate) mod empty_dir;
pub(crate) mod export;
pub mod gate;
pub(crate) mod host_path;
pub mod mounts;
pub mod nfs;
pub mod persistent;
pub(crate) mod prepare;
pub(crate) mod saved_token;
mod sub_paths;
pub mod tokens;

#[cfg(test)]
mod tests;

pub use host_fs::mount_table;
