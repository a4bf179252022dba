//! Plans an import, and finds what would stop it, before anything changes.

mod permissions;

use std::collections::BTreeMap;

use api::meta;
use api_json::Value;
use http::{Method, StatusCode};
use import_core::{Plan, Severity};
use indicatif::HumanBytes;

use self::permissions::Permissions;
use crate::cluster::{core, path};
use crate::copy::{SourceVolume, mounts};
use crate::error::{Error, unless};
use crate::inventory::Inventory;
use crate::journal::{Journal, OutdatedCopy, Part};
use crate::report::{self, by_cause};
use crate::session::Session;
use crate::workloads::ownership::Owners;
use crate::workloads::{Record, webhook_servers};

/// A plan, and the objects from which it was made.
pub(crate) struct Survey {
    pub(crate) source: Inventory,
    pub(crate) target: Inventory,
    pub(crate) plan: Plan,
    pub(crate) record: Record,
}

impl Survey {
    pub(crate) async fn take(session: &Session) -> Result<Self, Error> {
        session.console.progress("Reading both clusters");
        let (source, target) = tokio::try_join!(Inventory::read(&session.source), Inventory::read(&session.target))?;

        let plan = import_core::plan(&source.objects, &target.objects, &session.settings.options);
        let record = Record::new(&plan, &source, &session.settings.options);
        Ok(Self { source, target, plan, record })
    }

    pub(crate) fn blockers(&self) -> impl Iterator<Item = String> {
        report::findings(&self.plan, Severity::Blocker).into_iter()
    }

    /// Returns the source's workloads that stop there and start in Mesh.
    fn moved_workloads(&self) -> impl Iterator<Item = &Value> {
        let moved = self.plan.stops.iter().filter(|workload| self.plan.moves.contains(&workload.id));
        moved.filter_map(|workload| self.source.get(&workload.id))
    }

    /// Returns the source's workloads that move and have no ready pod. That includes all CronJobs.
    pub(crate) fn idle_workloads(&self) -> impl Iterator<Item = &Value> {
        self.moved_workloads().filter(|workload| {
            // The field's name depends on the kind.
            let mut counts =
                ["readyReplicas", "numberReady", "ready"].into_iter().map(|name| &workload["status"][name]);
            counts.all(|count| count.as_i64().unwrap_or(0) == 0)
        })
    }

    /// Returns the source's running pods whose workloads move.
    pub(crate) fn running_pods(&self) -> Vec<&Value> {
        let uids = self.moved_workloads().map(meta::uid);
        let owners = Owners::new(uids, self.source.of_kind("apps", "ReplicaSet"));

        let pods = self.source.of_kind("", "Pod");
        pods.filter(|pod| pod["status"]["phase"] == "Running" && owners.control(pod)).collect()
    }

    /// Checks everything that needs no temporary pod.
    pub(crate) async fn check(&self, session: &Session, journal: &mut Journal<'_>) -> Result<(), Error> {
        let mut problems: Vec<String> = self.blockers().collect();
        problems.extend(webhook_servers::deadlocks(&self.record.holds, &self.source));
        problems.extend(self.outdated_copies(session, journal));
        problems.extend(self.already_moved(journal).await?);
        problems.extend(Permissions::in_source(&self.record).missing(&session.source).await?);
        problems.extend(Permissions::in_target(&self.plan).missing(&session.target).await?);
        require_none(problems)?;

        require_none(self.rejected_holds(session).await)
    }

    /// Reports the objects that a rollback left in Mesh, and forgets those that the user has deleted.
    fn outdated_copies(&self, session: &Session, journal: &mut Journal<'_>) -> Vec<String> {
        let is_here = |copy: &OutdatedCopy| copy.target_uid == session.target.uid;
        journal.state.outdated.retain(|copy| !is_here(copy) || self.target.get(&copy.resource.id).is_some());

        let namespaces = &session.settings.options.namespaces;
        let is_selected = |copy: &OutdatedCopy| namespaces.is_empty() || namespaces.contains(&copy.namespace);
        let copies = journal.state.outdated.iter().filter(|copy| is_here(copy) && is_selected(copy));

        let advice = "is left from an import that was rolled back: save any data that you need, and delete it in Mesh";
        by_cause(copies.map(|copy| (&copy.resource.id, advice.to_owned())))
    }

