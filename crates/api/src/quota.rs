//! ResourceQuota accounting: computes an object's usage and checks it against a quota. All functions are pure.
//!
//! See <https://kubernetes.io/docs/concepts/policy/resource-quotas/>.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_json::{Map, Value, json};
use jiff::{Span, Timestamp};

use crate::kinds::Kind;
use crate::kinds::config_map::CONFIG_MAP;
use crate::kinds::persistent_volume::fit;
use crate::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use crate::kinds::pod::{POD, amounts};
use crate::kinds::read::{entries, items, text};
use crate::kinds::replication_controller::REPLICATION_CONTROLLER;
use crate::kinds::resource_claim::RESOURCE_CLAIM;
use crate::kinds::resource_quota::RESOURCE_QUOTA;
use crate::kinds::secret::SECRET;
use crate::kinds::service::SERVICE;
use crate::meta;
use crate::quantity::{Format, Quantity};

mod devices;
mod scope;

pub use devices::GENERATED_CLAIM;
pub use scope::{CONFLICTING, SCOPES, Scope, in_scope, scope_fits};

/// Quantities by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Reads the other objects on which an object's usage depends.
pub trait Lookup {
    /// Returns one object. `namespace` is empty for a cluster-scoped kind.
    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Value>>;

    /// Lists the objects of a kind in a namespace.
    fn list(&self, kind: &Kind, namespace: &str) -> Vec<Arc<Value>>;
}

