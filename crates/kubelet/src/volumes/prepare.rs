//! Creates a container's prerequisites: its `/etc` files, termination log, `subPath` mounts and mount points.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use kubelet_core::observed::NodeInfo;
use kubelet_core::step::Prepare;
use kubelet_core::volume::HOSTS_FILE;
use nix::fcntl::OFlag;
use tracing::warn;

use super::dirs::{self, WORLD_READABLE};
use super::{atomic_writer, export, host_path, sub_paths};

/// Creates the prerequisites in order.
pub(crate) fn create_all(node: &NodeInfo, uid: &str, prerequisites: &[Prepare]) -> io::Result<()> {
    for prerequisite in prerequisites {
        create(prerequisite)?;

        if let Prepare::File { path, text, .. } = prerequisite
            && path.ends_with(HOSTS_FILE)
        {
            export::add_pod(node, uid, Some(text));
        }
    }

    Ok(())
}

fn create(prerequisite: &Prepare) -> io::Result<()> {
    match prerequisite {
        Prepare::File { path, overwrite: false, .. } if path.exists() => Ok(()),
        Prepare::File { path, text, mode, .. } => write_file(path, text, *mode),
        Prepare::HostPath(path) => host_path::create_dir_if_missing(path),
        Prepare::SubPath { root, path, pin, error_message } => sub_paths::pin(root, path, pin).map_err(|error| {
            warn!(%error, volume = %root.display(), sub_path = %path.display(), "cannot mount a subPath");
            io::Error::other(error_message.clone())
        }),
        Prepare::MountPoint { root, path, source } => create_mount_point(root, path, source)
            .map_err(|error| io::Error::other(format!("cannot create the nested mount point {path:?}: {error}"))),
    }
}

/// Writes a file in place, so that containers that have it mounted see the change. They may have written to it, so only
/// enough is read to detect a difference.
fn write_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).custom_flags(flags.bits()).open(path)?;

    let mut existing = Vec::new();
    (&file).take(text.len() as u64 + 1).read_to_end(&mut existing)?;
    if existing != text.as_bytes() {
        // In this order, a running container never reads an empty file.
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
    }

    file.set_permissions(Permissions::from_mode(mode))
}

/// Creates the mount point for `source` at `path` inside the volume `root`: a directory or a file, as `source` is.
/// Containers cannot write to `root`, so its only symlinks are those of the atomic writer.
fn create_mount_point(root: &Path, path: &Path, source: &Path) -> io::Result<()> {
    let point = root.join(path);
    if fs::metadata(source)?.is_dir() {
        return dirs::create_all(&point, WORLD_READABLE);
    }

    // The volume's setup has reserved a directory, because it could not know the source's type.
    dirs::create_all(point.parent().unwrap_or(root), WORLD_READABLE)?;
    match fs::remove_dir(&point) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
        removed => removed?,
    }

    // Other containers still need the volume's own file of that name.
    let hidden = root.join(atomic_writer::DATA).join(path);
    let created = if hidden.is_file() { fs::hard_link(hidden, &point) } else { File::create_new(&point).map(drop) };
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_overwritten_whatever_it_contained() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pod/etc-hosts");
        let outside = dir.path().join("outside");
        write_file(&path, "one\n", 0o644).unwrap();
        for existing in ["", "one\n", "two\n", "one\ntwo\n"] {
            fs::write(&path, existing).unwrap();
            write_file(&path, "one\n", 0o644).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "one\n");
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o644);
        fs::write(&outside, "kept").unwrap();
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&outside, &path).unwrap();
        assert!(write_file(&path, "one\n", 0o644).is_err());
        assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
    }
}
