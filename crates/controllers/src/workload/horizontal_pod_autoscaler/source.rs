//! Evaluates one autoscaler metric into a proposed replica count and a status entry.

use api::quantity::{Format, Quantity};
use api_json::{Value, json};
use api_views::{
    ExternalMetricSource, MetricIdentifier, MetricSpec, ObjectMetricSource, PodsMetricSource, ResourceMetricSource,
};

use super::calculate::ReplicaCalculator;
use super::metrics;

/// The replica count that one metric proposes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i64,
    /// The metric's description, for Events and conditions.
    pub(super) metric: String,
    /// The metric's entry in `status.currentMetrics`.
    pub(super) status: Value,
}

/// Why a metric produced no proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) reason: &'static str,
    pub(super) why: String,
    /// The error with the metric's name, for the summary of all metrics.
    pub(super) full_message: String,
}

/// The metrics API response for one metric.
type MetricResponse = Result<Value, String>;

/// A metric's proposed replica count, description and current value.
type Evaluation = Result<(i64, String, Value), String>;

/// Computes a proposal from a metrics API response.
pub(super) fn evaluate(
    metric: &MetricSpec,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Result<Proposal, Failure> {
    let sort = metric.type_();
    let (field, reason, evaluation, of) = match sort {
        "Resource" => {
            let source = metric.resource();
            let of = format!("{} resource metric", source.name());
            ("resource", "FailedGetResourceMetric", resource(source, None, response, calculator), of)
        }
        "ContainerResource" => {
            let source = metric.container_resource();
            let name = source.container();
            let evaluation = resource(ResourceMetricSource::of(source), Some(name), response, calculator);
            ("containerResource", "FailedGetContainerResourceMetric", evaluation, format!("{name} container metric"))
        }
        "Pods" => ("pods", "FailedGetPodsMetric", pods(metric.pods(), response, calculator), "pods metric".to_owned()),
        "Object" => (
            "object",
            "FailedGetObjectMetric",
            object(metric.object(), response, calculator),
            "object metric".to_owned(),
        ),
        "External" => {
            let of = format!("{} external metric", metric.external().metric().name());
            ("external", "FailedGetExternalMetric", external(metric.external(), response, calculator), of)
        }
        _ => {
            let why = format!("unknown metric source type {sort:?}");
            return Err(Failure { reason: "InvalidMetricSourceType", full_message: why.clone(), why });
        }
    };
    let (replicas, name, current) =
        evaluation.map_err(|why| Failure { reason, full_message: format!("failed to get {of} value: {why}"), why })?;
    let mut fetched = metric[field].clone();
    if let Some(fetched) = fetched.as_object_mut() {
        fetched.remove("target");
        fetched.insert("current", current);
    }
    Ok(Proposal { replicas, metric: name, status: json!({ "type": sort, field: fetched }) })
}

fn resource(
    source: &ResourceMetricSource,
    container: Option<&str>,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Evaluation {
    let name = source.name();
    let fetched = || {
        let fetched =
            response.as_ref().map_err(|why| format!("unable to fetch metrics from resource metrics API: {why}"));
        let samples = fetched.and_then(|fetched| metrics::of_resource(fetched, name, container));
        samples.map_err(|why| format!("unable to get metrics for resource {name}: {why}"))
    };
    let amount = |milli| quantity(milli, if name == "memory" { Format::BinarySi } else { Format::DecimalSi });
    if let Some(target) = target(source, "averageValue") {
        let size = fetched().and_then(|samples| calculator.by_average(samples, name, target));
        let (size, average) = size.map_err(|why| format!("failed to get {name} usage: {why}"))?;
        return Ok((size, format!("{name} resource"), json!({ "averageValue": amount(average) })));
    }
    let missing = "invalid resource metric source: neither an average utilization target nor an average value (usage) target was set";
    let target = source.target().average_utilization_opt().filter(|target| *target > 0);
    let target = target.ok_or(missing)?;
    let size = fetched().and_then(|samples| calculator.by_utilization(samples, (name, container), target));
    let (size, (percent, average)) = size.map_err(|why| format!("failed to get {name} utilization: {why}"))?;
    let of = if container.is_some() { "container resource" } else { "resource" };
    let metric = format!("{name} {of} utilization (percentage of request)");
    Ok((size, metric, json!({ "averageUtilization": percent, "averageValue": amount(average) })))
}

fn pods(source: &PodsMetricSource, response: &MetricResponse, calculator: &ReplicaCalculator<'_>) -> Evaluation {
    let name = source.metric().name();
    let target = target(source, "averageValue").ok_or("invalid pods metric source: no average value target was set")?;
    let samples = response.as_ref().map_err(|why| custom(why)).and_then(metrics::of_pods);
    let samples = samples.map_err(|why| format!("unable to get metric {name}: {why}"))?;
    let (size, average) = calculator.by_average(samples, "", target)?;
    Ok((size, format!("pods metric {name}"), json!({ "averageValue": quantity(average, Format::DecimalSi) })))
}

fn object(source: &ObjectMetricSource, response: &MetricResponse, calculator: &ReplicaCalculator<'_>) -> Evaluation {
    let (name, kind) = (source.metric().name(), source.described_object().kind());
    let fetched = || {
        let value = response.as_ref().map_err(|why| custom(why)).and_then(metrics::of_object);
        let object = source.described_object().name();
        value.map_err(|why| format!("unable to get metric {name}: {kind} on {object}: {why}"))
    };
    let decimal = |value| quantity(value, Format::DecimalSi);
    match (source.target().type_(), target(source, "value"), target(source, "averageValue")) {
        ("Value", Some(target), _) => {
            let (size, value) = calculator.by_value(fetched()?, target)?;
            Ok((size, format!("{kind} metric {name}"), json!({ "value": decimal(value) })))
        }
        ("AverageValue", _, Some(target)) => {
            let value = fetched().map_err(|why| format!("failed to get {name} object metric: {why}"))?;
            let (size, average) = calculator.by_share(value, target);
            Ok((size, external_name(source.metric()), json!({ "averageValue": decimal(average) })))
        }
        _ => Err("invalid object metric source: neither a value target nor an average value target was set".to_owned()),
    }
}

fn external(
    source: &ExternalMetricSource,
    response: &MetricResponse,
    calculator: &ReplicaCalculator<'_>,
) -> Evaluation {
    let name = source.metric().name();
    let fetched = |of: String| {
        let value =
            response.as_ref().map_err(|why| format!("unable to fetch metrics from external metrics API: {why}"));
        let value = value.and_then(metrics::of_external);
        value.map_err(|why| {
            format!("failed to get {of}: unable to get external metric {name}/{}: {why}", selector(source.metric()))
        })
    };
    let decimal = |value| quantity(value, Format::DecimalSi);
    if let Some(target) = target(source, "averageValue") {
        let (size, average) = calculator.by_share(fetched(format!("{name} external metric"))?, target);
        return Ok((size, external_name(source.metric()), json!({ "averageValue": decimal(average) })));
    }
    let missing = "invalid external metric source: neither a value target nor an average value target was set";
    let target = target(source, "value").ok_or(missing)?;
    let (size, value) = calculator.by_value(fetched(format!("external metric {name}"))?, target)?;
    Ok((size, external_name(source.metric()), json!({ "value": decimal(value) })))
}

fn custom(why: &str) -> String {
    format!("unable to fetch metrics from custom metrics API: {why}")
}

/// Returns a positive target value in milli-units.
fn target(source: &Value, field: &str) -> Option<i64> {
    let target = Quantity::from_json(source.get("target")?.get(field)?).ok()?.milli_value();
    Some(target).filter(|target| *target > 0)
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
    let expressions = selector.match_expressions().iter().map(|one| {
        let values: Vec<&str> = one.values().iter().filter_map(Value::as_str).collect();
        let (key, operator) = (one.key(), one.operator());
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},", values.join(" "))
    });
    let expressions: String = expressions.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