/// The standard quota resources of pods.
const OF_PODS: &[&str] = &[
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "pods",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Resources that every container must specify if a quota limits them. This is a legacy rule of upstream.
const REQUIRED_RESOURCES: &[&str] =
    &["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

/// Resources whose requests and limits are counted.
const COUNTED: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// The quota resources of PersistentVolumeClaims, in total or per storage class.
const OF_CLAIMS: [&str; 2] = ["persistentvolumeclaims", "requests.storage"];

/// The separator between a storage class name and the resource.
const CLASS_SUFFIX: &str = ".storageclass.storage.k8s.io/";

const OF_SERVICES: &[&str] = &["services", "services.loadbalancers", "services.nodeports"];

/// Kinds that are also counted under their plural name, without `count/`.
const COUNTED_BY_NAME: [&Kind; 4] = [&CONFIG_MAP, &REPLICATION_CONTROLLER, &RESOURCE_QUOTA, &SECRET];

/// Resources exempt from quota, so that Events can always be recorded.
const NEVER_COUNTED: [&str; 1] = ["events"];

/// Returns whether objects of a kind can count toward a quota resource.
#[must_use]
pub fn tracks(kind: &Kind, resource: &str) -> bool {
    if NEVER_COUNTED.contains(&kind.plural()) {
        return false;
    }

    if resource.strip_prefix("count/").is_some_and(|counted| counted == kind.group_resource()) {
        return true;
    }

    match kind {
        kind if same(kind, &POD) => OF_PODS.contains(&resource) || is_extended(resource),
        kind if same(kind, &PERSISTENT_VOLUME_CLAIM) => {
            OF_CLAIMS.contains(&resource.rsplit_once(CLASS_SUFFIX).map_or(resource, |(_, of_class)| of_class))
        }
        kind if same(kind, &SERVICE) => OF_SERVICES.contains(&resource),
        kind if same(kind, &RESOURCE_CLAIM) => devices::tracks(resource),
        kind => resource == kind.plural() && COUNTED_BY_NAME.iter().any(|one| same(kind, one)),
    }
}

fn same(one: &Kind, other: &Kind) -> bool {
    one.is(other)
}

fn is_extended(resource: &str) -> bool {
    let requested = resource.strip_prefix("requests.");
    let native = |name: &str| !name.contains('/') || name.contains("kubernetes.io/");
    requested.unwrap_or(resource).starts_with("hugepages-") || requested.is_some_and(|name| !native(name))
}

/// Returns an object's quota usage at the time `now`, including the part that depends on other objects.
#[must_use]
pub fn total_usage(lookup: &dyn Lookup, kind: &Kind, object: &Value, now: Timestamp) -> Amounts {
    let mut used = usage(kind, object, now);
    if same(kind, &RESOURCE_CLAIM) {
        devices::add_by_extended_resource(lookup, object, now, &mut used);
    }
    used
}

/// Returns the quota usage that follows from the object alone, at the time `now`.
#[must_use]
pub fn usage(kind: &Kind, object: &Value, now: Timestamp) -> Amounts {
    let mut used = Amounts::from([(format!("count/{}", kind.group_resource()), number(1))]);
    if same(kind, &POD) && usage_end(object).is_none_or(|end| end > now) {
        of_pod(object, &mut used);
    } else if same(kind, &PERSISTENT_VOLUME_CLAIM) {
        of_claim(object, &mut used);
    } else if same(kind, &SERVICE) {
        of_service(object, &mut used);
    } else if same(kind, &RESOURCE_CLAIM) {
        devices::add_by_class(object, &mut used);
    } else if COUNTED_BY_NAME.iter().any(|one| same(kind, one)) {
        used.insert(kind.plural().to_owned(), number(1));
    }

    used
}

fn number(count: usize) -> Quantity {
    let nanos = i128::try_from(count).unwrap_or(i128::MAX).saturating_mul(1_000_000_000);
    Quantity::from_nanos(nanos, Format::DecimalSi)
}

/// Returns when a pod stops counting toward quota: once it has terminated or its deletion grace period is over. Returns
/// `None` if that time is not known yet.
#[must_use]
pub fn usage_end(pod: &Value) -> Option<Timestamp> {
    if ["Succeeded", "Failed"].contains(&text(pod, "/status/phase")) {
        return Some(Timestamp::MIN);
    }

    let deletion = meta::parse_time(text(pod, "/metadata/deletionTimestamp"))?;
    let grace = pod.pointer("/metadata/deletionGracePeriodSeconds").and_then(Value::as_i64)?;
    deletion.checked_add(Span::new().try_seconds(grace).ok()?).ok()
}

fn of_pod(pod: &Value, used: &mut Amounts) {
    let spec = &*amounts::reserved_spec(pod);
    used.insert("pods".into(), number(1));
    let requests = amounts::effective_requests(spec);
    let limits = amounts::effective_limits(spec);
    compute(requests.into_iter(), limits.into_iter(), used);
}

/// Adds requests and limits under their quota resource names.
fn compute<'a>(
    requests: impl Iterator<Item = (&'a str, Quantity)>,
    limits: impl Iterator<Item = (&'a str, Quantity)>,
    used: &mut Amounts,
) {
    for (name, amount) in requests {
        let huge = name.starts_with("hugepages-");
        if COUNTED.contains(&name) || huge {
            used.insert(name.to_owned(), amount.clone());
        }
        if COUNTED.contains(&name) || huge || is_extended(&format!("requests.{name}")) {
            used.insert(format!("requests.{name}"), amount);
        }
    }

    let counted = limits.filter(|(name, _)| COUNTED.contains(name));
    used.extend(counted.map(|(name, amount)| (format!("limits.{name}"), amount)));
}

/// Adds a claim's count and storage request, both in total and for its storage class.
fn of_claim(claim: &Value, used: &mut Amounts) {
    let class = fit::class(claim).unwrap_or_default();
    let counts = [Some(number(1)), requested(claim)];
    for (name, amount) in OF_CLAIMS.iter().zip(counts).filter_map(|(name, amount)| Some((*name, amount?))) {
        if !class.is_empty() {
            used.insert(format!("{class}{CLASS_SUFFIX}{name}"), amount.clone());
        }
        used.insert(name.to_owned(), amount);
    }
}

/// Returns the larger of a claim's requested and allocated storage, in whole bytes.
fn requested(claim: &Value) -> Option<Quantity> {
    let amount = |pointer| Quantity::from_json(claim.pointer(pointer)?).ok();
    let request = amount("/spec/resources/requests/storage")?;
    let larger = amount("/status/allocatedResources/storage").filter(|given| *given > request).unwrap_or(request);
    Some(match larger.nanos() % 1_000_000_000 {
        0 => larger,
        _ => Quantity::from_nanos(i128::from(larger.value()) * 1_000_000_000, Format::DecimalSi),
    })
}

/// Adds a Service's count, load balancer and node ports.
fn of_service(service: &Value, used: &mut Amounts) {
    used.insert("services".into(), number(1));
    let ports = items(service, "/spec/ports");
    let explicit =
        ports.iter().filter(|port| port.get("nodePort").and_then(Value::as_i64).is_some_and(|port| port > 0));
    let allocates_no_ports = service.pointer("/spec/allocateLoadBalancerNodePorts") == Some(&Value::Bool(false));

    match text(service, "/spec/type") {
        "NodePort" => _ = used.insert("services.nodeports".into(), number(ports.len())),
        "LoadBalancer" => {
            used.insert("services.loadbalancers".into(), number(1));
            used.insert(
                "services.nodeports".into(),
                number(if allocates_no_ports { explicit.count() } else { ports.len() }),
            );
        }
        _ => {}
    }
}

/// Charges a created or updated object to a quota and returns the updated quota, or `None` if its usage does not grow.
/// `old` is the stored object.
///
/// # Errors
/// Returns a message for the client if the write is not allowed.
pub fn charge(
    lookup: &dyn Lookup,
    quota: &Value,
    kind: &Kind,
    old: Option<&Value>,
    new: &Value,
    now: Timestamp,
) -> Result<Option<Value>, String> {
    let hard = amounts_at(quota, "/status/hard");
    // Until the controller has filled in the status, use the resources in the spec.
    let limited = if hard.is_empty() { amounts_at(quota, "/spec/hard") } else { hard.clone() };
    let tracked: BTreeSet<&str> = limited.keys().map(String::as_str).filter(|name| tracks(kind, name)).collect();
    if tracked.is_empty() || !in_scope(quota, kind, new) {
        return Ok(None);
    }

    let name = meta::name(quota);
    if same(kind, &POD) {
        check_specified(new, &tracked).map_err(|why| format!("failed quota: {name}: {why}"))?;
    }

    let used = amounts_at(quota, "/status/used");
    if !tracked.iter().all(|name| used.contains_key(*name)) {
        let list = tracked.into_iter().collect::<Vec<_>>().join(",");
        return Err(format!("status unknown for quota: {name}, resources: {list}"));
    }

    let usage = |object| total_usage(lookup, kind, object, now);
    let before = old.filter(|old| in_scope(quota, kind, old)).map(usage).unwrap_or_default();
    let increase = difference(usage(new), &before, &hard);
    fits(name, &increase, &used, &hard)?;
    Ok((!increase.is_empty()).then(|| with_increase(quota, used, &increase)))
}

fn amounts_at(quota: &Value, pointer: &str) -> Amounts {
    entries(quota, pointer)
        .filter_map(|(name, amount)| Some((name.into(), Quantity::from_json(amount).ok()?)))
        .collect()
}

/// Checks that every container specifies the tracked resources, unless the pod has pod-level resources.
fn check_specified(pod: &Value, tracked: &BTreeSet<&str>) -> Result<(), String> {
    if amounts::has_pod_level_resources(pod.get("spec").unwrap_or(&Value::Null)) {
        return Ok(());
    }

    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in items(pod, list) {
            let named = |pointer: &'static str| {
                entries(container, pointer).filter_map(|(name, amount)| Some((name, Quantity::from_json(amount).ok()?)))
            };
            let mut own = Amounts::new();
            compute(named("/resources/requests"), named("/resources/limits"), &mut own);
            for name in tracked.iter().filter(|name| REQUIRED_RESOURCES.contains(name) && !own.contains_key(**name)) {
                missing.entry(name).or_default().insert(text(container, "/name"));
            }
        }
    }

    let message = missing
        .iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.iter().copied().collect::<Vec<_>>().join(",")));
    match message.collect::<Vec<_>>().join("; ") {
        message if message.is_empty() => Ok(()),
        message => Err(format!("must specify {message}")),
    }
}

