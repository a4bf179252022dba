//! Validation of resource requests, limits and claims.
//!
//! See <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/> and
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;

use super::super::super::read::{entries, items, text};
use super::super::amounts;
use super::primitives::{self, label, qualified};
use crate::field::{Errors, Kind, Path};
use crate::names;
use crate::quantity::Quantity;

/// Standard resource names of containers, quotas and volumes, besides [`COUNTED`].
const MEASURED: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];

/// Standard object count resources.
const COUNTED: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

const OF_CONTAINERS: &[&str] = &["cpu", "memory", "ephemeral-storage"];

const COMPUTE: &[&str] = &["cpu", "memory"];

const HUGE_PAGES: &str = "hugepages-";

/// Validates a resource name and reports errors at the path.
pub(in crate::kinds) type NameCheck = fn(&str, &Path<'_>, &mut Errors);

/// Validates a container's `resources`.
pub(super) fn of_container(pod_claims: &BTreeSet<&str>, container: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(resources) = container.get("resources") {
        requirements(resources, container_name, path, errors);
        claims(pod_claims, resources, &path.child("claims"), errors);
    }
}

/// Validates pod-level `resources`.
pub(super) fn of_pod(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(resources) = spec.get("resources") else { return };
    if resources.get("claims").is_some() {
        errors.forbidden(&path.child("claims"), "claims may not be set for Resources at pod-level");
    }
    requirements(resources, pod_name, path, errors);
    consistent(spec, resources, path, errors);
}

/// Validates the limits and requests of a container or pod, each alone and against each other.
fn requirements(resources: &Value, check_name: NameCheck, path: &Path<'_>, errors: &mut Errors) {
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");

    amounts(entries(resources, "/limits"), check_name, &limits_path, errors);
    for (name, amount) in entries(resources, "/requests") {
        let path = requests_path.key(name);
        amount_of(name, amount, check_name, &path, errors);
        let limit = resources.get("limits").and_then(|limits| limits.get(name));
        within(name, amount, limit, (&requests_path, &limits_path), errors);
    }

    let named = |part: &'static str| entries(resources, part).map(|(name, _)| name);
    let all: Vec<&str> = named("/limits").chain(named("/requests")).collect();
    if all.iter().any(|name| name.starts_with(HUGE_PAGES)) && !all.iter().any(|name| COMPUTE.contains(name)) {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
}

/// Checks that a request does not exceed its limit, and equals it if the resource cannot be overcommitted.
fn within(
    name: &str,
    amount: &Value,
    limit: Option<&Value>,
    (requests, limits): (&Path<'_>, &Path<'_>),
    errors: &mut Errors,
) {
    let can_overcommit = is_native(name) && !name.starts_with(HUGE_PAGES);
    let Some(limit) = limit else {
        if !can_overcommit {
            errors.required(limits, "Limit must be set for non overcommitable resources");
        }
        return;
    };

    let (Ok(requested), Ok(limit_amount)) = (Quantity::from_json(amount), Quantity::from_json(limit)) else { return };
    if requested != limit_amount && !can_overcommit {
        errors.invalid(requests, requested.to_string(), format!("must be equal to {name} limit of {limit_amount}"));
    } else if requested > limit_amount {
        errors.invalid(
            requests,
            requested.to_string(),
            format!("must be less than or equal to {name} limit of {limit_amount}"),
        );
    }
}

/// Validates the names and quantities of a resource list.
pub(in crate::kinds) fn amounts<'a>(
    list: impl Iterator<Item = (&'a str, &'a Value)>,
    check_name: NameCheck,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    for (name, amount) in list {
        amount_of(name, amount, check_name, &path.key(name), errors);
    }
}

fn amount_of(name: &str, amount: &Value, check_name: NameCheck, path: &Path<'_>, errors: &mut Errors) {
    check_name(name, path, errors);

    let Ok(quantity) = Quantity::from_json(amount) else { return };
    if quantity.nanos() < 0 {
        errors.invalid(path, quantity.to_string(), "must be greater than or equal to 0");
    }
    if !is_native(name) && quantity.milli_value() % 1000 != 0 {
        errors.invalid(path, quantity.to_string(), "must be an integer");
    }

    if let Some(size) = name.strip_prefix(HUGE_PAGES).and_then(|size| size.parse::<Quantity>().ok()) {
        let divides = size.value() > 0 && quantity.nanos() >= 0 && quantity.value() % size.value() == 0;
        if !divides {
            errors.invalid(
                path,
                quantity.to_string(),
                format!("{quantity} is not positive integer multiple of {name}"),
            );
        }
    }
}

/// Checks that a quantity is not negative, and is an integer for object counts and extended resources.
pub(in crate::kinds) fn amount_value(name: &str, amount: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Ok(quantity) = Quantity::from_json(amount) else { return };
    if quantity.nanos() < 0 {
        errors.invalid(path, quantity.to_string(), "must be greater than or equal to 0");
    }

    let extended = !is_native(name) && !name.starts_with("requests.");
    if (COUNTED.contains(&name) || extended) && quantity.milli_value() % 1000 != 0 {
        errors.invalid(path, quantity.to_string(), "must be an integer");
    }
}

fn is_standard(name: &str) -> bool {
    MEASURED.contains(&name) || COUNTED.contains(&name)
}

/// Returns whether a resource is native to Kubernetes rather than extended.
fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Validates any resource name and returns whether it is valid.
pub(in crate::kinds) fn resource_name(name: &str, path: &Path<'_>, errors: &mut Errors) -> bool {
    let before = errors.0.len();
    qualified(name, path, errors);
    if errors.0.len() == before
        && !name.contains('/')
        && !is_standard(name)
        && !name.trim_start_matches("requests.").starts_with(HUGE_PAGES)
    {
        errors.invalid(path, name, "must be a standard resource type or fully qualified");
    }

    errors.0.len() == before
}

/// Validates the name of a quota resource.
pub(in crate::kinds) fn quota_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    resource_name(name, path, errors);
    let is_huge_pages = name.trim_start_matches("requests.").starts_with(HUGE_PAGES);
    if !name.contains('/') && !is_huge_pages && (name == "storage" || !is_standard(name)) {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Validates the name of a container resource.
pub(in crate::kinds) fn container_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    resource_name(name, path, errors);
    if !name.contains('/') {
        if !OF_CONTAINERS.contains(&name) && !name.starts_with(HUGE_PAGES) {
            errors.invalid(path, name, "must be a standard resource for containers");
        }
    } else if !is_native(name)
        && (name.starts_with("requests.") || !names::qualified_name(&format!("requests.{name}")).is_empty())
    {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

fn pod_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    let supported = COMPUTE.contains(&name) || name.starts_with(HUGE_PAGES);
    if resource_name(name, path, errors) && !supported {
        errors.not_supported(path, name, COMPUTE);
    }
}

/// Checks that pod-level requests cover the containers' total, and that no container limit exceeds the pod-level limit.
fn consistent(spec: &Value, resources: &Value, path: &Path<'_>, errors: &mut Errors) {
    let huge_pages = amounts::limits(spec).into_iter().filter(|(name, _)| name.starts_with(HUGE_PAGES));
    let requests = amounts::requests(spec).into_iter().map(|sum| ("requests", sum));
    for (part, (name, sum)) in requests.chain(huge_pages.map(|sum| ("limits", sum))) {
        if let Some(pod_amount) =
            Quantity::from_json(&resources[part][name]).ok().filter(|pod_amount| sum > *pod_amount)
        {
            let why = format!("must be greater than or equal to aggregate container {part} of {sum}");
            errors.invalid(&path.child(part).key(name), pod_amount.to_string(), why);
        }
    }

    let list = path.child("containers");
    for (index, container) in items(spec, "/containers").iter().enumerate() {
        for (name, limit) in entries(container, "/resources/limits") {
            let pod_amount = resources.get("limits").and_then(|limits| limits.get(name));
            let (Some(pod_amount), Ok(limit)) = (pod_amount, Quantity::from_json(limit)) else { continue };
            if Quantity::from_json(pod_amount).is_ok_and(|pod_amount| limit > pod_amount) {
                let why =
                    format!("must be less than or equal to pod limits of {}", pod_amount.as_str().unwrap_or_default());
                errors.invalid(&list.index(index).key(name).child("limits"), limit.to_string(), why);
            }
        }
    }
}

/// Validates the pod's `resourceClaims` and returns their names.
pub(super) fn pod_claims<'a>(spec: &'a Value, path: &Path<'_>, errors: &mut Errors) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let claims = items(spec, "/resourceClaims");
    for (index, claim) in claims.iter().enumerate() {
        let path = path.index(index);
        let name = text(claim, "/name");
        match name {
            "" => errors.required(&path.child("name"), ""),
            _ if !seen.insert(name) => {
                errors.duplicate(&path.child("name"), name);
            }
            _ => label(name, &path.child("name"), errors),
        }

        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let given = sources.into_iter().filter_map(|source| Some((source, claim.get(source)?.as_str()?)));
        match given.clone().count() {
            0 => {
                let why = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
                errors.invalid(&path, claim.clone(), why);
            }
            1 => {}
            _ => {
                let why = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                errors.invalid(&path, claim.clone(), why);
            }
        }
        for (source, name) in given {
            primitives::subdomain(name, &path.child(source), errors);
        }
    }

    seen
}

/// Checks that a container's `claims` are unique and refer to claims of the pod.
fn claims(known: &BTreeSet<&str>, resources: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut requests: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let claims = items(resources, "/claims");
    for (index, claim) in claims.iter().enumerate() {
        let path = path.index(index);
        let name = text(claim, "/name");
        let request = text(claim, "/request");
        if name.is_empty() {
            errors.required(&path, "");
            continue;
        }

        if !request.is_empty() {
            label(request, &path.child("request"), errors);
        }
        // An empty request stands for all requests of the claim.
        let earlier = requests.entry(name).or_default();
        let overlaps = earlier.contains("") || (request.is_empty() && !earlier.is_empty());
        if !earlier.insert(request) || overlaps {
            errors.duplicate(&path, if request.is_empty() { name.to_owned() } else { format!("{name}/{request}") });
        }

        if !known.contains(name) && !errors.is_full() {
            let known: Vec<&str> = known.iter().copied().collect();
            let list = if known.is_empty() { " which is empty".to_owned() } else { format!(": {}", known.join(", ")) };
            let why = format!("must be one of the names in pod.spec.resourceClaims{list}");
            errors.push(Kind::NotFound, &path, Some(name.into()), why);
        }
    }
}

/// Validates a container's `resizePolicy`.
pub(super) fn resize_policy(spec: &Value, container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policies = items(container, "/resizePolicy");
    let mut seen = BTreeSet::new();
    for (index, policy) in policies.iter().enumerate() {
        let name = text(policy, "/resourceName");
        let restart = text(policy, "/restartPolicy");
        if !seen.insert(name) {
            errors.duplicate(&path.index(index), name);
        }

        // As upstream, these errors are reported at the list, without the index.
        primitives::choice(name, COMPUTE, path, errors);
        primitives::choice(restart, &["NotRequired", "RestartContainer"], path, errors);
        if text(spec, "/restartPolicy") == "Never" && restart != "NotRequired" {
            errors.invalid(path, restart, "must be 'NotRequired' when `restartPolicy` is 'Never'");
        }
    }
}

/// Checks that no init container other than a sidecar restarts on a resize.
pub(super) fn init_resize_policies(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    const RESTART: &str = "RestartContainer";
    let containers = items(spec, "/initContainers").iter().enumerate();
    for (index, container) in containers.filter(|(_, one)| text(one, "/restartPolicy") != "Always") {
        let policies = items(container, "/resizePolicy").iter().enumerate();
        for (at, _) in policies.filter(|(_, policy)| policy["restartPolicy"] == RESTART) {
            let why = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errors.invalid(&path.index(index).child("resizePolicy").index(at).child("restartPolicy"), RESTART, why);
        }
    }
}