    /// Reports what would move a second time: a workload without its replicas, or a claim with outdated data.
    async fn already_moved(&self, journal: &Journal<'_>) -> Result<Vec<String>, Error> {
        let mut problems = Vec::new();
        for entry in &journal.state.entries {
            let record: Record = journal.read_part(&entry.id, Part::Record).await?;
            let claims =
                record.volumes.iter().map(|volume| core("PersistentVolumeClaim", &volume.namespace, &volume.claim));
            let mut moved: Vec<_> = record.started.iter().cloned().chain(claims).collect();
            moved.retain(|resource| self.plan.moves.contains(&resource.id));

            let cause = format!("was moved by the import {}: roll that back, or pass --skip", entry.scope());
            problems.extend(by_cause(moved.iter().map(|resource| (&resource.id, cause.clone()))));
        }

        Ok(problems)
    }

    /// Reports the workloads that an admission policy or webhook of the source does not allow to stop.
    async fn rejected_holds(&self, session: &Session) -> Vec<String> {
        let mut problems = Vec::new();
        for hold in &self.record.holds {
            let url = format!("{}?dryRun=All", path(&hold.resource));
            let result = session.source.without_retries().send(Method::PATCH, &url, &hold.patch()).await;
            problems
                .extend(unless(StatusCode::NOT_FOUND, result).err().map(|error| format!("{}: {error}", hold.resource)));
        }

        problems
    }

    /// Checks that each node can take its new volumes. An earlier run has checked the ones that it created.
    pub(crate) async fn check_space(&self, session: &Session, volumes: &[SourceVolume]) -> Result<(), Error> {
        let mut needed_by_node: BTreeMap<&str, u64> = BTreeMap::new();
        for volume in volumes {
            if self.target.get(&core("PersistentVolume", "", &volume.plan.volume).id).is_none() {
                *needed_by_node.entry(&volume.plan.target_node).or_default() += volume.used_bytes;
            }
        }

        let mut problems = Vec::new();
        for (node, needed) in needed_by_node {
            session.console.progress(&format!("Checking the disk space of {node}"));
            let available = mounts::free_space(session, &self.target, node).await?;
            if needed > available {
                problems.push(format!(
                    "{node} needs {} of disk space and has {} above its reserve: free some, or pass \
                     --node SOURCE=TARGET",
                    HumanBytes(needed),
                    HumanBytes(available),
                ));
            }
        }

        require_none(problems)
    }
}

fn require_none(problems: Vec<String>) -> Result<(), Error> {
    if problems.is_empty() { Ok(()) } else { Err(Error::Blocked(problems)) }
}

/// Names the controller that would start a stopped workload again.
pub(crate) fn restarter(workload: &Value, source: &Inventory) -> Option<String> {
    let mut owners = meta::owner_references(workload).iter().map(meta::kind);
    if let Some(kind) = owners.find(|kind| *kind != "CronJob") {
        return Some(format!("the operator of its {kind}"));
    }

    let mut scalers = source.of_kind("keda.sh", "ScaledObject");
    let is_target = |scaler: &Value| scaler["spec"]["scaleTargetRef"]["name"] == meta::name(workload);
    if scalers.any(|scaler| meta::namespace(scaler) == meta::namespace(workload) && is_target(scaler)) {
        return Some("KEDA".to_owned());
    }

    let tool = meta::managed_fields(workload).iter().find_map(|entry| match entry["manager"].as_str()? {
        "argocd-controller" | "argocd-application-controller" => Some("Argo CD"),
        "kustomize-controller" | "helm-controller" => Some("Flux"),
        "fleetagent" => Some("Fleet"),
        manager if manager.starts_with("deploy@") => Some("k3s's manifests directory"),
        _ => None,
    });
    tool.map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn names_the_controller_that_would_restart_a_workload() {
        let spec = json!({ "scaleTargetRef": { "name": "queue" } });
        let source =
            Inventory::new(vec![json!({ "apiVersion": "keda.sh/v1alpha1", "kind": "ScaledObject", "spec": spec })]);
        let cases = [
            (json!({ "ownerReferences": [{ "kind": "Prometheus" }] }), Some("the operator of its Prometheus")),
            (json!({ "ownerReferences": [{ "kind": "CronJob" }] }), None),
            (json!({ "name": "queue" }), Some("KEDA")),
            (json!({ "name": "queue", "namespace": "other" }), None),
            (json!({ "managedFields": [{ "manager": "kustomize-controller" }] }), Some("Flux")),
            (json!({ "managedFields": [{ "manager": "helm" }] }), None),
        ];

        for (metadata, expected) in cases {
            assert_eq!(restarter(&json!({ "metadata": metadata }), &source).as_deref(), expected);
        }
    }
}
