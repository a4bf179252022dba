//! Copies the data of local volumes: to and from restic repositories, and from one node to another (ADR 108).
//!
//! Everything here blocks, so callers run it with [`job::run`]. The crate knows nothing about Kubernetes or the
//! cluster's network. They are behind [`Pause`], [`Store`], [`s3::Transport`] and the streams of [`transfer`].

mod entry;
mod identity;
mod instant;
pub mod job;
pub mod key;
mod manifest;
pub mod probe;
pub mod remove;
pub mod replica;
pub mod repository;
pub mod s3;
mod scan;
mod space;
pub mod store;
#[cfg(test)]
mod testing;
pub mod transfer;
pub mod verify;
pub mod volume_dir;
mod writer;

pub use identity::Mismatch;
pub use instant::{Pause, Source};
pub use scan::disk_usage;
pub use space::{available_bytes, set_eviction_threshold};
pub use store::Store;

/// Prefixes an error's message with what was being done.
fn context(error: std::io::Error, what: impl std::fmt::Display) -> std::io::Error {
    let message = format!("{what}: {error}");
    if replica::ReceiverError::is_cause_of(&error) {
        return replica::ReceiverError::wrap(message);
    }

    std::io::Error::new(error.kind(), message)
}
