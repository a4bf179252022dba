//! The [`Round`] methods for dynamic resource allocation: the kinds of resource.k8s.io.

use api_json::Value;
use api_views::{Pod, ResourceClaim};
use scheduler::Grant;
use supervisor::Error;

use super::hints::Hint;
use super::round::{Round, WriteResult};

/// The upstream scheduler plugin that waits for devices.
pub(super) const DYNAMIC_RESOURCES: &str = "DynamicResources";

/// A failure to write a pod's ResourceClaims.
pub(super) struct GrantFailure {
    /// The claims whose assumed allocation was not written.
    unwritten: Vec<String>,
    error: Error,
}

/// Returns the key under which pods wait for a ResourceClaim, in the same index as PersistentVolumeClaims.
pub(super) fn wait_key(claim: &str) -> String {
    format!("resourceclaims/{claim}")
}

impl Round {
    pub(super) fn on_device_change(&mut self, kind: &str, key: &str, object: Option<Value>) {
        self.hints.insert(if kind == "DeviceClass" { Hint::DeviceClass } else { Hint::Devices });

        let devices = &mut self.snapshot.devices;
        match kind {
            "ResourceSlice" => devices.set_slice(key, object.as_ref()),
            "DeviceClass" => devices.set_class(key, object.as_ref()),
            "DeviceTaintRule" => devices.set_taint_rule(key, object.as_ref()),
            _ => {
                devices.set_claim(key, object);
                self.bind_waiting_for(&wait_key(key));
            }
        }
    }

    /// Assumes the devices as allocated, and starts writing the claims' allocations and reservations.
    pub(super) fn grant(&mut self, key: &str, pod: Pod, grants: Vec<Grant>) {
        if grants.is_empty() {
            return;
        }

        let devices = &mut self.snapshot.devices;
        let mut writes = Vec::new();
        for grant in grants {
            devices.assume(&grant);

            let new_claim = grant.made.as_ref().map(|extended| extended.claim.as_ref());
            if let Some(claim) = new_claim.or_else(|| devices.claim(&grant.claim)) {
                writes.push((ResourceClaim::from(claim.clone()), grant));
            }
        }

        let client = self.client.clone();
        let key = key.to_owned();
        self.binds.spawn(async move {
            for (index, (claim, grant)) in writes.iter().enumerate() {
                if let Err(error) = client.grant(claim, grant, &pod).await {
                    let unwritten = writes[index..].iter().map(|(_, grant)| grant.claim.clone()).collect();
                    return WriteResult::Granted(key, Err(GrantFailure { unwritten, error }));
                }
            }
            WriteResult::Granted(key, Ok(()))
        });
    }

    pub(super) fn on_granted(&mut self, pod: &str, result: Result<(), GrantFailure>) {
        let Err(GrantFailure { unwritten, error }) = result else { return self.bind_if_ready(pod) };

        for claim in &unwritten {
            self.snapshot.devices.forget(claim);
        }
        self.hints.insert(Hint::Devices);
        self.unreserve(pod, DYNAMIC_RESOURCES, &error.to_string());
    }

    /// Releases the claims that a pod will not use.
    pub(super) fn free(&mut self, pod_uid: &str, claims: &[String]) {
        for key in claims {
            let Some(claim) = self.snapshot.devices.claim(key) else { continue };

            let claim = ResourceClaim::from(claim.clone());
            let client = self.client.clone();
            let pod_uid = pod_uid.to_owned();
            self.spawn_status_write(async move { client.free(&claim, &pod_uid).await });
        }
    }
}
