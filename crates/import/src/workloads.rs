//! Stops workloads, starts them again, and waits for their pods.

pub(crate) mod hold;
pub(crate) mod ownership;
pub(crate) mod webhook_servers;

use std::collections::BTreeSet;
use std::time::Duration;

use api::meta;
use http::StatusCode;
use import_core::{ManifestEdit, Options, Plan, Resource, Severity, VolumeCopy};
use serde::{Deserialize, Serialize};

use self::hold::{Hold, Wave};
use self::ownership::{Owners, may_write};
use crate::cluster::{Cluster, collection_in, core, is_own, text, wait};
use crate::error::{Error, unless};
use crate::inventory::Inventory;
use crate::journal::Journal;
use crate::{Console, pods, report};

/// How long pods may take to stop. None is ever forced, because it might still be writing.
const STOP_LIMIT: Duration = Duration::from_secs(600);

/// How long workloads, and any webhooks among them, may take to become ready.
const START_LIMIT: Duration = Duration::from_secs(300);

/// What a cutover does to the source, and what a rollback must stop in Mesh. It is stored in the journal.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    /// Sorted by wave.
    pub(crate) holds: Vec<Hold>,
    pub(crate) volumes: Vec<VolumeCopy>,
    /// The workloads and LoadBalancer Services that the import creates in Mesh.
    pub(crate) started: Vec<Resource>,
    /// The UIDs of the source's pods that the user has agreed to leave running.
    #[serde(default)]
    unstoppable_pods: BTreeSet<String>,
    /// The predicted failures and the accepted risks, for the final report.
    #[serde(default)]
    pub(crate) exceptions: Vec<String>,
    /// A later plan cannot derive these, because their objects no longer move.
    #[serde(default)]
    pub(crate) edits: Vec<ManifestEdit>,
}

impl Record {
    /// Lists what a cutover changes in the source and starts in Mesh, so that a later run can resume or undo it.
    pub(crate) fn new(plan: &Plan, source: &Inventory, options: &Options) -> Self {
        let mut holds = Vec::new();
        for resource in &plan.stops {
            holds.extend(source.get(&resource.id).map(|workload| Hold::new(resource.clone(), workload)));
        }
        webhook_servers::stop_last(&mut holds, source);

        let namespaces: BTreeSet<&str> = plan.moves.iter().map(|id| id.namespace.as_str()).collect();
        for volume in source.of_kind("", "PersistentVolume") {
            let spec = &volume["spec"];
            let is_affected = spec["claimRef"]["namespace"].as_str().is_some_and(|name| namespaces.contains(name));
            if is_affected && spec["persistentVolumeReclaimPolicy"] != "Retain" {
                holds.push(Hold::new(core("PersistentVolume", "", meta::name(volume)), volume));
            }
        }
        holds.sort_by_key(|hold| hold.wave);

        let balancers =
            source.of_kind("", "Service").filter(|service| text(&service["spec"]["type"]) == "LoadBalancer");
        let mut started = plan.stops.clone();
        started.extend(balancers.map(|service| core("Service", meta::namespace(service), meta::name(service))));

        // A Service from another namespace, such as an ingress controller's, is shared with other imports.
        let is_selected = |name: &str| options.namespaces.is_empty() || options.namespaces.contains(name);
        started.retain(|resource| plan.moves.contains(&resource.id) && is_selected(&resource.id.namespace));

        Self {
            holds,
            volumes: plan.volumes.clone(),
            started,
            unstoppable_pods: plan.assessment.unstoppable_pods.clone(),
            exceptions: report::findings(plan, Severity::Failure),
            edits: plan.edits.clone(),
        }
    }

    pub(crate) fn workloads<'a>(&'a self, cluster: &'a Cluster, console: &'a dyn Console) -> Workloads<'a> {
        Workloads { cluster, holds: &self.holds, unstoppable_pods: &self.unstoppable_pods, console }
    }
}

/// Some workloads of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct Workloads<'a> {
    pub(crate) cluster: &'a Cluster,
    /// Sorted by wave.
    pub(crate) holds: &'a [Hold],
    /// The UIDs of the pods that a stop does not wait for.
    pub(crate) unstoppable_pods: &'a BTreeSet<String>,
    pub(crate) console: &'a dyn Console,
}

