//! Evaluates one autoscaler metric into a proposed replica count and a status entry.

use api::{
    kinds::read::{items, text},
    quantity::{Format, Quantity},
};
use serde_json::{Value, json};

use super::{calculate::On, figures};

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
    pub(super) whole: String,
}

/// The metrics API response for one metric.
type Answer = Result<Value, String>;

/// A metric's proposed replica count, description and current value.
type Weighed = Result<(i64, String, Value), String>;

/// Computes a proposal from a metrics API response.
pub(super) fn weigh(metric: &Value, answer: &Answer, on: &On<'_>) -> Result<Proposal, Failure> {
    let sort = text(metric, "/type");
    let (field, reason, weighed, of) = match sort {
        "Resource" => {
            let source = &metric["resource"];
            let of = format!("{} resource metric", text(source, "/name"));
            ("resource", "FailedGetResourceMetric", resource(source, None, answer, on), of)
        }
        "ContainerResource" => {
            let source = &metric["containerResource"];
            let name = text(source, "/container");
            let weighed = resource(source, Some(name), answer, on);
            ("containerResource", "FailedGetContainerResourceMetric", weighed, format!("{name} container metric"))
        }
        "Pods" => ("pods", "FailedGetPodsMetric", pods(&metric["pods"], answer, on), "pods metric".to_owned()),
        "Object" => {
            ("object", "FailedGetObjectMetric", object(&metric["object"], answer, on), "object metric".to_owned())
        }
        "External" => {
            let of = format!("{} external metric", text(metric, "/external/metric/name"));
            ("external", "FailedGetExternalMetric", external(&metric["external"], answer, on), of)
        }
        _ => {
            let why = format!("unknown metric source type {sort:?}");
            return Err(Failure { reason: "InvalidMetricSourceType", whole: why.clone(), why });
        }
    };
    let (replicas, name, current) =
        weighed.map_err(|why| Failure { reason, whole: format!("failed to get {of} value: {why}"), why })?;
    let mut told = metric[field].clone();
    if let Some(told) = told.as_object_mut() {
        told.remove("target");
        told.insert("current".to_owned(), current);
    }
    Ok(Proposal { replicas, metric: name, status: json!({ "type": sort, field: told }) })
}

fn resource(source: &Value, container: Option<&str>, answer: &Answer, on: &On<'_>) -> Weighed {
    let name = text(source, "/name");
    let told = || {
        let told = answer.as_ref().map_err(|why| format!("unable to fetch metrics from resource metrics API: {why}"));
        let figures = told.and_then(|told| figures::of_resource(told, name, container));
        figures.map_err(|why| format!("unable to get metrics for resource {name}: {why}"))
    };
    let amount = |milli| quantity(milli, if name == "memory" { Format::BinarySi } else { Format::DecimalSi });
    if let Some(target) = target(source, "averageValue") {
        let size = told().and_then(|figures| on.by_average(figures, name, target));
        let (size, average) = size.map_err(|why| format!("failed to get {name} usage: {why}"))?;
        return Ok((size, format!("{name} resource"), json!({ "averageValue": amount(average) })));
    }
    let missing = "invalid resource metric source: neither an average utilization target nor an average value (usage) target was set";
    let target = source.pointer("/target/averageUtilization").and_then(Value::as_i64).filter(|target| *target > 0);
    let target = target.ok_or(missing)?;
    let size = told().and_then(|figures| on.by_utilization(figures, (name, container), target));
    let (size, (percent, average)) = size.map_err(|why| format!("failed to get {name} utilization: {why}"))?;
    let of = if container.is_some() { "container resource" } else { "resource" };
    let metric = format!("{name} {of} utilization (percentage of request)");
    Ok((size, metric, json!({ "averageUtilization": percent, "averageValue": amount(average) })))
}

fn pods(source: &Value, answer: &Answer, on: &On<'_>) -> Weighed {
    let name = text(source, "/metric/name");
    let target = target(source, "averageValue").ok_or("invalid pods metric source: no average value target was set")?;
    let figures = answer.as_ref().map_err(|why| custom(why)).and_then(figures::of_pods);
    let figures = figures.map_err(|why| format!("unable to get metric {name}: {why}"))?;
    let (size, average) = on.by_average(figures, "", target)?;
    Ok((size, format!("pods metric {name}"), json!({ "averageValue": quantity(average, Format::DecimalSi) })))
}

fn object(source: &Value, answer: &Answer, on: &On<'_>) -> Weighed {
    let (name, kind) = (text(source, "/metric/name"), text(source, "/describedObject/kind"));
    let told = || {
        let value = answer.as_ref().map_err(|why| custom(why)).and_then(figures::of_object);
        let object = text(source, "/describedObject/name");
        value.map_err(|why| format!("unable to get metric {name}: {kind} on {object}: {why}"))
    };
    let decimal = |value| quantity(value, Format::DecimalSi);
    match (text(source, "/target/type"), target(source, "value"), target(source, "averageValue")) {
        ("Value", Some(target), _) => {
            let (size, value) = on.by_value(told()?, target)?;
            Ok((size, format!("{kind} metric {name}"), json!({ "value": decimal(value) })))
        }
        ("AverageValue", _, Some(target)) => {
            let value = told().map_err(|why| format!("failed to get {name} object metric: {why}"))?;
            let (size, average) = on.by_share(value, target);
            Ok((size, outside(source), json!({ "averageValue": decimal(average) })))
        }
        _ => Err("invalid object metric source: neither a value target nor an average value target was set".to_owned()),
    }
}

fn external(source: &Value, answer: &Answer, on: &On<'_>) -> Weighed {
    let name = text(source, "/metric/name");
    let told = |of: String| {
        let value = answer.as_ref().map_err(|why| format!("unable to fetch metrics from external metrics API: {why}"));
        let value = value.and_then(figures::of_outside);
        value.map_err(|why| {
            format!("failed to get {of}: unable to get external metric {name}/{}: {why}", selector(source))
        })
    };
    let decimal = |value| quantity(value, Format::DecimalSi);
    if let Some(target) = target(source, "averageValue") {
        let (size, average) = on.by_share(told(format!("{name} external metric"))?, target);
        return Ok((size, outside(source), json!({ "averageValue": decimal(average) })));
    }
    let missing = "invalid external metric source: neither a value target nor an average value target was set";
    let target = target(source, "value").ok_or(missing)?;
    let (size, value) = on.by_value(told(format!("external metric {name}"))?, target)?;
    Ok((size, outside(source), json!({ "value": decimal(value) })))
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

fn outside(source: &Value) -> String {
    format!("external metric {}({})", text(source, "/metric/name"), selector(source))
}

/// Formats the metric's selector as Go prints it.
fn selector(source: &Value) -> String {
    let Some(selector) = source.pointer("/metric/selector").filter(|one| one.is_object()) else {
        return "nil".to_owned();
    };
    let labels = selector.get("matchLabels").and_then(Value::as_object).into_iter().flatten();
    let labels: String = labels.map(|(key, value)| format!("{key}: {},", value.as_str().unwrap_or_default())).collect();
    let expressions = items(selector, "/matchExpressions").iter().map(|one| {
        let values: Vec<&str> = items(one, "/values").iter().filter_map(Value::as_str).collect();
        let (key, operator) = (text(one, "/key"), text(one, "/operator"));
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},", values.join(" "))
    });
    let expressions: String = expressions.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
