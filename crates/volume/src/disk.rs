//! Finds the volume data and the backups in a node's data directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use volume_core::survey::{Item, Kind, Survey};
use volume_data::Store;
use volume_data::store::Directory;
use volume_data::volume_dir::{SET_ASIDE, VolumeDir, WORK};

use crate::trash::Trash;

const VOLUMES: &str = "volumes";
pub(crate) const BACKUPS: &str = "backups";
const TRASH: &str = ".deleted";

/// Created by ext4 at the top of each file system.
pub const LOST_AND_FOUND: &str = "lost+found";

/// The entries of a data directory that only [`crate::erase`] may delete.
pub const PROTECTED: [&str; 2] = [VOLUMES, BACKUPS];

/// How deep repositories are looked for. Mesh's own are three levels down, and an operator may have moved one deeper.
const REPOSITORY_DEPTH_MAX: usize = 6;

/// A node's data directory.
#[derive(Clone, Debug)]
pub struct Disk(pub PathBuf);

impl Disk {
    /// Returns the directories of a volume.
    ///
    /// # Errors
    /// Fails unless the handle is a plain directory name.
    pub fn volume(&self, handle: &str) -> io::Result<VolumeDir> {
        check_name(handle)?;
        Ok(VolumeDir::new(&self.0.join(VOLUMES), handle))
    }

    /// Returns the deleted volumes.
    #[must_use]
    pub fn trash(&self) -> Trash {
        Trash(self.0.join(VOLUMES).join(TRASH))
    }

    /// Returns the repository at a path below the backups directory.
    ///
    /// # Errors
    /// Fails unless the path consists of plain directory names.
    pub fn repository(&self, path: &str) -> io::Result<Directory> {
        path.split('/').try_for_each(check_name)?;
        Ok(Directory(self.0.join(BACKUPS).join(path)))
    }

    /// Lists all volume data and repositories, without reading any volume beyond its top directory.
    ///
    /// # Errors
    /// Fails if a directory cannot be read, because it might hold data.
    pub fn survey(&self) -> io::Result<Survey> {
        let volumes = self.0.join(VOLUMES);
        let mut items = Vec::new();

        let is_internal = |path: &Path| [WORK, SET_ASIDE, TRASH].iter().any(|name| path.ends_with(name));
        for path in entries(&volumes)?.iter().filter(|path| !is_internal(path) && !is_unused_lost_and_found(path)) {
            let handle = file_name(path);
            let generation = VolumeDir::new(&volumes, &handle).generation().unwrap_or_default();
            items.push(Item { generation, ..self.directory(path, Kind::Live, &handle)? });
        }

        for handle in entries(&volumes.join(WORK))?.iter().filter(|path| path.is_dir()).map(|path| file_name(path)) {
            let dir = VolumeDir::new(&volumes, &handle);
            for path in dir.detached()?.into_iter().chain(received(&dir)?) {
                items.push(self.directory(&path, Kind::Detached, &handle)?);
            }

            let replica = dir.replica().tree();
            if replica.try_exists()? {
                items.push(Item { is_replica: true, ..self.directory(&replica, Kind::Detached, &handle)? });
            }
        }

        for path in entries(&volumes.join(SET_ASIDE))? {
            // The name is `<handle>.<operation>.<count>`.
            let name = file_name(&path);
            items.push(self.directory(&path, Kind::SetAside, name.rsplitn(3, '.').last().unwrap_or(&name))?);
        }

        for slot in self.trash().slots()? {
            let Some(path) = slot.data()? else { continue };
            let item = self.directory(&path, Kind::SetAside, &file_name(&path))?;
            items.push(Item { claim: slot.claim(), is_deleted: true, ..item });
        }

        self.find_repositories(&self.0.join(BACKUPS), 0, &mut items)?;
        Ok(Survey { items })
    }

    fn directory(&self, path: &Path, kind: Kind, handle: &str) -> io::Result<Item> {
        // A rename updates the change time.
        let set_aside_at = match kind {
            Kind::SetAside => path.metadata().ok().map(|metadata| metadata.ctime()),
            _ => None,
        };

        Ok(Item {
            path: relative(path, &self.0),
            kind,
            name: handle.to_owned(),
            claim: self.volume(handle).ok().and_then(|dir| dir.claim()),
            set_aside_at,
            is_empty: is_empty(path)?,
            backups: Vec::new(),
            is_deleted: false,
            is_replica: false,
            generation: None,
        })
    }

    fn find_repositories(&self, dir: &Path, depth: usize, items: &mut Vec<Item>) -> io::Result<()> {
        if dir.join("config").is_file() || dir.join("snapshots").is_dir() {
            let files = Directory(dir.to_owned()).list("snapshots")?;
            items.push(Item {
                path: relative(dir, &self.0),
                kind: Kind::Repository,
                name: relative(dir, &self.0.join(BACKUPS)),
                claim: None,
                set_aside_at: None,
                is_empty: files.is_empty(),
                backups: files.iter().map(|(path, _)| file_name(Path::new(path))).collect(),
                is_deleted: false,
                is_replica: false,
                generation: None,
            });
        } else if depth < REPOSITORY_DEPTH_MAX {
            for child in entries(dir)?.iter().filter(|child| child.is_dir() && !is_unused_lost_and_found(child)) {
                self.find_repositories(child, depth + 1, items)?;
            }
        }

        Ok(())
    }
}

/// A dedicated disk has this directory, which only root can read. It counts as data once `fsck` has put files there.
fn is_unused_lost_and_found(path: &Path) -> bool {
    path.ends_with(LOST_AND_FOUND)
        && is_empty(path).unwrap_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Returns the complete copies that are not installed yet. One that was a replica may be the only copy.
fn received(dir: &VolumeDir) -> io::Result<Vec<PathBuf>> {
    let mut copies = Vec::new();

    for path in entries(&dir.work())? {
        let operation = file_name(&path).strip_prefix("incoming-").and_then(|digits| digits.parse().ok());
        if let Some(operation) = operation
            && dir.is_complete(operation)?
            // The copy of a finished operation is being deleted, and may lack files.
            && !dir.is_finished(operation)?
        {
            copies.push(path);
        }
    }

    Ok(copies)
}

/// Rejects a name that is hidden or could lead out of its directory.
pub(crate) fn check_name(name: &str) -> io::Result<()> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a plain directory name")));
    }
    Ok(())
}

/// Returns whether there is nothing at a path, or an empty directory.
pub(crate) fn is_empty(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        Err(error) => Err(unreadable(path, &error)),
    }
}

pub(crate) fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listing = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match listing {
        Ok(paths) => paths,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(unreadable(dir, &error)),
    };

    paths.sort();
    Ok(paths)
}

fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn relative(path: &Path, to: &Path) -> String {
    path.strip_prefix(to).unwrap_or(path).to_string_lossy().into_owned()
}
