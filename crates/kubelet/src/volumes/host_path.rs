//! Checks a `hostPath` volume against its type.

use std::fs::{self, FileType, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;

use kubelet_core::volume::HostCheck;

use super::dirs::{self, WORLD_READABLE, if_exists};

const FILE_MODE: u32 = 0o644;

/// Checks the path, and first creates it if its type asks for that.
pub(crate) fn check(path: &Path, check: HostCheck) -> io::Result<()> {
    let (expected, has_type): (&str, fn(&FileType) -> bool) = match check {
        HostCheck::Unset => return Ok(()),
        HostCheck::Directory | HostCheck::DirectoryOrCreate => ("directory", FileType::is_dir),
        HostCheck::File | HostCheck::FileOrCreate => ("file", FileType::is_file),
        HostCheck::Socket => ("socket file", FileType::is_socket),
        HostCheck::CharDevice => ("character device", FileType::is_char_device),
        HostCheck::BlockDevice => ("block device", FileType::is_block_device),
    };

    if check == HostCheck::DirectoryOrCreate {
        create_dir_if_missing(path)?;
    }
    if check == HostCheck::FileOrCreate && !path.exists() {
        let created = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path);
        created.map_err(|error| cannot_create(path, &error))?;
    }

    match if_exists(fs::metadata(path))? {
        Some(metadata) if has_type(&metadata.file_type()) => Ok(()),
        _ => Err(io::Error::other(format!("hostPath type check failed: {} is not a {expected}", path.display()))),
    }
}

/// Creates a directory unless anything exists at the path.
pub(super) fn create_dir_if_missing(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }

    dirs::create_all(path, WORLD_READABLE).map_err(|error| cannot_create(path, &error))
}

fn cannot_create(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot create hostPath {}: {error}", path.display()))
}
