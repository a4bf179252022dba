//! Marks a directory as one generation of one volume, so that an outdated or foreign one is recognized.
//!
//! **Stable format**: the text `GENERATION HANDLE` in an extended attribute, which follows the directory through renames
//! and which pods cannot see. A file outside the volume repeats it. That file has the attribute too, and counts only if
//! it has lost it: then the file system has no such attributes, or the whole disk was copied without them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use host_fs::atomic::AtomicFile;
use parking_lot::Mutex;
use rustix::fs::{XattrFlags, fsetxattr, getxattr};
use rustix::io::Errno;

use crate::volume_dir::{VolumeDir, create_private};

/// The name of the extended attribute. Copies leave it out.
pub(crate) const ATTRIBUTE: &str = "trusted.mesh.volume";

const FILE: &str = "identity";

/// Fits a generation and the longest file name.
const MARK_BYTES_MAX: usize = 512;

/// A backup, a refresh of the replica and the kubelet can mark a directory at once, and a generation must never fall.
static MARKING: Mutex<()> = Mutex::new(());

/// Why a directory is not the current one.
#[derive(Debug, thiserror::Error)]
#[error("{path:?} {finding}; put the right directory back, restore the volume, or run `mesh volume use-directory`")]
pub struct Mismatch {
    path: Box<Path>,
    finding: &'static str,
}

impl Mismatch {
    /// Returns whether this is the cause of an error.
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

impl VolumeDir {
    /// Checks that the live directory, if there is one, is this volume's and has at least the generation `least`. With
    /// `accepts_empty`, an empty directory that an operator has created becomes the volume.
    ///
    /// # Errors
    /// Fails with a [`Mismatch`], or on an I/O error.
    pub fn check_identity(&self, least: Option<u64>, accepts_empty: bool) -> io::Result<()> {
        let live = self.live();
        let Some(least) = least.filter(|_| live.is_dir()) else { return Ok(()) };

        let finding = match self.generation()? {
            Some(generation) if generation >= least => return Ok(()),
            Some(_) => "is an outdated copy of the volume",
            None if accepts_empty && fs::read_dir(&live)?.next().is_none() => return self.mark(least).map(drop),
            None => "is not this volume's directory",
        };

        Err(io::Error::other(Mismatch { path: live.into(), finding }))
    }

    /// Returns the generation of the live directory, or `None` unless it is marked as this volume's.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn generation(&self) -> io::Result<Option<u64>> {
        let file = self.work().join(FILE);
        let mark = match attribute(&self.live())? {
            Some(mark) => mark,
            None if file.exists() && attribute(&file)?.is_none() => fs::read(file)?,
            None => return Ok(None),
        };

        let mark = String::from_utf8_lossy(&mark);
        let mark_of_volume = mark.split_once(' ').filter(|(_, handle)| *handle == self.handle());
        Ok(mark_of_volume.and_then(|(generation, _)| generation.parse().ok()))
    }

    /// Durably marks the live directory as this volume's, with at least this generation. Returns the one that it has.
    ///
    /// # Errors
    /// Fails if there is no such directory, or on an I/O error.
    pub fn mark(&self, generation: u64) -> io::Result<u64> {
        let _exclusive = MARKING.lock();
        let generation = generation.max(self.generation()?.unwrap_or(0));
        let mark = format!("{generation} {}", self.handle());

        let live = File::open(self.live())?;
        let has_attribute = set_attribute(&live, &mark)?;
        live.sync_all()?;

        // While the file is only a spare, it is overwritten in place. Replacing it costs the disk twenty times as much.
        let path = self.work().join(FILE);
        if has_attribute && attribute(&path)?.is_some() && fs::metadata(&path)?.len() <= mark.len() as u64 {
            let mut file = File::options().write(true).open(&path)?;
            file.write_all(mark.as_bytes())?;
            file.sync_data()?;
            return Ok(generation);
        }

        create_private(&self.work())?;
        let mut file = AtomicFile::create(&path, 0o600)?;
        file.write_all(mark.as_bytes())?;
        if has_attribute {
            set_attribute(file.as_file(), &mark)?;
        }
        file.commit()?;

        Ok(generation)
    }
}

fn attribute(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut buffer = [0; MARK_BYTES_MAX];

    match getxattr(path, ATTRIBUTE, &mut buffer[..]) {
        Ok(length) => Ok(Some(buffer[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the file system and this process's privileges allow the attribute.
fn set_attribute(file: &File, mark: &str) -> io::Result<bool> {
    match fsetxattr(file, ATTRIBUTE, mark.as_bytes(), XattrFlags::empty()) {
        Ok(()) => Ok(true),
        Err(Errno::NOTSUP | Errno::PERM) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_current_directory_passes_as_root() {
        // `old` is the disk at generation 1, `disk` has generation 2, and `w` is another volume.
        for (change, accepts_empty, expected) in [
            ("true", false, ""),
            ("mv disk new; cp -a new disk", false, ""),
            ("mv disk new; cp -r new disk", false, ""),
            ("rm -r disk; cp -a old disk", false, "outdated"),
            ("rm -r disk; cp -r old disk", false, "outdated"),
            ("rm -r disk/v; cp -a old/v disk", true, "outdated"),
            ("rm -r disk/v; cp -r old/v disk", true, "not this volume's"),
            ("rm -r disk/v; mv disk/w disk/v", true, "not this volume's"),
            ("rm -r disk/v; mkdir disk/v", false, "not this volume's"),
            ("rm -r disk/v; mkdir disk/v", true, ""),
        ] {
            let root = tempfile::tempdir().unwrap();
            let shell = |script| {
                assert!(Command::new("sh").args(["-ec", script]).current_dir(&root).status().unwrap().success())
            };
            let volume = |handle| VolumeDir::new(&root.path().join("disk"), handle);

            shell("mkdir -p disk/v disk/w; touch disk/v/rows disk/w/rows");
            volume("w").mark(9).unwrap();
            volume("v").mark(1).unwrap();
            shell("cp -a disk old");
            volume("v").mark(2).unwrap();
            assert_eq!(volume("v").mark(1).unwrap(), 2);

            shell(change);

            match volume("v").check_identity(Some(2), accepts_empty) {
                Ok(()) => assert_eq!((expected, volume("v").generation().unwrap()), ("", Some(2)), "{change}"),
                Err(error) => {
                    assert!(!expected.is_empty() && error.to_string().contains(expected), "{change}: {error}")
                }
            }
        }
    }
}
