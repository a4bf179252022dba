//! The [`Round`] methods for dynamic resource allocation: ResourceSlices, DeviceClasses and ResourceClaims.

use api_json::Value;
use scheduler::Grant;
use supervisor::Error;

use super::hints::Hint;
use super::round::{Round, WriteResult};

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
            _ => {
                devices.set_claim(key, object);
                self.reserved.waiting_for(&wait_key(key)).iter().for_each(|pod| self.bind_if_ready(pod));
            }
        }
    }

    /// Assumes the devices as allocated, and starts writing the claims' allocations and reservations.
    pub(super) fn grant(&mut self, pod: &str, object: &Value, grants: Vec<Grant>) {
        if grants.is_empty() {
            return;
        }
        let devices = &mut self.snapshot.devices;
        grants.iter().for_each(|grant| devices.assume(grant));
        let known = |grant: Grant| {
            let made = grant.made.as_ref().map(|made| made.claim.as_ref());
            let claim = made.or_else(|| devices.claim(&grant.claim))?.clone();
            Some((claim, grant))
        };
        let todo: Vec<(Value, Grant)> = grants.into_iter().filter_map(known).collect();
        let (client, key, pod) = (self.client.clone(), pod.to_owned(), object.clone());
        self.binds.spawn(async move {
            for (at, (claim, grant)) in todo.iter().enumerate() {
                if let Err(error) = client.grant(claim, grant, &pod).await {
                    let lost = todo[at..].iter().map(|(_, grant)| grant.claim.clone()).collect();
                    return WriteResult::Granted(key, Err((lost, error)));
                }
            }
            WriteResult::Granted(key, Ok(()))
        });
    }

    pub(super) fn granted(&mut self, pod: &str, result: Result<(), (Vec<String>, Error)>) {
        match result {
            Ok(()) => self.bind_if_ready(pod),
            Err((lost, error)) => {
                lost.iter().for_each(|claim| self.snapshot.devices.forget(claim));
                self.hints.insert(Hint::Devices);
                self.unreserve(pod, "DynamicResources", &error.to_string());
            }
        }
    }

    /// Returns whether the devices that a pod waits for are ready.
    ///
    /// # Errors
    /// Fails if they can never become ready.
    pub(super) fn has_devices(&self, pod: &str, claims: &[String]) -> Result<bool, String> {
        for claim in claims {
            if !self.snapshot.devices.is_ready(claim, pod)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Releases the claims that a pod will not use.
    pub(super) fn free(&mut self, pod: &str, claims: &[String]) {
        for claim in claims.iter().filter_map(|claim| self.snapshot.devices.claim(claim)).cloned().collect::<Vec<_>>() {
            let (client, pod) = (self.client.clone(), pod.to_owned());
            self.spawn_status_write(async move { client.free(&claim, &pod).await });
        }
    }
}
