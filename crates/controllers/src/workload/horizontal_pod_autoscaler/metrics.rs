//! Builds metrics API requests and parses their responses.
//! Spec: <https://github.com/kubernetes/metrics/tree/master/pkg/apis>.

use std::collections::BTreeMap;

use api::catalog::Catalog;
use api::cron::duration;
use api::kinds::read::{items, text};
use api::meta;
use api::quantity::Quantity;
use api::selector::Labels;
use api_json::Value;
use jiff::{SignedDuration, Timestamp};

/// The custom metrics API versions, in order of preference.
const CUSTOM: [&str; 2] = ["v1beta2", "v1beta1"];

/// The default sample window of a custom metric.
const WINDOW: SignedDuration = SignedDuration::from_mins(1);

/// One pod's metric sample, in milli-units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) value: i64,
    pub(super) at: Timestamp,
    pub(super) window: SignedDuration,
}

/// Samples by pod name.
pub(super) type Samples = BTreeMap<String, Sample>;

/// The scope of a metrics request.
#[derive(Clone, Copy, Debug)]
pub struct MetricScope<'a> {
    /// The autoscaler's namespace.
    pub namespace: &'a str,
    /// The label selector of the target's pods.
    pub selector: &'a str,
    /// The served kinds.
    pub catalog: &'a Catalog,
}

/// Returns the API path that serves a metric. `serves` reports whether an API group and version is registered.
///
/// # Errors
/// Fails if no custom metrics API is registered, or the metric names an unknown kind.
pub fn metric_path(
    metric: &Value,
    scope: MetricScope<'_>,
    serves: impl Fn(&str, &str) -> bool,
) -> Result<String, String> {
    let MetricScope { namespace, selector, catalog } = scope;
    let selector = escaped(selector);
    let custom = || {
        let version = CUSTOM.iter().find(|version| serves("custom.metrics.k8s.io", version));
        let version = version.ok_or("no custom metrics API (custom.metrics.k8s.io) registered")?;
        Ok::<_, String>(format!("/apis/custom.metrics.k8s.io/{version}/namespaces/{namespace}"))
    };
    let named = |field: &str| escaped(text(metric, &format!("/{field}/metric/name")));
    let labels = |field: &str| {
        let selected = metric.pointer(&format!("/{field}/metric/selector")).filter(|one| one.is_object());
        let selected =
            selected.map_or(Ok(Labels::everything()), Labels::from_object).map_err(|error| error.to_string())?;
        Ok::<_, String>(escaped(&selected.to_string()))
    };
    match text(metric, "/type") {
        "Pods" => {
            let (at, name, labels) = (custom()?, named("pods"), labels("pods")?);
            Ok(format!("{at}/pods/%2A/{name}?labelSelector={selector}&metricLabelSelector={labels}"))
        }
        "Object" => {
            let (at, name, labels) = (custom()?, named("object"), labels("object")?);
            let object = described(&metric["object"]["describedObject"], catalog)?;
            Ok(format!("{at}/{object}{name}?metricLabelSelector={labels}"))
        }
        "External" => {
            let at = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}");
            Ok(format!("{at}/{}?labelSelector={}", named("external"), labels("external")?))
        }
        _ => Ok(format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods?labelSelector={selector}")),
    }
}

/// Returns the path segment for an object. A Namespace always means the autoscaler's own.
fn described(object: &Value, catalog: &Catalog) -> Result<String, String> {
    let (version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
    let (group, _) = version.split_once('/').unwrap_or_default();
    if (group, kind) == ("", "Namespace") {
        return Ok("metrics/".to_owned());
    }
    let found = catalog.kinds().find(|one| one.group == group && one.kind == kind);
    let found = found.ok_or_else(|| format!("no matches for kind {kind:?} in group {group:?}"))?;
    Ok(format!("{}/{}/", found.group_resource(), escaped(text(object, "/name"))))
}

/// Percent-encodes text for a URL.
fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// Returns each pod's usage of a resource, for all containers or the named one. Skips pods with incomplete data.
pub(super) fn of_resource(response: &Value, resource: &str, container: Option<&str>) -> Result<Samples, String> {
    let all = non_empty_items(response, "resource")?;
    let sample = |pod: &Value| {
        let containers = items(pod, "/containers").iter();
        let selected: Vec<&Value> =
            containers.filter(|one| container.is_none_or(|name| text(one, "/name") == name)).collect();
        let values: Option<Vec<i64>> = selected.iter().map(|one| milli(one.get("usage")?.get(resource)?)).collect();
        let value =
            values.filter(|values| !values.is_empty())?.iter().fold(0, |sum: i64, value| sum.saturating_add(*value));
        let window = SignedDuration::from_secs(duration::parse(pod.get("window")?.as_str()?).ok()?);
        Some((meta::name(pod).to_owned(), Sample { value, at: at(pod)?, window }))
    };
    Ok(all.iter().filter_map(sample).collect())
}

/// Parses a custom metric's per-pod samples.
pub(super) fn of_pods(response: &Value) -> Result<Samples, String> {
    let sample = |one: &Value| {
        let window = one.get("windowSeconds").and_then(Value::as_i64).map_or(WINDOW, SignedDuration::from_secs);
        let sample = Sample { value: milli(one.get("value")?)?, at: at(one)?, window };
        Some((text(one, "/describedObject/name").to_owned(), sample))
    };
    Ok(non_empty_items(response, "custom")?.iter().filter_map(sample).collect())
}

/// Parses an object metric, which must be a list of one value.
pub(super) fn of_object(response: &Value) -> Result<i64, String> {
    let all = non_empty_items(response, "custom")?;
    let [only] = all else {
        return Err(format!(
            "the custom metrics API server returned {} results when we asked for exactly one",
            all.len()
        ));
    };
    only.get("value").and_then(milli).ok_or_else(|| "the custom metrics API returned no value".to_owned())
}

/// Sums the values of an external metric.
pub(super) fn of_external(response: &Value) -> Result<i64, String> {
    let values = non_empty_items(response, "external")?.iter().filter_map(|one| milli(one.get("value")?));
    Ok(values.fold(0, i64::saturating_add))
}

fn non_empty_items<'a>(response: &'a Value, api: &str) -> Result<&'a [Value], String> {
    let all = items(response, "/items");
    if all.is_empty() { Err(format!("no metrics returned from {api} metrics API")) } else { Ok(all) }
}

fn milli(value: &Value) -> Option<i64> {
    Some(Quantity::from_json(value).ok()?.milli_value())
}

fn at(one: &Value) -> Option<Timestamp> {
    meta::parse_time(one.get("timestamp")?.as_str()?)
}
