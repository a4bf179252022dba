//! Reads this process's mount table. See `proc_pid_mountinfo(5)`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One mount.
#[derive(Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The file system, as `major:minor`.
    device: Vec<u8>,
    /// The mounted directory, relative to the root of its file system.
    root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// Whether mounts below it propagate to its peers.
    pub is_shared: bool,
}

impl MountEntry {
    /// Parses a line of the table.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ').skip(2);
        let device = fields.next()?.to_vec();
        let root = unescape(fields.next()?);
        let point = unescape(fields.next()?);
        let is_shared = fields.take_while(|field| *field != b"-").any(|field| field.starts_with(b"shared:"));

        Some(Self { device, root, point, is_shared })
    }

    /// Returns whether this mount shows the same directory that `parent` has at its mount point.
    #[must_use]
    pub fn is_bound_onto_itself(&self, parent: &Self) -> bool {
        let covered = self.point.strip_prefix(&parent.point).map(|path| parent.root.join(path));
        self.device == parent.device && covered.is_ok_and(|covered| covered == self.root)
    }
}

/// Returns all mounts, oldest first.
///
/// # Errors
/// Fails if `/proc` is not mounted.
pub fn read() -> io::Result<Vec<MountEntry>> {
    let table = fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(MountEntry::parse).collect())
}

/// Returns the mount that holds a canonical path. Of several mounts at the same point, the last is visible.
#[must_use]
pub fn containing<'a>(table: &'a [MountEntry], path: &Path) -> Option<&'a MountEntry> {
    table.iter().filter(|entry| path.starts_with(&entry.point)).max_by_key(|entry| entry.point.as_os_str().len())
}

/// Decodes the octal escapes of whitespace and backslashes.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());

    loop {
        match field {
            [] => return OsString::from_vec(path).into(),
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                path.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                field = rest;
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                field = rest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(fields: &str) -> MountEntry {
        MountEntry::parse(format!("36 35 {fields} - ext4 shared:disk rw").as_bytes()).unwrap()
    }

    #[test]
    fn parses_escapes_and_propagation() {
        let shared = entry(r"8:1 / /a\040b\x rw shared:1");

        assert_eq!(shared.point, Path::new(r"/a b\x"));
        assert!(shared.is_shared && !entry("8:1 / / rw master:1").is_shared);
        assert_eq!(MountEntry::parse(b""), None);
    }

    #[test]
    fn tells_a_self_bind_from_an_administrators_mount() {
        let parent = entry("8:1 /@var /var rw");

        assert!(entry("8:1 /@var/kubelet /var/kubelet rw").is_bound_onto_itself(&parent));
        assert!(!entry("8:1 /data /var/kubelet rw").is_bound_onto_itself(&parent));
        assert!(!entry("8:2 /@var/kubelet /var/kubelet rw").is_bound_onto_itself(&parent));
    }
}
