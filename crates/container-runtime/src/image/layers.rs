//! Reads files from an image's layers as overlayfs would present them, without mounting anything.
//!
//! Images are untrusted input. Symlinks are resolved as if the image's root were `/`, and reads are limited in size.
//!
//! See <https://docs.kernel.org/filesystems/overlayfs.html>.

mod copy;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

pub(crate) use copy::copy;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::Mode;

use crate::linux::id_map::IdMap;

/// Maximum symlinks followed, as in the kernel.
const LINKS_MAX: usize = 40;

/// The attribute that marks a directory as hiding those in lower layers.
const OPAQUE: &str = "trusted.overlay.opaque";

/// The same in a user namespace, where containerd mounts overlayfs with `userxattr`.
const USER_OPAQUE: &str = "user.overlay.opaque";

/// Reads a regular file from `layers`, which are ordered from top to bottom. Returns only the complete lines within
/// `bytes_max`, or `None` if there is no such file.
pub(crate) fn read(layers: &[PathBuf], path: &str, bytes_max: u64) -> Option<String> {
    let layers: Vec<File> = layers.iter().filter_map(|layer| File::open(layer).ok()).collect();

    let mut text = Vec::new();
    // The extra byte shows whether the file exceeds the limit.
    find(&layers, Path::new(path))?.take(bytes_max + 1).read_to_end(&mut text).ok()?;
    if text.len() as u64 > bytes_max {
        text.truncate(text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
    }

    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Opens a regular file by its path in the image.
fn find(layers: &[File], path: &Path) -> Option<File> {
    let path = resolve(layers, path)?;
    let (layer, _) = lookup(layers, &path).filter(|(_, metadata)| metadata.is_file())?;
    open(layer, &path, OFlag::O_NONBLOCK)
}

/// Follows the symlinks in a path, and returns it relative to the image's root. Returns `None` if the path does not
/// exist, has too many symlinks, or is the root itself.
fn resolve(layers: &[File], path: &Path) -> Option<PathBuf> {
    // A stack of the remaining path components.
    let mut remaining = parts(path);
    let mut resolved = PathBuf::new();
    let mut links = 0;

    while let Some(part) = remaining.pop() {
        if part == ".." {
            resolved.pop();
            continue;
        }

        resolved.push(part);
        let (layer, metadata) = lookup(layers, &resolved)?;
        if !metadata.is_symlink() {
            continue;
        }

        links += 1;
        if links > LINKS_MAX {
            return None;
        }

        let link = open(layer, &resolved, OFlag::O_PATH)?;
        let target = PathBuf::from(nix::fcntl::readlinkat(link.as_fd(), "").ok()?);
        if target.is_absolute() {
            resolved.clear();
        } else {
            resolved.pop();
        }
        remaining.extend(parts(&target));
    }

    Some(resolved).filter(|path| !path.as_os_str().is_empty())
}

/// Returns a path's components in reverse order, including `..`.
fn parts(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev();
    parts
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir))
        .map(|part| part.as_os_str().into())
        .collect()
}

/// Returns the topmost layer that provides a symlink-free path, and the entry's metadata.
fn lookup<'a>(layers: &'a [File], path: &Path) -> Option<(&'a File, fs::Metadata)> {
    // The layers that contribute to the directory that has been reached so far.
    let mut merged: Vec<&File> = layers.iter().collect();
    let mut prefix = PathBuf::new();
    let mut top = None;

    for part in path.components() {
        prefix.push(part);
        let mut visible = Vec::new();
        top = None;

        for layer in merged {
            let Some(entry) = open(layer, &prefix, OFlag::O_PATH) else { continue };
            let metadata = entry.metadata().ok()?;
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            // Only directories merge with the layers above them.
            if is_whiteout || (top.is_some() && !metadata.is_dir()) {
                break;
            }

            visible.push(layer);
            let hides_lower_layers = !metadata.is_dir() || is_opaque(&entry);
            top.get_or_insert((layer, metadata));
            if hides_lower_layers {
                break;
            }
        }
        merged = visible;
    }

    top
}

