//! Extended resources backed by DRA. On a node without a device plugin for the resource, the scheduler generates a
//! claim for the pod.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#extended-resource>.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::quantity::Quantity;
use api::quota::GENERATED_CLAIM;
use api_json::{Value, json};
use api_views::{Container, DeviceRequest};

use super::Devices;
use super::claim::Claim;
use crate::node::Node;
use crate::place::mix;
use crate::pod::Pod;

/// The prefix of each DeviceClass's implicit extended resource name.
const BY_CLASS: &str = "deviceclass.resource.kubernetes.io/";

/// The maximum length of the pod's name in the claim's name.
const STEM_BYTES: usize = 37;

/// One container's request for one extended resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExtendedRequest {
    container: String,
    /// Whether the container exits before later ones start.
    is_init: bool,
    pub(super) resource: String,
    /// The request's name in the claim.
    request: String,
    /// The number of devices.
    count: i64,
}

/// A claim that the scheduler generates for a pod's extended resources.
#[derive(Clone, Debug, PartialEq)]
pub struct GeneratedClaim {
    /// The claim to create.
    pub claim: Arc<Value>,
    /// The pod's `status.extendedResourceClaimStatus`, which maps containers to requests.
    pub status: Value,
}

impl ExtendedRequest {
    /// Returns a container's extended resource requests. Their names contain the container's index and the resource's
    /// sorted index.
    pub(crate) fn of(container_index: usize, container: &Container, is_init: bool) -> Vec<Self> {
        let mut resources: Vec<_> = container.resources().requests().iter().collect();
        resources.sort_by_key(|(name, _)| *name);

        let mut requests = Vec::new();
        for (index, (name, amount)) in resources.into_iter().enumerate() {
            if !is_extended(name) {
                continue;
            }

            let count = Quantity::from_json(amount).map_or(0, |amount| amount.value());
            if count > 0 {
                requests.push(Self {
                    container: container.name().to_owned(),
                    is_init,
                    resource: name.clone(),
                    request: format!("container-{container_index}-request-{index}"),
                    count,
                });
            }
        }
        requests
    }
}

fn is_extended(resource: &str) -> bool {
    resource.starts_with(BY_CLASS) || (resource.contains('/') && !resource.contains("kubernetes.io/"))
}

impl Devices {
    /// Returns the DeviceClass that backs a resource.
    pub(super) fn class_of<'a>(&'a self, resource: &'a str) -> Option<&'a str> {
        if let Some(class) = resource.strip_prefix(BY_CLASS) {
            return self.classes.contains_key(class).then_some(class);
        }

        // If several classes match, the newest wins, then the first by name.
        let matching = self.classes.iter().filter(|(_, class)| class.spec.extended_resource_name == resource);
        let (name, _) = matching.max_by_key(|&(name, class)| (&class.metadata.creation_timestamp, Reverse(name)))?;
        Some(name)
    }
}

/// The claim that a pod's extended resources need on one node.
pub(super) struct ExtendedClaim {
    /// The claim's namespace and name.
    pub(super) key: String,
    pub(super) claim: Claim,
    /// The pod's `status.extendedResourceClaimStatus`.
    pub(super) status: Value,
}

/// A request in the generated claim.
#[derive(Clone, Copy)]
struct ClaimRequest<'a> {
    name: &'a str,
    count: i64,
}

/// Gives a container the devices of a request.
struct Mapping<'a> {
    container: &'a str,
    request: &'a str,
}

