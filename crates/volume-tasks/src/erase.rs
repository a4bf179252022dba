//! The only code that deletes volume data or backups.

use std::io;

use tracing::info;
use volume_data::Store;
use volume_data::volume_dir::{VolumeDir, remove};
use volume_plan::deletion::{Order, Permit};
use volume_plan::survey::Item;

use crate::disk::{Disk, PROTECTED};

/// Data to delete.
#[derive(Clone, Copy)]
pub enum Data<'a> {
    /// A volume, except for the copies that were set aside.
    Volume(&'a VolumeDir),
    /// The copy that the move with this number has left behind.
    MovedCopy(&'a VolumeDir, u64),
    /// The backups with these IDs. A later prune frees their space.
    Backups(&'a dyn Store, &'a [String]),
    /// A repository.
    Repository(&'a dyn Store),
    /// All volumes and repositories on a node.
    Node(&'a Disk),
}

/// Deletes data, and logs why.
///
/// # Errors
/// Fails on an I/O error. The call can be repeated.
pub fn erase(data: Data<'_>, permit: &Permit) -> io::Result<()> {
    match data {
        Data::Volume(dir) => {
            info!(path = %dir.live().display(), reason = %permit, "deleting a volume");
            remove(&dir.live())?;
            remove(&dir.work())
        }
        Data::MovedCopy(dir, operation) => {
            let path = dir.outgoing(operation);
            info!(path = %path.display(), reason = %permit, "deleting the copy that a move left");
            remove(&path)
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
                erase(Data::Volume(&disk.volume(handle)?), &Order::DeleteClaim.into())?;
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
    PROTECTED.iter().try_for_each(|name| remove(&disk.0.join(name)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn leaving_keeps_all_data_that_was_not_given_up() {
        let snapshot = format!("backups/c/volumes/v/snapshots/{}", "a".repeat(64));
        for (file, is_kept) in [
            ("volumes/v/file", true),
            ("volumes/file", true),
            ("volumes/.saved/file", true),
            ("volumes/.set-aside/scratch.1.1/file", true),
            ("volumes/.work/v/outgoing-3/file", true),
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
