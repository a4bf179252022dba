//! Finishes the leave of a node that has stopped before it emptied its data directory.

use std::path::Path;

use anyhow::{Result, bail};
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::{DataDir, REMOVED};
use volume::erase::Disposal;

/// Deletes the state of a stopped node, and returns its name. Fails unless the node is known to be no member any more.
pub(super) fn clear(data_dir: &Path, deletes_volumes: bool) -> Result<String> {
    let state = MachineState::read(data_dir)?;
    let marker = NodeMarker::find(data_dir).map(|(_, marker)| marker).unwrap_or_default();

    let is_unfinished = match state {
        MachineState::Member => data_dir.join(REMOVED).exists(),
        // Without the marker, an operator has deleted `member.json` in order to rejoin.
        MachineState::FormerMember => marker.left,
        MachineState::Left(_) => {
            deletes_volumes && data_dir.read_dir().is_ok_and(|mut entries| entries.next().is_some())
        }
        _ => false,
    };
    if !is_unfinished {
        bail!("mesh is not running: {}", state.explain(data_dir));
    }

    delete(data_dir, deletes_volumes)?;
    Ok(marker.node)
}

/// Empties the data directory of a node that has left. Keeps volumes, backups and recovery keys by default.
pub(super) fn delete(data_dir: &Path, deletes_volumes: bool) -> Result<()> {
    let disposal = if deletes_volumes { Disposal::Everything } else { Disposal::default() };

    NodeMarker::write_left(data_dir);
    let kept = DataDir::open(data_dir)?.clear(&disposal, kubelet::volumes::cleanup::remove_all_pods)?;
    // On a full disk, there is space for the marker only now.
    NodeMarker::write_left(data_dir);

    for path in kept {
        eprintln!("kept {}", path.display());
    }
    Ok(())
}
