//! Reads a container's env files. `kubelet-core` parses them.

use std::io::ErrorKind;
use std::path::Path;

use kubelet_core::env::file::{EnvFile, EnvFiles, FILE_BYTES_MAX, FileText};
use tracing::debug;

use crate::volumes::beneath::read_within;

/// Reads all the given files.
pub(super) async fn read(files: Vec<EnvFile>) -> EnvFiles {
    let read_all = move || files.into_iter().map(|file| (file.clone(), text(&file))).collect();
    EnvFiles(tokio::task::spawn_blocking(read_all).await.unwrap_or_default())
}

fn text(file: &EnvFile) -> FileText {
    match read_within(&file.root, Path::new(&file.path), FILE_BYTES_MAX) {
        Ok(bytes) => FileText::Read(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => FileText::Missing,
        Err(error) => {
            debug!(root = %file.root.display(), path = file.path, %error, "cannot read an env file");
            FileText::Unreadable
        }
    }
}