/// Returns whether overlayfs treats a directory as opaque, which hides its contents in lower layers.
fn is_opaque(dir: &File) -> bool {
    let path = host_fs::descriptor_path(dir);
    let is_set = |attribute: &str| {
        let mut value = [0; 1];
        rustix::fs::getxattr(&path, attribute, &mut value).is_ok_and(|length| value[..length] == *b"y")
    };

    is_set(OPAQUE) || (is_set(USER_OPAQUE) && IdMap::read_groups().is_ok_and(|map| !map.is_initial_namespace()))
}

/// Opens a path in a layer without following symlinks. The last component may be a symlink.
fn open(layer: &File, path: &Path, flags: OFlag) -> Option<File> {
    let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC | flags).mode(Mode::empty());
    let how = how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    openat2(layer.as_fd(), path, how).ok().map(File::from)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Builds layers from top to bottom. Entries are `path=text`, `path->target`, `path!` for a whiteout, and `path/`
    /// for an opaque directory.
    fn check(layers: &[&[&str]], path: &str, expected: Option<&str>) {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("passwd"), "of the host").expect("a file");

        let dirs: Vec<PathBuf> = (0..layers.len()).map(|at| dir.path().join(at.to_string())).collect();
        for (dir, entries) in dirs.iter().zip(layers) {
            fs::create_dir(dir).expect("a directory");
            entries.iter().for_each(|entry| make(dir, entry));
        }

        assert_eq!(read(&dirs, path, 8).as_deref(), expected, "{layers:?}");
    }

    pub(super) fn make(dir: &Path, entry: &str) {
        let at = |path: &str| {
            let path = dir.join(path);
            fs::create_dir_all(path.parent().expect("it is below the layer")).expect("a directory");
            path
        };

        if let Some((path, target)) = entry.split_once("->") {
            symlink(target, at(path)).expect("a link");
        } else if let Some((path, text)) = entry.split_once('=') {
            fs::write(at(path), text).expect("a file");
        } else if let Some(path) = entry.strip_suffix('!') {
            let kind = nix::sys::stat::SFlag::S_IFCHR;
            nix::sys::stat::mknod(&at(path), kind, Mode::empty(), 0).expect("root can create a whiteout");
        } else {
            fs::create_dir(at(entry)).expect("a directory");
            let flags = rustix::fs::XattrFlags::empty();
            rustix::fs::setxattr(at(entry), OPAQUE, b"y", flags).expect("root can set the attribute");
        }
    }

    #[test]
    fn topmost_layer_wins() {
        check(&[&["etc/passwd=new"], &["etc/passwd=old"]], "/etc/passwd", Some("new"));
        check(&[&["etc/group=g"], &["etc/passwd=old"]], "/etc/passwd", Some("old"));
        check(&[&["etc=file"], &["etc/passwd=old"]], "/etc/passwd", None);
        check(&[&["etc/passwd/x=y"]], "/etc/passwd", None);
        check(&[], "/etc/passwd", None);
    }

    #[test]
    fn reads_only_complete_lines_within_limit() {
        check(&[&["a=12345678"]], "a", Some("12345678"));
        check(&[&["a=123\n456\n789\n"]], "a", Some("123\n456\n"));
        check(&[&["a=123456789"]], "a", Some(""));
    }

    #[test]
    fn symlinks_stay_inside_image() {
        check(&[&["etc/passwd->../usr/p"], &["usr/p=old"]], "/etc/passwd", Some("old"));
        check(&[&["etc/passwd->/usr/p", "usr/p=new"]], "/etc/passwd", Some("new"));
        check(&[&["etc->/usr/etc"], &["usr/etc/passwd=old"]], "/etc/passwd", Some("old"));
        check(&[&["etc/passwd->../../../passwd"]], "/etc/passwd", None);
        check(&[&["etc/passwd->../../passwd", "passwd=own"]], "/etc/passwd", Some("own"));
        check(&[&["etc/passwd->passwd"]], "/etc/passwd", None);
    }

    #[test]
    fn whiteouts_hide_lower_files_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to create whiteout files");
        check(&[&["etc/passwd!"], &["etc/passwd=old"]], "/etc/passwd", None);
        check(&[&["etc!"], &["etc/passwd=old"]], "/etc/passwd", None);
        check(&[&["etc"], &["etc/passwd=old"]], "/etc/passwd", None);
        check(&[&["etc/passwd=new"], &["etc"], &["etc/passwd=old"]], "/etc/passwd", Some("new"));
    }
}
