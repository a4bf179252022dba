//! Describes the volumes and backups that `mesh uninstall` deletes or keeps.

use std::path::{Path, PathBuf};

use cli_common::text::printable;
use volume::disk::Disk;
use volume::erase::Disposal;
use volume_core::survey::{Item, Kind};

/// Returns whether the disk has volumes that must be moved before the node can leave.
pub(super) fn has_volumes(data_dir: &Path) -> bool {
    let needs_move = |item: &Item| item.kind != Kind::Repository && !item.is_deleted && !item.is_replica;
    Disk(data_dir.to_owned()).survey().is_ok_and(|survey| survey.items.iter().any(needs_move))
}

/// Lists the data that is really on the disk if it will be deleted, so that the confirmation covers it.
pub(super) fn warning(data_dir: &Path, disposal: &Disposal) -> String {
    if *disposal != Disposal::Everything {
        return "Volumes, backups and recovery keys are kept unless another node has them.\n".into();
    }

    let survey = match Disk(data_dir.to_owned()).survey() {
        Ok(survey) => survey,
        Err(error) => return format!("All volumes and backups are DELETED. They cannot be listed: {error}\n"),
    };

    let mut text = "This data is DELETED without being moved to another node:\n".to_owned();
    for item in survey.items.iter().filter(|item| !item.is_empty) {
        let claim = item.claim.as_ref().map(|claim| format!(" ({claim})")).unwrap_or_default();
        text += &format!("- {}\n", printable(&format!("{}{claim}", item.path)));
    }

    text + "- this node's recovery keys\n"
}

/// Lists what was kept, and says how to delete it.
pub(super) fn kept_note(data_dir: &Path, kept: &[PathBuf], disposal: &Disposal) -> String {
    let lines: Vec<String> = kept.iter().map(|path| format!("- {}", printable(&path.to_string_lossy()))).collect();
    let list = lines.join("\n");
    let command = format!("mesh uninstall --delete-volume-data --data-dir {}", data_dir.display());

    match disposal {
        Disposal::Everything => {
            format!("kept, because mounted data is never deleted:\n{list}\nto finish, unmount it and run `{command}`")
        }
        Disposal::Discarded(_) => {
            format!("kept, because no other copy is confirmed:\n{list}\nto delete it, run `{command}`")
        }
    }
}