impl Workloads<'_> {
    /// Applies the holds, and waits until the workloads have no pods and no other pod can write to the volumes.
    pub(crate) async fn stop(self, volumes: &[VolumeCopy], journal: &Journal<'_>) -> Result<(), Error> {
        for wave in self.holds.chunk_by(|first, second| first.wave == second.wave) {
            // A rollback may have taken over during the previous wait.
            journal.save().await?;

            for hold in wave {
                unless(StatusCode::NOT_FOUND, self.cluster.patch(&hold.resource, &hold.patch()).await)?;
            }

            // A CronJob's Jobs stop in the next wave, so its pods are not awaited yet.
            let mut awaited = wave.to_vec();
            awaited.retain(|hold| hold.resource.id.kind != "CronJob");
            let awaited = Workloads { holds: &awaited, ..self };
            self.wait(STOP_LIMIT, async || awaited.activity(&[]).await).await?;
        }

        self.wait(STOP_LIMIT, async || self.activity(volumes).await).await
    }

    /// Fails if anything has started since [`Self::stop`].
    pub(crate) async fn require_stopped(self, volumes: &[VolumeCopy]) -> Result<(), Error> {
        self.activity(volumes).await?.map_or(Ok(()), |activity| Err(Error::Restarted(activity)))
    }

    /// Describes something that has not stopped yet. Fails if a hold was reverted.
    async fn activity(self, volumes: &[VolumeCopy]) -> Result<Option<String>, Error> {
        let mut namespaces: BTreeSet<&str> = volumes.iter().map(|volume| volume.namespace.as_str()).collect();

        for hold in self.holds.iter().filter(|hold| hold.wave != Wave::Volumes) {
            namespaces.insert(&hold.resource.id.namespace);
            let Some(object) = self.cluster.find(&hold.resource).await? else { continue };
            let subject = format!("{} in {}", hold.resource, self.cluster.name);
            if !hold.is_applied(&object) || meta::uid(&object) != hold.uid {
                return Err(Error::Restarted(format!("{subject} was changed by another client")));
            }

            // Until then, its controller could still create a pod.
            if object["status"]["observedGeneration"].as_i64().is_some_and(|seen| seen < meta::generation(&object)) {
                return Ok(Some(format!("{subject} is waiting for its controller")));
            }
        }

        for namespace in namespaces {
            if let Some(pod) = self.running_pod(namespace, volumes).await? {
                return Ok(Some(format!("Pod/{namespace}/{pod} in {} is running", self.cluster.name)));
            }
        }

        Ok(None)
    }

    /// Returns the name of an unfinished pod that belongs to a held workload or may write to a copied volume.
    async fn running_pod(self, namespace: &str, volumes: &[VolumeCopy]) -> Result<Option<String>, Error> {
        let list = async |version, plural| self.cluster.list(&collection_in(namespace, version, plural), "").await;
        let (pods, sets, jobs) =
            tokio::try_join!(list("v1", "pods"), list("apps/v1", "replicasets"), list("batch/v1", "jobs"))?;

        let owners = Owners::new(self.holds.iter().map(|hold| hold.uid.as_str()), sets.iter().chain(&jobs));
        let is_writer =
            |pod| volumes.iter().any(|volume| volume.namespace == namespace && may_write(pod, &volume.claim));

        let awaited = pods.iter().filter(|pod| !self.unstoppable_pods.contains(meta::uid(pod)));
        let mut running = awaited.filter(|pod| !is_own(pod) && !pods::has_finished(pod));
        Ok(running.find(|pod| owners.control(pod) || is_writer(pod)).map(|pod| meta::name(pod).to_owned()))
    }

    /// Reverts the holds. A failure does not delay the others, because one of them may run the webhook that it needs.
    pub(crate) async fn start(self) -> Result<(), Error> {
        let cluster = self.cluster.without_retries();
        let mut remaining: Vec<&Hold> = self.holds.iter().rev().collect();

        let attempt = async || {
            let mut failure = None;
            for hold in std::mem::take(&mut remaining) {
                // The volumes come last, and stay protected until all workloads are restored.
                if hold.wave == Wave::Volumes && failure.is_some() {
                    remaining.push(hold);
                } else if let Err(error) = revert(&cluster, hold).await {
                    failure = Some(error.to_string());
                    remaining.push(hold);
                }
            }

            Ok(failure)
        };
        self.wait(START_LIMIT, attempt).await
    }

    /// Waits for the workloads that served before the import, except those named in `waived`.
    pub(crate) async fn wait_until_ready(self, waived: &BTreeSet<String>) -> Result<(), Error> {
        let mut unready: Vec<&Hold> = self.holds.iter().collect();
        unready.retain(|hold| !waived.contains(&hold.resource.to_string()));

        // Many workloads start slowly on a small machine, so each one that recovers renews the limit.
        while !unready.is_empty() {
            let count = unready.len();
            let obstacle = async || {
                for hold in std::mem::take(&mut unready) {
                    if !hold.has_recovered(&self.cluster.find(&hold.resource).await?.unwrap_or_default()) {
                        unready.push(hold);
                    }
                }

                let names: Vec<String> = unready.iter().map(|hold| hold.resource.to_string()).collect();
                Ok((names.len() == count).then(|| format!("not ready in {}: {}", self.cluster.name, names.join(", "))))
            };
            self.wait(START_LIMIT, obstacle).await?;
        }

        Ok(())
    }

    async fn wait(
        self,
        limit: Duration,
        mut obstacle: impl AsyncFnMut() -> Result<Option<String>, Error>,
    ) -> Result<(), Error> {
        let show = |obstacle: &String| self.console.progress(&format!("Waiting: {obstacle}"));
        wait(limit, async || Ok(obstacle().await?.inspect(show))).await
    }
}

/// Undoes a hold, and restores the field managers of the fields that it changed.
async fn revert(cluster: &Cluster, hold: &Hold) -> Result<(), Error> {
    let Some(object) = cluster.find(&hold.resource).await? else { return Ok(()) };

    // If the claim was deleted in the meantime, restoring the policy would erase the volume.
    if hold.wave == Wave::Volumes {
        let reference = &object["spec"]["claimRef"];
        let claim = core("PersistentVolumeClaim", text(&reference["namespace"]), text(&reference["name"]));
        let is_bound = object["status"]["phase"] == "Bound";
        if !is_bound || cluster.find(&claim).await?.is_none_or(|claim| meta::is_being_deleted(&claim)) {
            return Ok(());
        }
    }

    let restored = cluster.patch(&hold.resource, &hold.undo_patch(&object)).await?;
    if let Some(patch) = hold.ownership_patch(&restored) {
        cluster.patch(&hold.resource, &patch).await?;
    }

    Ok(())
}