/// Returns the claim's requests for one resource, and the containers that use them.
///
/// An init container reuses the devices of later containers. Init containers run one at a time, so one extra request
/// for the largest shortfall serves them all.
fn share_requests<'a>(needs: &[&'a ExtendedRequest]) -> (Vec<ClaimRequest<'a>>, Vec<Mapping<'a>>) {
    let mut requests = Vec::new();
    let mut mappings = Vec::new();
    for need in needs.iter().filter(|need| !need.is_init) {
        requests.push(ClaimRequest { name: &need.request, count: need.count });
        mappings.push(Mapping { container: &need.container, request: &need.request });
    }

    let mut extra: Option<ClaimRequest<'a>> = None;
    let mut users_of_extra = Vec::new();
    for (index, init) in needs.iter().enumerate().filter(|(_, need)| need.is_init) {
        let mut missing = init.count;
        for later in needs[index..].iter().filter(|later| !later.is_init) {
            if missing > 0 {
                mappings.push(Mapping { container: &init.container, request: &later.request });
                missing -= later.count;
            }
        }

        if missing > 0 {
            users_of_extra.push(init.container.as_str());
            if extra.is_none_or(|extra| extra.count < missing) {
                extra = Some(ClaimRequest { name: &init.request, count: missing });
            }
        }
    }

    if let Some(extra) = extra {
        mappings.extend(users_of_extra.into_iter().map(|container| Mapping { container, request: extra.name }));
        requests.push(extra);
    }
    (requests, mappings)
}

/// Builds the claim that a pod needs on a node. Returns `None` if device plugins provide all the resources.
pub(super) fn claim(pod: &Pod, requested: &[(&ExtendedRequest, &str)], node: &Node) -> Option<ExtendedClaim> {
    let mut by_resource: BTreeMap<&str, (&str, Vec<&ExtendedRequest>)> = BTreeMap::new();
    for (need, class) in requested.iter().filter(|(need, _)| !has_plugin(node, &need.resource)) {
        let (_, needs) = by_resource.entry(&need.resource).or_insert((class, Vec::new()));
        needs.push(need);
    }

    let mut requests = Vec::new();
    let mut mappings = Vec::new();
    for (resource, (class, needs)) in by_resource {
        let (resource_requests, resource_mappings) = share_requests(&needs);
        for ClaimRequest { name, count } in resource_requests {
            let exactly = json!({ "deviceClassName": class, "allocationMode": "ExactCount", "count": count });
            requests.push(json!({ "name": name, "exactly": exactly }));
        }
        for Mapping { container, request } in resource_mappings {
            mappings.push(json!({ "containerName": container, "resourceName": resource, "requestName": request }));
        }
    }
    if requests.is_empty() {
        return None;
    }

    requests.sort_by(|left, right| DeviceRequest::of(left).name().cmp(DeviceRequest::of(right).name()));
    let requests = Value::from(requests);
    let name = claim_name(pod, &requests);

    Some(ExtendedClaim {
        key: format!("{}/{name}", pod.namespace),
        claim: Claim::read(claim_object(pod, &name, &requests))?,
        status: json!({ "requestMappings": mappings, "resourceClaimName": name }),
    })
}

/// The same requests produce the same name, so an existing claim is found again.
fn claim_name(pod: &Pod, requests: &Value) -> String {
    let stem = pod.name[..pod.name.len().min(STEM_BYTES)].trim_end_matches(['.', '-']);
    let suffix = mix(&pod.uid, &requests.to_string()) & 0xf_ffff;
    format!("{stem}-extended-resources-{suffix:05x}")
}

fn claim_object(pod: &Pod, name: &str, requests: &Value) -> Value {
    json!({
        "metadata": {
            "namespace": pod.namespace,
            "name": name,
            "annotations": { GENERATED_CLAIM: "true" },
            "ownerReferences": [{
                "apiVersion": "v1",
                "kind": "Pod",
                "name": pod.name,
                "uid": pod.uid,
                "controller": true,
                "blockOwnerDeletion": true,
            }],
        },
        "spec": { "devices": { "requests": requests } },
    })
}

/// Returns whether a device plugin provides the resource. A removed plugin leaves a count of zero.
pub(super) fn has_plugin(node: &Node, resource: &str) -> bool {
    node.allocatable.extended.get(resource).is_some_and(|count| *count > 0)
}