/// Returns the increase in usage of the limited resources.
fn difference(now: Amounts, before: &Amounts, hard: &Amounts) -> Amounts {
    let increase = now.into_iter().filter(|(name, _)| hard.contains_key(name)).map(|(name, amount)| {
        let amount = before.get(&name).map_or(amount.clone(), |before| amount.minus(before));
        (name, amount)
    });
    increase.filter(|(_, amount)| amount.nanos() > 0).collect()
}

/// Fails with upstream's message if the increase would take any resource over its hard limit. `name` is the quota's.
fn fits(name: &str, increase: &Amounts, used: &Amounts, hard: &Amounts) -> Result<(), String> {
    let over = |(resource, added): &(&String, &Quantity)| used[*resource].plus(added) > hard[*resource];
    let exceeded: Vec<&String> = increase.iter().filter(over).map(|(resource, _)| resource).collect();
    if exceeded.is_empty() {
        return Ok(());
    }

    let message = |amounts: &Amounts| {
        let pairs = exceeded.iter().map(|resource| format!("{resource}={}", amounts[*resource]));
        pairs.collect::<Vec<_>>().join(",")
    };
    Err(format!(
        "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
        message(increase),
        message(used),
        message(hard)
    ))
}

fn with_increase(quota: &Value, mut used: Amounts, increase: &Amounts) -> Value {
    for (name, increase) in increase {
        let sum = used.get(name).map_or_else(|| increase.clone(), |used| used.plus(increase));
        used.insert(name.clone(), sum);
    }

    let mut quota = quota.clone();
    quota["status"]["used"] = to_json(&used);
    quota
}

/// Converts amounts to the JSON of a quota status.
#[must_use]
pub fn to_json(amounts: &Amounts) -> Value {
    let fields: Map = amounts.iter().map(|(name, amount)| (name.clone(), json!(amount.to_string()))).collect();
    fields.into()
}

#[cfg(test)]
mod tests;
