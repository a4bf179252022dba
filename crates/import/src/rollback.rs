//! Returns to the source: stops the imported workloads in Mesh, and then starts the source's again.

mod extensions;
mod preflight;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use import_core::{LOAD_BALANCER_SETTINGS, ObjectId, Resource};

use self::extensions::Extensions;
use crate::cluster::{Cluster, SYSTEM_NAMESPACE, core};
use crate::console::confirm;
use crate::journal::{Entry, Journal, OutdatedCopy, Part, Phase};
use crate::mount_tests::MountTester;
use crate::session::{Settings, new_run_id};
use crate::workloads::hold::{Hold, Wave};
use crate::workloads::ownership::Owners;
use crate::workloads::{Record, Workloads};
use crate::{Console, Error, pods};

/// The plan for rolling back one import.
struct Rollback<'a> {
    entry: &'a Entry,
    record: Record,
    extensions: Extensions,
}

/// Rolls back the imports of the chosen namespaces. Without a `target`, Mesh is left as it is and only the source
/// starts.
pub(crate) async fn run(
    source: &Cluster,
    target: Option<&Cluster>,
    settings: &Settings,
    console: &Arc<dyn Console>,
) -> Result<(), Error> {
    let run_id = new_run_id();
    let mut journal = Journal::read(source, &run_id).await?;
    let entries = select(&journal.state.entries, &settings.options.namespaces)?;

    let mut rollbacks = Vec::new();
    for entry in &entries {
        target.map_or(Ok(()), |target| entry.require_target(target))?;
        console.print(&format!("Rolling back the import {}", entry.scope()));

        let record: Record = journal.read_part(&entry.id, Part::Record).await?;
        let extensions = match target.filter(|_| entry.phase.has_started()) {
            Some(target) => Extensions::find(source, target, &record).await.map_err(Error::target_not_stopped)?,
            None => Extensions::default(),
        };
        extensions.print(&**console);
        rollbacks.push(Rollback { entry, record, extensions });
    }

    let tester = MountTester { cluster: source, run_id: &run_id, settings, console: &**console };
    let unstoppable_pods = match target {
        Some(target) => preflight::check(&tester, target, &rollbacks).await?,
        None => BTreeSet::new(),
    };

    if entries.iter().any(|entry| entry.phase.has_started()) {
        console.print("Data that was written in Mesh stays there. The source continues with its data from the stop.");
        if target.is_none() {
            console.print("warning: whenever Mesh is up, it still runs these workloads and announces their addresses");
        }

        let action = if target.is_some() { "Stop the workloads in Mesh" } else { "Leave Mesh as it is" };
        confirm(console, format!("{action}, and start the workloads in the source?")).await?;
    }

    journal.take_over().await?;
    let console = &**console;
    for entry in &entries {
        journal.set_phase(&entry.id, Phase::RollingBack { has_started: entry.phase.has_started() }).await?;
    }

    // An operator usually moves before its workloads, so the oldest import is the first to stop and to start.
    for Rollback { entry, record, extensions } in &rollbacks {
        if let Some(target) = target.filter(|_| entry.phase.has_started()) {
            console.print("Stopping the workloads in Mesh");
            extensions.delete(target).await.map_err(Error::target_not_stopped)?;
            stop_target(target, record, &unstoppable_pods, &journal, console)
                .await
                .map_err(Error::target_not_stopped)?;
            release_addresses(source, target, entry).await.map_err(Error::target_not_stopped)?;
        }

        start_source(record.workloads(source, console), &mut journal, entry, record).await?;
    }

    pods::delete(source, &pods::list(source).await?).await?;
    if let Some(target) = target {
        pods::delete(target, &pods::list(target).await?).await?;
    }

    for Rollback { record, .. } in &rollbacks {
        record.workloads(source, console).wait_until_ready(&settings.accept).await?;
    }

    console.print(if entries.is_empty() {
        "No import has stopped the source."
    } else {
        "The source is running again."
    });
    Ok(())
}

/// Returns the imports that moved exactly these namespaces, or all imports.
fn select(entries: &[Entry], namespaces: &BTreeSet<String>) -> Result<Vec<Entry>, Error> {
    let mut selected = entries.to_vec();
    if namespaces.is_empty() || entries.is_empty() {
        return Ok(selected);
    }

    selected.retain(|entry| !entry.namespaces.is_empty() && entry.namespaces.is_subset(namespaces));
    if namespaces.iter().all(|name| selected.iter().any(|entry| entry.namespaces.contains(name))) {
        return Ok(selected);
    }

    let scopes: Vec<String> = entries.iter().map(|entry| format!("one {}", entry.scope())).collect();
    Err(Error::NoSuchImport(scopes.join("; ")))
}

