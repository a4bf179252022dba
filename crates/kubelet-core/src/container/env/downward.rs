//! The downward API: pod fields and container resources as strings.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/downward-api/>.

use std::net::IpAddr;

use api::gotext::quote;
use api::quantity::Quantity;
use api_json::{Map, Value};
use api_views::{Container, ObjectMeta, ResourceFieldSelector};

use super::{EnvError, Sources};
use crate::pod_spec::{PodContainers, string_map};
use crate::resources::{MILLIS_PER_CPU, node_quantity, quantity};

/// Returns a pod field such as `metadata.name`, `metadata.labels['app']` or `status.podIP`. A whole map is rendered as
/// `key="value"` lines.
///
/// # Errors
/// Fails if the field is unsupported or the pod has no IP address yet.
pub fn field(sources: &Sources<'_>, path: &str) -> Result<String, EnvError> {
    let meta = sources.pod.metadata();
    let spec = sources.pod.spec();
    let addresses = |list: &[IpAddr]| {
        let texts: Vec<String> = list.iter().map(ToString::to_string).collect();
        if texts.is_empty() { Err(EnvError::Waiting(path.to_owned())) } else { Ok(texts) }
    };

    Ok(match path {
        "metadata.name" => meta.name().to_owned(),
        "metadata.namespace" => meta.namespace().to_owned(),
        "metadata.uid" => meta.uid().to_owned(),
        "metadata.labels" => lines(meta.labels()),
        "metadata.annotations" => lines(meta.annotations()),
        // The API still accepts `spec.host`, the former name of this field.
        "spec.nodeName" | "spec.host" => spec.node_name().to_owned(),
        "spec.serviceAccountName" => spec.service_account_name().to_owned(),
        "status.hostIP" => addresses(&sources.node.addresses)?.swap_remove(0),
        "status.hostIPs" => addresses(&sources.node.addresses)?.join(","),
        "status.podIP" => addresses(sources.pod_ips)?.swap_remove(0),
        "status.podIPs" => addresses(sources.pod_ips)?.join(","),
        _ => map_entry(meta, path).ok_or_else(|| EnvError::UnsupportedField(path.to_owned()))?,
    })
}

/// Resolves a path such as `metadata.labels['app']`. A missing key has an empty value.
fn map_entry(meta: &ObjectMeta, path: &str) -> Option<String> {
    let (field, key) = path.strip_suffix("']")?.split_once("['")?;
    let map = match field {
        "metadata.labels" => meta.labels(),
        "metadata.annotations" => meta.annotations(),
        _ => return None,
    };

    Some(map.get(key).and_then(Value::as_str).unwrap_or_default().to_owned())
}

fn lines(map: &Map) -> String {
    let lines: Vec<String> = string_map(map).iter().map(|(key, value)| format!("{key}={}", quote(value))).collect();
    lines.join("\n")
}

/// Returns a container resource in units of the divisor, rounded up. A missing limit defaults to the pod-level
/// limit, or else to the node's allocatable amount.
///
/// # Errors
/// Fails if the container or the resource does not exist.
pub fn resource(sources: &Sources<'_>, current: &Container, from: &ResourceFieldSelector) -> Result<String, EnvError> {
    let container = if from.container_name().is_empty() || from.container_name() == current.name() {
        current
    } else {
        let named = sources.pod.container(from.container_name()).map(|(_, container)| container);
        named.ok_or_else(|| EnvError::ContainerNotFound(from.container_name().to_owned()))?
    };

    let unsupported = || EnvError::UnsupportedResource(from.resource().to_owned());
    let (list, name) = from.resource().split_once('.').ok_or_else(unsupported)?;

    let resources = container.resources();
    let amount = match list {
        // A container without a limit gets no huge pages, whatever the node has.
        "limits" if name.starts_with("hugepages-") => quantity(resources.limits(), name),
        "limits" => effective_limit(sources, container, name),
        // The API server defaults a missing request to the limit.
        "requests" => quantity(resources.requests(), name).or_else(|| quantity(resources.limits(), name)),
        _ => return Err(unsupported()),
    };

    Ok(in_units(name, amount, from.divisor()))
}

/// Returns the container's limit, or else the pod's, or else the node's allocatable amount. A zero limit counts as
/// unset.
fn effective_limit(sources: &Sources<'_>, container: &Container, name: &str) -> Option<Quantity> {
    let limit_in = |limits| quantity(limits, name).filter(|limit| !limit.is_zero());

    limit_in(container.resources().limits())
        .or_else(|| limit_in(sources.pod.spec().resources().limits()))
        .or_else(|| node_quantity(&sources.node.allocatable, name))
}

/// Divides an amount by a divisor, which defaults to one unit, and rounds up.
fn in_units(name: &str, amount: Option<Quantity>, divisor: &str) -> String {
    let Some(amount) = amount else { return "0".to_owned() };
    let divisor = divisor.parse::<Quantity>().ok().filter(|divisor| divisor.nanos() > 0);

    // CPU is counted in millicores, everything else in whole units.
    let (amount, divisor) = if name == "cpu" {
        (amount.milli_value(), divisor.map_or(MILLIS_PER_CPU, |divisor| divisor.milli_value()))
    } else {
        (amount.value(), divisor.map_or(1, |divisor| divisor.value()))
    };

    let divisor = i128::from(divisor.max(1));
    ((i128::from(amount) + divisor - 1) / divisor).to_string()
}
