//! Evaluates one autoscaler metric into a proposed replica count and a status entry.

use api::quantity::{Format, Quantity};
use api_json::{Value, json};
use api_views::{
    ExternalMetricSource, MetricIdentifier, MetricSpec, MetricTarget, ObjectMetricSource, PodsMetricSource,
    ResourceMetricSource,
};

use super::calculate::{Estimate, ReplicaCalculator};
use super::error::MetricError;
use super::metrics::{self, MetricResponse};

/// The replica count that one metric proposes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i64,
    /// The metric's description, for Events and conditions.
    pub(super) metric: String,
    /// The metric's current value, as a MetricValueStatus.
    pub(super) current: Value,
}

impl Proposal {
    /// `field` is the status field for the observed value.
    fn decimal(metric: String, field: &str, Estimate { replicas, observed }: Estimate<i64>) -> Self {
        Self { replicas, metric, current: json!({ field: quantity(observed, Format::DecimalSi) }) }
    }
}

/// Computes a proposal from a metrics API response.
pub(super) fn evaluate(
    metric: &MetricSpec,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    match metric.type_() {
        "Resource" => resource(metric.resource(), None, response, calculator),
        "ContainerResource" => {
            // It has the fields of a resource metric, plus the container.
            let source = metric.container_resource();
            resource(ResourceMetricSource::of(source.as_value()), Some(source.container()), response, calculator)
        }
        "Pods" => pods(metric.pods(), response, calculator),
        "Object" => object(metric.object(), response, calculator),
        "External" => external(metric.external(), response, calculator),
        other => Err(MetricError::UnknownType(other.to_owned())),
    }
}

/// Returns the entry in `status.currentMetrics` for a metric that was evaluated.
pub(super) fn status(metric: &MetricSpec, current: Value) -> Value {
    let field = match metric.type_() {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        _ => "external",
    };

    let mut source = metric.as_value()[field].clone();
    if let Some(source) = source.as_object_mut() {
        source.remove("target");
        source.insert("current", current);
    }
    json!({ "type": metric.type_(), field: source })
}

/// Returns the reason in the Event and condition of a metric that failed.
pub(super) fn failure_reason(metric: &MetricSpec) -> &'static str {
    match metric.type_() {
        "Resource" => "FailedGetResourceMetric",
        "ContainerResource" => "FailedGetContainerResourceMetric",
        "Pods" => "FailedGetPodsMetric",
        "Object" => "FailedGetObjectMetric",
        "External" => "FailedGetExternalMetric",
        _ => "InvalidMetricSourceType",
    }
}

/// Names the metric in its error, for the summary of all metrics.
pub(super) fn with_metric_name(metric: &MetricSpec, error: MetricError) -> MetricError {
    let subject = match metric.type_() {
        "Resource" => format!("{} resource metric value", metric.resource().name()),
        "ContainerResource" => format!("{} container metric value", metric.container_resource().container()),
        "Pods" => "pods metric value".to_owned(),
        "Object" => "object metric value".to_owned(),
        "External" => format!("{} external metric value", metric.external().metric().name()),
        _ => return error,
    };
    error.while_getting(subject)
}

fn resource(
    source: &ResourceMetricSource,
    container: Option<&str>,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    let name = source.name();
    let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let samples = || {
        metrics::of_resource(response, name, container)
            .map_err(|cause| MetricError::Response { metric: format!("metrics for resource {name}"), cause })
    };

    if let Some(target) = positive_milli(source.target(), "averageValue") {
        let Estimate { replicas, observed } = samples()
            .and_then(|samples| calculator.by_average(samples, name, target))
            .map_err(|error| error.while_getting(format!("{name} usage")))?;
        let current = json!({ "averageValue": quantity(observed, format) });
        return Ok(Proposal { replicas, metric: format!("{name} resource"), current });
    }

    let target = source.target().average_utilization();
    if target <= 0 {
        return Err(MetricError::NoResourceTarget);
    }
    let Estimate { replicas, observed } = samples()
        .and_then(|samples| calculator.by_utilization(samples, name, container, target))
        .map_err(|error| error.while_getting(format!("{name} utilization")))?;

    let scope = if container.is_some() { "container resource" } else { "resource" };
    Ok(Proposal {
        replicas,
        metric: format!("{name} {scope} utilization (percentage of request)"),
        current: json!({ "averageUtilization": observed.percent, "averageValue": quantity(observed.average, format) }),
    })
}