/// Stops the workloads that an import started in Mesh, and the Jobs that their CronJobs have created since.
async fn stop_target(
    target: &Cluster,
    record: &Record,
    unstoppable_pods: &BTreeSet<String>,
    journal: &Journal<'_>,
    console: &dyn Console,
) -> Result<(), Error> {
    let mut holds = Vec::new();
    for resource in &record.started {
        let Some(object) = target.find(resource).await? else { continue };
        let mut hold = Hold::new(resource.clone(), &object);

        // Some servers register their webhook again while they run.
        if record.holds.iter().any(|original| original.resource == *resource && original.wave == Wave::WebhookServers) {
            hold.wave = Wave::WebhookServers;
        }
        holds.push(hold);
    }

    // The CronJobs may have started Jobs that the source never had.
    let jobs = target.list("/apis/batch/v1/jobs", "").await?;
    let uids: Vec<String> = holds.iter().map(|hold| hold.uid.clone()).collect();
    let owners = Owners::new(uids.iter().map(String::as_str), std::iter::empty());
    for job in jobs.iter().filter(|job| owners.control(job) && !api::kinds::job::is_finished(job)) {
        let id = ObjectId { group: "batch".into(), kind: "Job".into(), ..ObjectId::of(job) };
        holds.push(Hold::new(Resource { id, api_version: "batch/v1".into(), plural: "jobs".into() }, job));
    }
    holds.sort_by_key(|hold| hold.wave);

    Workloads { cluster: target, holds: &holds, unstoppable_pods, console }.stop(&record.volumes, journal).await
}

/// Keeps Mesh from assigning the addresses that the source is about to announce again.
async fn release_addresses(source: &Cluster, target: &Cluster, entry: &Entry) -> Result<(), Error> {
    let resource = core("ConfigMap", SYSTEM_NAMESPACE, LOAD_BALANCER_SETTINGS);
    let Some(settings) = target.find(&resource).await? else { return Ok(()) };

    let mut services = source.list("/api/v1/services", "").await?;
    services.retain(|service| entry.namespaces.is_empty() || entry.namespaces.contains(meta::namespace(service)));

    match import_core::release_addresses(&settings, &services) {
        Some(patch) => target.patch(&resource, &patch).await.map(drop),
        None => Ok(()),
    }
}

/// Reverts the source's holds, and removes their entry from the journal.
pub(crate) async fn start_source(
    source: Workloads<'_>,
    journal: &mut Journal<'_>,
    entry: &Entry,
    record: &Record,
) -> Result<(), Error> {
    let has_started = entry.phase.has_started();
    journal.set_phase(&entry.id, Phase::RollingBack { has_started }).await?;

    source.console.print("Starting the workloads in the source");
    source.start().await?;

    journal.state.entries.retain(|other| other.id != entry.id);
    if has_started {
        journal.state.outdated.extend(outdated_copies(entry, record));
    }
    journal.save_and_prune().await
}

/// Returns the workloads, claims and volumes that a rollback leaves in Mesh.
fn outdated_copies(entry: &Entry, record: &Record) -> Vec<OutdatedCopy> {
    let copy = |namespace: &str, resource: Resource| OutdatedCopy {
        target_uid: entry.target_uid.clone(),
        namespace: namespace.to_owned(),
        resource,
    };

    let mut copies: Vec<_> =
        record.started.iter().map(|resource| copy(&resource.id.namespace, resource.clone())).collect();
    for volume in &record.volumes {
        copies.push(copy(&volume.namespace, core("PersistentVolumeClaim", &volume.namespace, &volume.claim)));
        copies.push(copy(&volume.namespace, core("PersistentVolume", "", &volume.volume)));
    }

    copies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn selects_only_whole_imports() {
        let entries = ["shop", "blog wiki", ""].map(|names| Entry {
            id: names.into(),
            target_uid: String::new(),
            target_url: String::new(),
            namespaces: set(names),
            phase: Phase::Moved,
            done_ahead: BTreeSet::new(),
            skipped: BTreeSet::new(),
        });

        let cases =
            [("", Some(3)), ("shop", Some(1)), ("shop blog wiki", Some(2)), ("shop blog", None), ("mail", None)];
        for (names, expected) in cases {
            assert_eq!(select(&entries, &set(names)).ok().map(|selected| selected.len()), expected, "{names}");
        }
    }
}
