//! The [`SchedulerClient`] methods that write ResourceClaims.
//!
//! See `status` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::time::Duration;

use api::kinds::pod::POD;
use api::kinds::resource_claim::{FINALIZER, RESOURCE_CLAIM};
use api::meta;
use api_json::{Value, json};
use api_views::{Pod, ResourceClaim};
use apiserver::client::PatchType;
use scheduler::Grant;
use supervisor::Error;
use tracing::debug;

use super::client::SchedulerClient;

/// Delay before retrying a write whose outcome is unknown.
const PAUSE: Duration = Duration::from_millis(500);

/// HTTP status of a conflicting write.
const CONFLICT: u16 = 409;

/// From this HTTP status up, a write may have taken effect despite the error.
const SERVER_ERROR: u16 = 500;

impl SchedulerClient {
    /// Reserves a claim for a pod, and writes its allocation if it had none.
    ///
    /// # Errors
    /// Returns the API error. Then either nothing was written, or the claim has been taken by another pod.
    pub(super) async fn grant(&self, claim: &ResourceClaim, grant: &Grant, pod: &Pod) -> Result<(), Error> {
        let Some(allocation) = &grant.allocation else { return self.reserve(claim, pod).await };
        let Some(extended) = &grant.made else { return self.allocate(claim.clone(), allocation, pod).await };

        // The pod is bound as soon as its claim is allocated. Without this status, it would start without its devices.
        let claim = self.create_claim(claim).await?;
        self.write_extended_resource_status(&extended.status, pod).await?;

        let allocated = self.allocate(claim, allocation, pod).await;
        if allocated.is_err() {
            // The next attempt may choose a node where a device plugin provides the resource.
            self.write_extended_resource_status(&Value::Null, pod).await?;
        }
        allocated
    }

    /// Adds a pod to the consumers of an allocated claim.
    async fn reserve(&self, claim: &ResourceClaim, pod: &Pod) -> Result<(), Error> {
        if claim.status().reserved_for().iter().any(|consumer| consumer.uid() == pod.metadata().uid()) {
            return Ok(());
        }

        let patch =
            json!({ "metadata": { "uid": claim.metadata().uid() }, "status": { "reservedFor": [consumer(pod)] } });
        self.write(claim, "status", &patch, PatchType::StrategicPatch).await.map(drop)
    }

    /// Writes a claim's allocation and its first consumer.
    async fn allocate(&self, mut claim: ResourceClaim, allocation: &Value, pod: &Pod) -> Result<(), Error> {
        // Add the finalizer first, because the claim must not be deleted while it has devices.
        let finalizers = claim.metadata().finalizers();
        if !finalizers.iter().any(|finalizer| *finalizer == FINALIZER) {
            let mut metadata = if_unchanged(&claim);
            metadata["finalizers"] = finalizers.iter().cloned().chain([FINALIZER.into()]).collect();
            claim = self.write(&claim, "", &json!({ "metadata": metadata }), PatchType::MergePatch).await?;
        }

        let mut allocation = allocation.clone();
        allocation["allocationTimestamp"] = meta::time(clock::now()).into();
        let status = json!({ "allocation": allocation, "reservedFor": [consumer(pod)] });
        let patch = json!({ "metadata": if_unchanged(&claim), "status": status });
        self.write(&claim, "status", &patch, PatchType::MergePatch).await.map(drop)
    }

    /// Creates the claim for a pod's extended resources, or returns the one created earlier.
    async fn create_claim(&self, claim: &ResourceClaim) -> Result<ResourceClaim, Error> {
        let client = self.client()?;
        let namespace = claim.metadata().namespace();

        let stored = match client.create(&RESOURCE_CLAIM, namespace, claim.as_value()).await {
            Err(error) if error.code() == CONFLICT => {
                client.get(&RESOURCE_CLAIM, namespace, claim.metadata().name()).await?
            }
            created => created?,
        };
        Ok(stored.into())
    }

    /// Writes the pod's `extendedResourceClaimStatus`, which maps the claim's requests to containers.
    async fn write_extended_resource_status(&self, status: &Value, pod: &Pod) -> Result<(), Error> {
        let pod = pod.metadata();
        let patch = json!({ "metadata": { "uid": pod.uid() }, "status": { "extendedResourceClaimStatus": status } });
        self.client()?.patch(&POD, pod.namespace(), pod.name(), "status", &patch, PatchType::MergePatch).await?;
        Ok(())
    }

    /// Removes a pod's reservation of a claim. If no other pod has reserved it, also deallocates its devices.
    pub(super) async fn free(&self, claim: &ResourceClaim, pod_uid: &str) {
        let is_shared = claim.status().reserved_for().iter().any(|consumer| consumer.uid() != pod_uid);
        let written = if is_shared {
            let status = json!({ "reservedFor": [{ "$patch": "delete", "uid": pod_uid }] });
            let patch = json!({ "metadata": { "uid": claim.metadata().uid() }, "status": status });
            self.write(claim, "status", &patch, PatchType::StrategicPatch).await
        } else {
            let status = json!({ "allocation": null, "reservedFor": null, "devices": null });
            let patch = json!({ "metadata": if_unchanged(claim), "status": status });
            self.write(claim, "status", &patch, PatchType::MergePatch).await
        };

        if let Err(error) = written {
            debug!(%error, claim = claim.metadata().name(), "failed to deallocate a ResourceClaim");
        }
    }

    /// Retries a patch until its outcome is known, because devices that may have been allocated must not go to another
    /// claim.
    async fn write(
        &self,
        claim: &ResourceClaim,
        subresource: &'static str,
        patch: &Value,
        patch_type: PatchType,
    ) -> Result<ResourceClaim, Error> {
        let namespace = claim.metadata().namespace();
        let name = claim.metadata().name();

        let mut is_unknown = false;
        loop {
            let client = self.client()?;
            match client.patch(&RESOURCE_CLAIM, namespace, name, subresource, patch, patch_type).await {
                Ok(written) => return Ok(written.into()),
                Err(error) if error.code() >= SERVER_ERROR => {
                    debug!(%error, claim = name, "the outcome of a ResourceClaim update is unknown; retrying");
                    is_unknown = true;
                    tokio::time::sleep(PAUSE).await;
                }
                // The conflict may be with our own earlier attempt.
                Err(error) if error.code() == CONFLICT && is_unknown => {
                    let stored = client.get(&RESOURCE_CLAIM, namespace, name).await?;
                    return if is_applied(patch, &stored) { Ok(stored.into()) } else { Err(error.into()) };
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns a pod's entry in `status.reservedFor`.
fn consumer(pod: &Pod) -> Value {
    json!({ "resource": "pods", "name": pod.metadata().name(), "uid": pod.metadata().uid() })
}

/// Returns the metadata with which a patch applies only to this revision of the claim.
fn if_unchanged(claim: &ResourceClaim) -> Value {
    json!({ "uid": claim.metadata().uid(), "resourceVersion": claim.metadata().resource_version() })
}

/// Returns whether a claim has the allocation and the finalizers that a patch sets. This compares JSON, because a null
/// in a patch differs from an absent field.
fn is_applied(patch: &Value, claim: &Value) -> bool {
    let matches = |pointer: &str| patch.pointer(pointer).is_none_or(|new| claim.pointer(pointer) == Some(new));
    matches("/status/allocation") && matches("/metadata/finalizers")
}