fn pods(
    source: &PodsMetricSource,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    let name = source.metric().name();
    let target = positive_milli(source.target(), "averageValue").ok_or(MetricError::NoPodsTarget)?;
    let samples = metrics::of_pods(response)
        .map_err(|cause| MetricError::Response { metric: format!("metric {name}"), cause })?;

    let estimate = calculator.by_average(samples, "", target)?;
    Ok(Proposal::decimal(format!("pods metric {name}"), "averageValue", estimate))
}

fn object(
    source: &ObjectMetricSource,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    let name = source.metric().name();
    let kind = source.described_object().kind();
    let object = source.described_object().name();
    let value = || {
        metrics::of_object(response)
            .map_err(|cause| MetricError::Response { metric: format!("metric {name}: {kind} on {object}"), cause })
    };

    if source.target().type_() == "Value"
        && let Some(target) = positive_milli(source.target(), "value")
    {
        let estimate = calculator.by_value(value()?, target)?;
        return Ok(Proposal::decimal(format!("{kind} metric {name}"), "value", estimate));
    }

    if source.target().type_() == "AverageValue"
        && let Some(target) = positive_milli(source.target(), "averageValue")
    {
        let value = value().map_err(|error| error.while_getting(format!("{name} object metric")))?;
        let estimate = calculator.by_share(value, target);

        // Upstream also calls this object metric an external one.
        return Ok(Proposal::decimal(external_name(source.metric()), "averageValue", estimate));
    }
    Err(MetricError::NoValueTarget("object"))
}

fn external(
    source: &ExternalMetricSource,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, MetricError> {
    let name = source.metric().name();
    let value = || {
        metrics::of_external(response).map_err(|cause| MetricError::Response {
            metric: format!("external metric {name}/{}", selector(source.metric())),
            cause,
        })
    };

    if let Some(target) = positive_milli(source.target(), "averageValue") {
        let value = value().map_err(|error| error.while_getting(format!("{name} external metric")))?;
        let estimate = calculator.by_share(value, target);
        return Ok(Proposal::decimal(external_name(source.metric()), "averageValue", estimate));
    }

    let target = positive_milli(source.target(), "value").ok_or(MetricError::NoValueTarget("external"))?;
    let value = value().map_err(|error| error.while_getting(format!("external metric {name}")))?;
    let estimate = calculator.by_value(value, target)?;
    Ok(Proposal::decimal(external_name(source.metric()), "value", estimate))
}

/// Returns a positive target value in milli-units.
fn positive_milli(target: &MetricTarget, field: &str) -> Option<i64> {
    let milli = Quantity::from_json(target.as_value().get(field)?).ok()?.milli_value();
    (milli > 0).then_some(milli)
}

fn quantity(milli: i64, format: Format) -> String {
    Quantity::from_nanos(i128::from(milli) * 1_000_000, format).to_string()
}

fn external_name(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name(), selector(metric))
}

/// Formats the metric's selector as Go prints it.
fn selector(metric: &MetricIdentifier) -> String {
    let Some(selector) = metric.selector_opt() else {
        return "nil".to_owned();
    };

    let labels = selector.match_labels().iter();
    let labels: String = labels.map(|(key, value)| format!("{key}: {},", value.as_str().unwrap_or_default())).collect();

    let expressions = selector.match_expressions().iter().map(|expression| {
        let values: Vec<&str> = expression.values().iter().filter_map(Value::as_str).collect();
        let key = expression.key();
        let operator = expression.operator();
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},", values.join(" "))
    });
    let expressions: String = expressions.collect();

    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
