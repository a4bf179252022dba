//! Evaluates the writes that the volume's pods acknowledged. The writes are in the order of their acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::MAX_LOSS;
use crate::Outcome;
use crate::observations::{Sample, VolumeWrite, after};

type Write = Sample<VolumeWrite>;

/// Requires that no process accepts a write that was sent after its successor had acknowledged one. Returns `None` if
/// the volume has stayed on its node since `began`, which proves nothing.
pub(crate) fn one_writer(writes: &[Write], began: Duration) -> Option<Outcome> {
    let mut first_writes: BTreeMap<&str, &Write> = BTreeMap::new();
    for write in writes {
        first_writes.entry(&write.value.instance).or_insert(write);
    }

    let recent = after(writes, began);
    for write in recent {
        let own_start = first_writes[write.value.instance.as_str()].finished;
        let successor = first_writes.values().find(|first| own_start < first.finished && first.finished < write.sent);

        if let Some(successor) = successor {
            let overlap = write.sent - successor.finished;
            return Some(Outcome::Broken(format!(
                "the pod on {} accepted a write {overlap:.1?} after the pod on {} took over",
                write.value.node, successor.value.node
            )));
        }
    }

    let previous = writes.iter().rfind(|write| write.finished < began)?;
    recent.iter().any(|write| write.value.node != previous.value.node).then_some(Outcome::Kept)
}

/// Requires that only the last writes before a move to another node are missing from `stored`.
pub(crate) fn bounded_loss(writes: &[Write], stored: &BTreeSet<u64>, began: Duration) -> Outcome {
    let is_stored = |write: &Write| stored.contains(&write.value.id);

    for lost in writes.iter().filter(|write| !is_stored(write)) {
        let node = &lost.value.node;
        let later = after(writes, lost.finished);

        if later.iter().all(|write| write.value.node == *node) {
            return Outcome::Broken(format!("a write on {node} was lost without a failover"));
        }
        if lost.finished + MAX_LOSS < began {
            return Outcome::Broken(format!("a write from {:.0?} before the fault was lost", began - lost.finished));
        }

        let follows = |write: &&Write| write.value.instance == lost.value.instance && write.sent > lost.finished;
        if later.iter().filter(follows).any(is_stored) {
            return Outcome::Broken(format!("a write on {node} was lost, although a later one survived"));
        }
    }

    if writes.is_empty() { Outcome::not_checked("no write was acknowledged") } else { Outcome::Kept }
}
