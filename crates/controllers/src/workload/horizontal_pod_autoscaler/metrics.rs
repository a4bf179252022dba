//! Builds metrics API requests and parses their responses.
//! Spec: <https://github.com/kubernetes/metrics/tree/master/pkg/apis>.

use std::collections::BTreeMap;

use api::catalog::Catalog;
use api::kinds::read::{items, text};
use api::meta;
use api::quantity::Quantity;
use api::selector::Labels;
use api_json::Value;
use api_views::{CrossVersionObjectReference, MetricIdentifier, MetricSpec};
use go_compat::duration;
use go_compat::url::escape;
use jiff::{SignedDuration, Timestamp};

use super::any_version;
use super::error::{LookupError, ResponseError};

/// The response of a metrics API for one metric, or the API's error message.
pub(super) type MetricResponse = Result<Value, String>;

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
) -> Result<String, LookupError> {
    let metric = MetricSpec::of(metric);
    let MetricScope { namespace, selector, catalog } = scope;
    let selector = escape(selector);

    match metric.type_() {
        "Pods" => {
            let base = custom_base(namespace, serves)?;
            let name = escape(metric.pods().metric().name());
            let labels = metric_labels(metric.pods().metric())?;
            Ok(format!("{base}/pods/%2A/{name}?labelSelector={selector}&metricLabelSelector={labels}"))
        }
        "Object" => {
            let base = custom_base(namespace, serves)?;
            let name = escape(metric.object().metric().name());
            let labels = metric_labels(metric.object().metric())?;
            let object = described(metric.object().described_object(), catalog)?;
            Ok(format!("{base}/{object}{name}?metricLabelSelector={labels}"))
        }
        "External" => {
            let name = escape(metric.external().metric().name());
            let labels = metric_labels(metric.external().metric())?;
            Ok(format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}?labelSelector={labels}"))
        }
        _ => Ok(format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods?labelSelector={selector}")),
    }
}

/// Returns the path of a namespace in the custom metrics API.
fn custom_base(namespace: &str, serves: impl Fn(&str, &str) -> bool) -> Result<String, LookupError> {
    let version = CUSTOM.iter().find(|version| serves("custom.metrics.k8s.io", version));
    let version = version.ok_or(LookupError::NoCustomMetricsApi)?;
    Ok(format!("/apis/custom.metrics.k8s.io/{version}/namespaces/{namespace}"))
}

/// Returns a metric's label selector as a query value.
fn metric_labels(metric: &MetricIdentifier) -> Result<String, LookupError> {
    let selector = match metric.selector_opt() {
        Some(selector) => Labels::from_object(selector.as_value())?,
        None => Labels::everything(),
    };
    Ok(escape(&selector.to_string()))
}

/// Returns the path segment for an object. A Namespace always means the autoscaler's own.
fn described(object: &CrossVersionObjectReference, catalog: &Catalog) -> Result<String, LookupError> {
    let (group, _) = object.api_version().split_once('/').unwrap_or_default();
    if group.is_empty() && object.kind() == "Namespace" {
        return Ok("metrics/".to_owned());
    }

    let kind = any_version(catalog, group, object.kind())?;
    Ok(format!("{}/{}/", kind.group_resource(), escape(object.name())))
}

/// Returns each pod's usage of a resource, for all containers or the named one. Skips pods with incomplete data.
pub(super) fn of_resource(
    response: &MetricResponse,
    resource: &str,
    container: Option<&str>,
) -> Result<Samples, ResponseError> {
    let sample = |pod: &Value| {
        let value = usage(pod, resource, container)?;
        let window = SignedDuration::from_secs(duration::parse_seconds(pod.get("window")?.as_str()?).ok()?);
        Some((meta::name(pod).to_owned(), Sample { value, at: timestamp(pod)?, window }))
    };
    Ok(non_empty_items(response, "resource")?.iter().filter_map(sample).collect())
}

/// Sums the usage in a PodMetrics object. Returns `None` if no container is selected, or one has no value.
fn usage(pod: &Value, resource: &str, container_name: Option<&str>) -> Option<i64> {
    let mut total = None;
    for container in items(pod, "/containers") {
        if container_name.is_none_or(|name| text(container, "/name") == name) {
            let used = milli(container.get("usage")?.get(resource)?)?;
            total = Some(used.saturating_add(total.unwrap_or_default()));
        }
    }
    total
}

/// Parses a custom metric's per-pod samples.
pub(super) fn of_pods(response: &MetricResponse) -> Result<Samples, ResponseError> {
    let sample = |item: &Value| {
        let window = item.get("windowSeconds").and_then(Value::as_i64).map_or(WINDOW, SignedDuration::from_secs);
        let sample = Sample { value: milli(item.get("value")?)?, at: timestamp(item)?, window };
        Some((text(item, "/describedObject/name").to_owned(), sample))
    };
    Ok(non_empty_items(response, "custom")?.iter().filter_map(sample).collect())
}

/// Parses an object metric, which must be a list of one value.
pub(super) fn of_object(response: &MetricResponse) -> Result<i64, ResponseError> {
    match non_empty_items(response, "custom")? {
        [only] => only.get("value").and_then(milli).ok_or(ResponseError::NoValue),
        several => Err(ResponseError::SeveralResults(several.len())),
    }
}

/// Sums the values of an external metric.
pub(super) fn of_external(response: &MetricResponse) -> Result<i64, ResponseError> {
    let values = non_empty_items(response, "external")?.iter().filter_map(|item| milli(item.get("value")?));
    Ok(values.fold(0, i64::saturating_add))
}

fn non_empty_items<'a>(response: &'a MetricResponse, api: &'static str) -> Result<&'a [Value], ResponseError> {
    let list = response.as_ref().map_err(|message| ResponseError::Failed { api, message: message.clone() })?;
    match items(list, "/items") {
        [] => Err(ResponseError::Empty { api }),
        items => Ok(items),
    }
}

fn milli(value: &Value) -> Option<i64> {
    Some(Quantity::from_json(value).ok()?.milli_value())
}

fn timestamp(item: &Value) -> Option<Timestamp> {
    meta::parse_time(item.get("timestamp")?.as_str()?)
}
