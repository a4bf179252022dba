//! The only code that deletes volume data or backups. No deletion crosses a mount.

use std::io;
use std::path::Path;

use tracing::info;
use volume_core::deletion::{Order, Permit};
use volume_core::survey::Item;
use volume_data::Store;
use volume_data::remove::{find_mount, remove, remove_around_mounts};
use volume_data::volume_dir::VolumeDir;

use crate::disk::{Disk, PROTECTED};

/// Data to delete.
#[derive(Clone, Copy)]
pub enum Data<'a> {
    /// A volume, except for the copies that were set aside.
    Volume(&'a VolumeDir),
    /// The copy that the move with this number has left behind.
    MovedCopy(&'a VolumeDir, u64),
    /// The replica of a volume that is on another node.
    Replica(&'a VolumeDir),
    /// A directory in the trash.
    Deleted(&'a Path),
    /// The backups with these IDs. A later prune frees their space.
    Backups(&'a dyn Store, &'a [String]),
    /// A repository.
    Repository(&'a dyn Store),
    /// All volumes and repositories on a node, except for what is mounted there.
    Node(&'a Disk),
}

/// Deletes data, and logs why.
///
/// # Errors
/// Fails at a mount point or on an I/O error. The call can be repeated.
pub fn erase(data: Data<'_>, permit: &Permit) -> io::Result<()> {
    match data {
        Data::Volume(dir) => {
            ensure_unmounted(&dir.live())?;
            ensure_unmounted(&dir.work())?;

            info!(path = %dir.live().display(), reason = %permit, "deleting a volume");
            remove(&dir.live())?;
            remove(&dir.work())
        }
        Data::MovedCopy(dir, operation) => {
            let path = dir.outgoing(operation);
            ensure_unmounted(&path)?;

            info!(path = %path.display(), reason = %permit, "deleting the copy that a move left");
            remove(&dir.withdraw(&path)?)
        }
        Data::Replica(dir) => {
            let path = dir.replica().0;
            ensure_unmounted(&path)?;

            info!(path = %path.display(), reason = %permit, "deleting a replica");
            remove(&dir.withdraw(&path)?)
        }
        Data::Deleted(path) => {
            info!(path = %path.display(), reason = %permit, "erasing a deleted volume");
            remove(path)
        }
        Data::Backups(store, ids) => {
            info!(count = ids.len(), reason = %permit, "deleting expired backups");
            ids.iter().try_for_each(|id| store.remove(&format!("snapshots/{id}")))
        }
        Data::Repository(store) => {
            info!(reason = %permit, "deleting a repository");
            store.destroy()
        }
        Data::Node(disk) => {
            info!(path = %disk.0.display(), reason = %permit, "deleting all volumes and backups");
            remove_directories(disk)
        }
    }
}

/// Fails if something is mounted at or below a path, so that a deletion that cannot finish does not begin.
pub(crate) fn ensure_unmounted(path: &Path) -> io::Result<()> {
    let Some(mount) = find_mount(path)? else { return Ok(()) };

    let message = format!("the data was not deleted, because {} is a mount point; unmount it", mount.display());
    Err(io::Error::new(io::ErrorKind::CrossesDevices, message))
}

/// What a node may delete once it has left its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// The volumes with these handles, whose claims are deleted.
    Discarded(Vec<String>),
    /// Everything, on the operator's order.
    Everything,
}

impl Default for Disposal {
    fn default() -> Self {
        Self::Discarded(Vec::new())
    }
}

/// Clears the disk of a node that has stopped. Returns the data that it had to keep.
///
/// # Errors
/// Fails on an I/O error.
pub fn vacate(disk: &Disk, disposal: &Disposal) -> io::Result<Vec<Item>> {
    match disposal {
        Disposal::Everything => erase(Data::Node(disk), &Order::DeleteNodeData.into())?,
        Disposal::Discarded(handles) => {
            for handle in handles {
                match erase(Data::Volume(&disk.volume(handle)?), &Order::DeleteClaim.into()) {
                    // A volume with a mount stays, and is reported below.
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                    erased => erased?,
                }
            }
        }
    }

    // Data may have arrived since the cluster allowed the node to leave.
    let mut kept = disk.survey()?.items;
    kept.retain(|item| !item.is_empty);
    if kept.is_empty() {
        remove_directories(disk)?;
    }

    Ok(kept)
}

fn remove_directories(disk: &Disk) -> io::Result<()> {
    PROTECTED.iter().try_for_each(|name| remove_around_mounts(&disk.0.join(name)).map(drop))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn lost_and_found_is_data_only_if_it_has_files() {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk(root.path().to_owned());
        let dir = root.path().join("volumes/lost+found");
        fs::create_dir_all(&dir).unwrap();
        assert!(disk.survey().unwrap().items.is_empty());

        fs::write(dir.join("#12"), "data").unwrap();
        assert_eq!(vacate(&disk, &Disposal::default()).unwrap().len(), 1);
    }

    #[test]
    fn leaving_keeps_a_received_copy_only_if_it_is_complete() {
        for is_complete in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let disk = Disk(root.path().to_owned());
            let dir = disk.volume("v").unwrap();
            let file = dir.incoming(3, false).unwrap().join("file");
            fs::write(&file, "data").unwrap();
            if is_complete {
                dir.mark_complete(3).unwrap();
            }

            vacate(&disk, &Disposal::default()).unwrap();
            assert_eq!(file.exists(), is_complete);
        }
    }

    #[test]
    fn leaving_keeps_all_data_that_was_not_given_up() {
        let snapshot = format!("backups/c/volumes/v/snapshots/{}", "a".repeat(64));
        for (file, is_kept) in [
            ("volumes/v/file", true),
            ("volumes/file", true),
            ("volumes/.saved/file", true),
            ("volumes/.set-aside/scratch.1.1/file", true),
            ("volumes/.work/v/outgoing-3/file", true),
            ("volumes/.deleted/1-60/v/file", true),
            ("volumes/.work/v/replica/data/file", true),
            (&snapshot, true),
            ("volumes/scratch/file", false),
            ("volumes/.work/v/finished", false),
            ("backups/c/cluster/config", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let disk = Disk(dir.path().to_owned());
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "data").unwrap();

            let kept = vacate(&disk, &Disposal::Discarded(vec!["scratch".into()])).unwrap();
            assert_eq!((path.exists(), kept.len()), (is_kept, usize::from(is_kept)), "{file}");

            vacate(&disk, &Disposal::Everything).unwrap();
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{file}");
        }
    }
}
