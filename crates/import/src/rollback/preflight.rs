//! Checks that Mesh's pods can stop and the source's can start, before a rollback changes anything.

use std::collections::{BTreeMap, BTreeSet};

use api::patch::merge_parsed;
use import_core::{ObjectId, RollbackScope};

use super::Rollback;
use crate::cluster::Cluster;
use crate::inventory::Inventory;
use crate::mount_tests::MountTester;
use crate::{Error, risks};

/// Returns the UIDs of Mesh's pods that the user has agreed to leave running. `tester` is for the source.
pub(super) async fn check(
    tester: &MountTester<'_>,
    target: &Cluster,
    rollbacks: &[Rollback<'_>],
) -> Result<BTreeSet<String>, Error> {
    let started: Vec<_> = rollbacks.iter().filter(|rollback| rollback.entry.phase.has_started()).collect();
    if started.is_empty() {
        return Ok(BTreeSet::new());
    }

    tester.console.progress("Reading both clusters");
    let target = Inventory::read(target).await.map_err(Error::target_not_stopped)?;
    let mut source = Inventory::read(tester.cluster).await?.objects;

    let holds = started.iter().flat_map(|rollback| &rollback.record.holds);
    let holds: BTreeMap<_, _> = holds.map(|hold| (&hold.resource.id, hold)).collect();
    for object in &mut source {
        if let Some(hold) = holds.get(&ObjectId::of(object)) {
            let patch = hold.undo_patch(object);
            merge_parsed(object, &patch);
        }
    }

    let mut assessment = import_core::assess_rollback(&source, &target.objects, &scope(&started));
    assessment.risks.extend(tester.run(&assessment).await?);
    risks::review(&assessment.risks, tester.settings, tester.console)?;
    Ok(assessment.unstoppable_pods)
}

fn scope(rollbacks: &[&Rollback<'_>]) -> RollbackScope {
    let mut scope = RollbackScope::default();
    for Rollback { entry, record, .. } in rollbacks {
        scope.namespaces.extend(entry.namespaces.iter().cloned());
        scope.stops.extend(record.started.iter().map(|resource| resource.id.clone()));
        scope.copies.extend(record.volumes.iter().cloned());
    }

    // An empty set means all namespaces.
    if rollbacks.iter().any(|rollback| rollback.entry.namespaces.is_empty()) {
        scope.namespaces.clear();
    }
    scope
}
