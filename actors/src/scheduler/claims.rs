//! The [`SchedulerClient`] methods that write ResourceClaims.
//!
//! See `status` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::time::Duration;

use api::kinds::pod::POD;
use api::kinds::read::items;
use api::kinds::resource_claim::{FINALIZER, RESOURCE_CLAIM};
use api::meta;
use api_json::{Value, json};
use apiserver::client::PatchType;
use scheduler::Grant;
use supervisor::Error;
use tracing::debug;

use super::client::SchedulerClient;

/// Delay before retrying a write whose outcome is unknown.
const PAUSE: Duration = Duration::from_millis(500);

/// HTTP status of a conflicting write.
const CONFLICT: u16 = 409;

impl SchedulerClient {
    /// Reserves a claim for a pod, and writes its allocation if it had none.
    ///
    /// # Errors
    /// Returns the API error. Then either nothing was written, or the claim has been taken by another pod.
    pub(super) async fn grant(&self, claim: &Value, grant: &Grant, pod: &Value) -> Result<(), Error> {
        let consumer = json!({ "resource": "pods", "name": meta::name(pod), "uid": meta::uid(pod) });
        let Some(allocation) = &grant.allocation else {
            let is_there = items(claim, "/status/reservedFor").iter().any(|one| one["uid"] == consumer["uid"]);
            let change = json!({ "metadata": { "uid": meta::uid(claim) }, "status": { "reservedFor": [consumer] } });
            return match is_there {
                true => Ok(()),
                false => self.write(claim, "status", &change, PatchType::StrategicPatch).await.map(drop),
            };
        };
        let Some(made) = &grant.made else { return self.allocate(claim.clone(), allocation, consumer).await };
        // The pod is bound as soon as its claim is allocated. Without this status, it would start without its devices.
        let claim = self.create_claim(claim).await?;
        self.write_extended_resource_status(&made.status, pod).await?;
        let allocated = self.allocate(claim, allocation, consumer).await;
        if allocated.is_err() {
            // The next attempt may choose a node where a device plugin provides the resource.
            self.write_extended_resource_status(&Value::Null, pod).await?;
        }
        allocated
    }

    /// Writes a claim's allocation and its first consumer.
    async fn allocate(&self, mut claim: Value, allocation: &Value, consumer: Value) -> Result<(), Error> {
        // Add the finalizer first, because the claim must not be deleted while it has devices.
        if !meta::finalizers(&claim).any(|one| one == FINALIZER) {
            let all: Vec<&str> = meta::finalizers(&claim).chain([FINALIZER]).collect();
            let change = json!({ "metadata": { "uid": meta::uid(&claim), "resourceVersion": meta::resource_version(&claim), "finalizers": all } });
            claim = self.write(&claim, "", &change, PatchType::MergePatch).await?;
        }
        let mut allocation = allocation.clone();
        allocation["allocationTimestamp"] = meta::time(clock::now()).into();
        let only = json!({ "uid": meta::uid(&claim), "resourceVersion": meta::resource_version(&claim) });
        let change = json!({ "metadata": only, "status": { "allocation": allocation, "reservedFor": [consumer] } });
        self.write(&claim, "status", &change, PatchType::MergePatch).await.map(drop)
    }

    /// Creates the claim for a pod's extended resources, or returns the one created earlier.
    async fn create_claim(&self, claim: &Value) -> Result<Value, Error> {
        let (client, namespace) = (self.client()?, meta::namespace(claim));
        match client.create(&RESOURCE_CLAIM, namespace, claim).await {
            Err(error) if error.code() == CONFLICT => {
                Ok(client.get(&RESOURCE_CLAIM, namespace, meta::name(claim)).await?)
            }
            made => Ok(made?),
        }
    }

    /// Writes the pod's `extendedResourceClaimStatus`, which maps the claim's requests to containers.
    async fn write_extended_resource_status(&self, status: &Value, pod: &Value) -> Result<(), Error> {
        let change =
            json!({ "metadata": { "uid": meta::uid(pod) }, "status": { "extendedResourceClaimStatus": status } });
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        self.client()?.patch(&POD, namespace, name, "status", &change, PatchType::MergePatch).await?;
        Ok(())
    }

    /// Removes a pod's reservation of a claim. If no other pod has reserved it, also deallocates its devices.
    pub(super) async fn free(&self, claim: &Value, pod: &str) {
        let uid = meta::uid(claim);
        let is_shared = items(claim, "/status/reservedFor").iter().any(|one| one["uid"] != pod);
        let (change, how) = match is_shared {
            true => {
                let removal = json!([{ "$patch": "delete", "uid": pod }]);
                (json!({ "metadata": { "uid": uid }, "status": { "reservedFor": removal } }), PatchType::StrategicPatch)
            }
            false => {
                let only = json!({ "uid": uid, "resourceVersion": meta::resource_version(claim) });
                let nothing = json!({ "allocation": null, "reservedFor": null, "devices": null });
                (json!({ "metadata": only, "status": nothing }), PatchType::MergePatch)
            }
        };
        if let Err(error) = self.write(claim, "status", &change, how).await {
            debug!(%error, claim = meta::name(claim), "failed to deallocate a ResourceClaim");
        }
    }

    /// Retries a patch until its outcome is known, because devices that may have been allocated must not go to another
    /// claim.
    async fn write(&self, claim: &Value, part: &'static str, change: &Value, how: PatchType) -> Result<Value, Error> {
        let (namespace, name) = (meta::namespace(claim), meta::name(claim));
        let mut is_unknown = false;
        loop {
            let client = self.client()?;
            match client.patch(&RESOURCE_CLAIM, namespace, name, part, change, how).await {
                Ok(written) => return Ok(written),
                Err(error) if error.code() >= 500 => {
                    debug!(%error, claim = name, "the outcome of a ResourceClaim update is unknown; retrying");
                    is_unknown = true;
                    tokio::time::sleep(PAUSE).await;
                }
                // The conflict may be with our own earlier attempt.
                Err(error) if error.code() == CONFLICT && is_unknown => {
                    let now = client.get(&RESOURCE_CLAIM, namespace, name).await?;
                    let same =
                        |pointer: &str| change.pointer(pointer).is_none_or(|new| now.pointer(pointer) == Some(new));
                    let is_ours = same("/status/allocation") && same("/metadata/finalizers");
                    return if is_ours { Ok(now) } else { Err(error.into()) };
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
