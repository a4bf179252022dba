//! Extended resources backed by DRA. On a node without a device plugin for the resource, the scheduler generates a
//! claim for the pod.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#extended-resource>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::quota::GENERATED_CLAIM;
use api_json::{Value, json};

use super::Devices;
use super::claim::Claim;
use crate::node::Node;
use crate::place::mix;
use crate::pod::Pod;
use crate::raw::Container;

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
        let mut all: Vec<_> = container.resources.requests.iter().collect();
        all.sort_by_key(|(name, _)| *name);
        let own = all.into_iter().enumerate().filter(|(_, (name, _))| {
            name.starts_with(BY_CLASS) || name.contains('/') && !name.contains("kubernetes.io/")
        });
        let one = |(at, (name, amount)): (usize, (&String, &Value))| Self {
            container: container.name.clone(),
            is_init,
            resource: name.clone(),
            request: format!("container-{container_index}-request-{at}"),
            count: api::quantity::Quantity::from_json(amount).map_or(0, |amount| amount.value()),
        };
        own.map(one).filter(|one| one.count > 0).collect()
    }
}

impl Devices {
    /// Returns the DeviceClass that backs a resource.
    pub(super) fn class_of<'a>(&'a self, resource: &'a str) -> Option<&'a str> {
        if let Some(class) = resource.strip_prefix(BY_CLASS) {
            return self.classes.contains_key(class).then_some(class);
        }
        let named = self.classes.iter().filter(|(_, class)| class.spec.extended_resource_name == resource);
        // If several classes match, the newest wins, then the first by name.
        let by_age = |(name, class): &(&String, &super::Class)| {
            (class.metadata.creation_timestamp.clone(), std::cmp::Reverse((*name).clone()))
        };
        named.max_by_key(by_age).map(|(name, _)| name.as_str())
    }
}

/// A claim's requests, each with its device count.
type Requests<'a> = Vec<(&'a str, i64)>;

/// Returns the requests for one resource, and the `(container, request)` mappings.
///
/// An init container reuses the devices of later containers. Init containers run one at a time, so one extra request
/// for the largest shortfall serves them all.
fn shared<'a>(all: &[&'a ExtendedRequest]) -> (Requests<'a>, Vec<(&'a str, &'a str)>) {
    let lasting = all.iter().filter(|one| !one.is_init);
    let mut requests: Requests<'a> = lasting.clone().map(|one| (one.request.as_str(), one.count)).collect();
    let mut users: Vec<_> = lasting.map(|one| (one.container.as_str(), one.request.as_str())).collect();
    let (mut most, mut beyond) = (None, Vec::new());
    for (at, one) in all.iter().enumerate().filter(|(_, one)| one.is_init) {
        let mut missing = one.count;
        for later in all[at..].iter().filter(|later| !later.is_init) {
            if missing > 0 {
                users.push((&one.container, &later.request));
                missing -= later.count;
            }
        }
        if missing > 0 {
            beyond.push(one.container.as_str());
            most = most.filter(|(_, count)| *count >= missing).or(Some((one.request.as_str(), missing)));
        }
    }
    if let Some((request, _)) = most {
        users.extend(beyond.into_iter().map(|container| (container, request)));
    }
    requests.extend(most);
    (requests, users)
}

/// Builds the claim that a pod needs on a node, and returns its key, the claim and the pod status.
/// Returns `None` if device plugins provide all the resources.
pub(super) fn claim(pod: &Pod, requested: &[(&ExtendedRequest, &str)], node: &Node) -> Option<(String, Claim, Value)> {
    let mut missing: BTreeMap<&str, (&str, Vec<&ExtendedRequest>)> = BTreeMap::new();
    for (one, class) in requested.iter().filter(|(one, _)| !has_plugin(node, &one.resource)) {
        missing.entry(&one.resource).or_insert((class, Vec::new())).1.push(one);
    }
    let (mut requests, mut mappings) = (Vec::new(), Vec::new());
    for (resource, (class, all)) in missing {
        let (own, users) = shared(&all);
        requests.extend(own.into_iter().map(|(name, count)| json!({ "name": name, "exactly": { "deviceClassName": class, "allocationMode": "ExactCount", "count": count } })));
        mappings.extend(users.into_iter().map(|(container, request)| json!({ "containerName": container, "resourceName": resource, "requestName": request })));
    }
    if requests.is_empty() {
        return None;
    }
    requests.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
    let requests = Value::from(requests);
    let stem = pod.name[..pod.name.len().min(STEM_BYTES)].trim_end_matches(['.', '-']);
    // The same requests produce the same name, so an existing claim is found again.
    let name = format!("{stem}-extended-resources-{:05x}", mix(&pod.uid, &requests.to_string()) & 0xf_ffff);
    let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid, "controller": true, "blockOwnerDeletion": true });
    let metadata = json!({ "namespace": pod.namespace, "name": name, "annotations": { GENERATED_CLAIM: "true" }, "ownerReferences": [owner] });
    let object = json!({ "metadata": metadata, "spec": { "devices": { "requests": requests } } });
    let status = json!({ "requestMappings": mappings, "resourceClaimName": name });
    Some((format!("{}/{name}", pod.namespace), Claim::read(object)?, status))
}

/// Returns whether a device plugin provides the resource. A removed plugin leaves a count of zero.
pub(super) fn has_plugin(node: &Node, resource: &str) -> bool {
    node.allocatable.extended.get(resource).is_some_and(|count| *count > 0)
}
