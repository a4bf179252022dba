//! Creates a container's prerequisites: its `/etc` files, termination log and `subPath` mounts.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use kubelet_core::step::Prepare;
use nix::fcntl::OFlag;
use tracing::debug;

use super::mounts::blocking;
use super::sub_paths;

/// Creates the prerequisites in order.
///
/// # Errors
/// Returns the first failure.
pub async fn all(prepare: Vec<Prepare>) -> Result<(), String> {
    blocking(move || prepare.iter().try_for_each(one)).await
}

fn one(prepare: &Prepare) -> io::Result<()> {
    match prepare {
        Prepare::File { path, text, mode } => file(path, text, *mode),
        Prepare::SubPath { root, path, pin, error_message } => sub_paths::pin(root, path, pin).map_err(|error| {
            debug!(root = %root.display(), path = %path.display(), %error, "cannot mount a subPath");
            io::Error::other(error_message.clone())
        }),
    }
}

/// Writes a file in place, so that containers that have it mounted see the change. They may have written to it, so only
/// enough is read to detect a difference.
fn file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = options.custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits()).open(path)?;
    let mut existing = Vec::new();
    (&file).take(text.len() as u64 + 1).read_to_end(&mut existing)?;
    if existing != text.as_bytes() {
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(text.as_bytes())?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_overwritten_whatever_it_contained() {
        let dir = tempfile::tempdir().unwrap();
        let (path, outside) = (dir.path().join("pod/etc-hosts"), dir.path().join("outside"));
        file(&path, "one\n", 0o644).unwrap();
        for existing in ["", "one\n", "two\n", "one\ntwo\n"] {
            fs::write(&path, existing).unwrap();
            file(&path, "one\n", 0o644).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "one\n");
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o644);
        fs::write(&outside, "kept").unwrap();
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&outside, &path).unwrap();
        assert!(file(&path, "one\n", 0o644).is_err());
        assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
    }
}
