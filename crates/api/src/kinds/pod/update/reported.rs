//! Validation of what a pod's status reports about its claims, devices and users.
//!
//! Earlier releases did not check these fields, so an error that the stored pod has too is ignored.

use std::collections::BTreeSet;

use api_json::Value;
use api_views::{ContainerStatus, LinuxContainerUser, Pod};

use super::super::validate::primitives::{id, label, subdomain, within};
use crate::field::{Errors, Path};
use crate::kinds::read::{indexed, items, text, texts};

const STATUS: Path<'static> = Path::new("status");

const HEALTH: &[&str] = &["Healthy", "Unhealthy", "Unknown"];

/// Maximum length of a device's health message.
const HEALTH_MESSAGE_MAX: usize = 1024;

/// Each list of container statuses, with the list in the spec whose containers can have devices.
const LISTS: [(&str, Option<&str>); 3] = [
    ("containerStatuses", Some("containers")),
    ("initContainerStatuses", Some("initContainers")),
    ("ephemeralContainerStatuses", None),
];

/// Validates a pod's status against its spec.
pub(super) fn check(pod: &Value, errors: &mut Errors) {
    generation(&pod["status"], &STATUS, errors);
    for (index, condition) in items(pod, "/status/conditions").iter().enumerate() {
        generation(condition, &STATUS.child("conditions").index(index), errors);
    }

    claims(pod, errors);
    extended_resources(pod, errors);

    for (list, containers) in LISTS {
        let containers = containers.map(|name| indexed(items(&pod["spec"][name], ""), "/name"));
        for (index, status) in items(&pod["status"][list], "").iter().enumerate() {
            let path = STATUS.child(list);
            let path = path.index(index);
            if let Some(linux) = ContainerStatus::of(status).user().linux_opt() {
                user(Pod::of(pod), linux, &path.child("user").child("linux"), errors);
            }

            let resources = items(status, "/allocatedResourcesStatus");
            let path = path.child("allocatedResourcesStatus");
            match &containers {
                Some(containers) => devices(resources, containers.get(text(status, "/name")).copied(), &path, errors),
                None if resources.is_empty() => {}
                None => errors.forbidden(&path, "must not be specified in container status"),
            }
        }
    }
}

fn generation(owner: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(negative) = owner["observedGeneration"].as_i64().filter(|number| *number < 0) {
        errors.invalid(&path.child("observedGeneration"), negative, "must be a non-negative integer");
    }
}

fn claims(pod: &Value, errors: &mut Errors) {
    let declared = texts(items(pod, "/spec/resourceClaims"), "/name");
    let mut seen = BTreeSet::new();
    let list = STATUS.child("resourceClaimStatuses");

    for (index, status) in items(pod, "/status/resourceClaimStatuses").iter().enumerate() {
        let name = text(status, "/name");
        let path = list.index(index);
        if !declared.contains(name) {
            errors.invalid(&path.child("name"), name, "must match the name of an entry in `spec.resourceClaims`");
        }
        if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
        if let Some(claim) = status["resourceClaimName"].as_str() {
            subdomain(claim, &path.child("resourceClaimName"), errors);
        }
    }
}

/// Validates `status.extendedResourceClaimStatus`: each mapping must name a container and a resource that it requests.
fn extended_resources(pod: &Value, errors: &mut Errors) {
    const NO_CONTAINER: &str = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
    const NO_REQUEST: &str = "must match the extended resource name of an entry in \
                              spec.initContainers.resources.requests or spec.containers.resources.requests";
    const FIELDS: [&str; 3] = ["containerName", "resourceName", "requestName"];
    let Some(status) = pod["status"].get("extendedResourceClaimStatus") else { return };

    let path = STATUS.child("extendedResourceClaimStatus");
    let mappings = items(status, "/requestMappings");
    let list = path.child("requestMappings");
    if mappings.is_empty() {
        errors.required(&list, "at least one request mapping is required");
    }

    let mut containers = indexed(items(pod, "/spec/initContainers"), "/name");
    containers.extend(indexed(items(pod, "/spec/containers"), "/name"));
    let mut seen = BTreeSet::new();
    for (index, mapping) in mappings.iter().enumerate() {
        let values = FIELDS.map(|field| text(&mapping[field], ""));
        let at = list.index(index);
        let [container, resource, request] = values;
        match containers.get(container) {
            None => errors.invalid(&at.child("containerName"), container, NO_CONTAINER),
            Some(spec) if !requests(spec, resource) => errors.invalid(&at.child("resourceName"), resource, NO_REQUEST),
            Some(_) => {}
        }

        label(request, &path.child("requestName"), errors);
        if !seen.insert(values) {
            for (field, value) in FIELDS.into_iter().zip(values) {
                errors.duplicate(&at.child(field), value);
            }
        }
    }

    match text(status, "/resourceClaimName") {
        "" => errors.required(&path.child("resourceClaimName"), ""),
        name => subdomain(name, &path.child("resourceClaimName"), errors),
    }
}

fn requests(container: &Value, resource: &str) -> bool {
    container["resources"]["requests"].get(resource).is_some()
}

fn user(pod: &Pod, linux: &LinuxContainerUser, path: &Path<'_>, errors: &mut Errors) {
    if pod.spec().os().name() == "windows" {
        return errors.forbidden(path, "cannot be set for a windows pod");
    }

    // An image can name a user whose ID no spec could request. Upstream makes no such exception for groups.
    within(linux.uid(), (0, u32::MAX.into()), &path.child("uid"), errors);
    id(Some(&linux.gid().into()), &path.child("gid"), errors);
    for (index, group) in linux.supplemental_groups().iter().enumerate() {
        id(Some(group), &path.child("supplementalGroups").index(index), errors);
    }
}

/// Validates one container's `allocatedResourcesStatus`.
fn devices(resources: &[Value], container: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    const NO_CLAIM: &str = "must match one of the container's resource claims in a format \
                            'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty";
    let claims = container.into_iter().flat_map(|spec| items(spec, "/resources/claims"));
    let claims: BTreeSet<(&str, &str)> = claims.map(|claim| (text(claim, "/name"), text(claim, "/request"))).collect();

    for (index, resource) in resources.iter().enumerate() {
        let name = text(resource, "/name");
        let path = path.index(index);
        match (container, name.strip_prefix("claim:")) {
            (Some(_), Some(claim)) if !claims.contains(&claim.split_once('/').unwrap_or((claim, ""))) => {
                errors.invalid(&path.child("name"), name, NO_CLAIM);
            }
            (Some(spec), None) if !requests(spec, name) => {
                errors.invalid(&path.child("name"), name, "must match one of the container's resource requests");
            }
            _ => {}
        }

        let list = path.child("resources");
        let mut seen = BTreeSet::new();
        for (index, device) in items(resource, "/resources").iter().enumerate() {
            let health = text(device, "/health");
            let device_id = text(device, "/resourceID");
            let at = list.index(index);
            if !HEALTH.contains(&health) {
                errors.not_supported(&at.child("health"), health, HEALTH);
            }
            if text(device, "/message").len() > HEALTH_MESSAGE_MAX {
                errors.too_long(&at.child("message"), HEALTH_MESSAGE_MAX);
            }
            if !seen.insert(device_id) {
                errors.duplicate(&at.child("resourceID"), device_id);
            }
        }
    }
}
