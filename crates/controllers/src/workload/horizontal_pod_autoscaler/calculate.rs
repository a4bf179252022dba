//! Calculates replica counts from metric values.

use std::ops::RangeInclusive;

use api::kinds::pod::amounts;
use api::meta;
use api::quantity::Quantity;
use api_views::{HPAScalingRules, Pod};
use jiff::{SignedDuration, Timestamp};

use super::ScalingInput;
use super::error::MetricError;
use super::metrics::{Sample, Samples};
use crate::resource_ext::ResourceExt;
use crate::service::service_pods::is_ready;

/// The default relative deviation from the target that causes no scaling.
const TOLERANCE: f64 = 0.1;

/// For this long after a pod starts, its CPU samples count only if it was ready for the whole sample window.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);

/// An unready pod whose Ready condition last changed within this time of its start has never been ready.
const INITIAL_READINESS: SignedDuration = SignedDuration::from_secs(30);

/// The largest possible replica count.
const MAX_REPLICAS: f64 = i32::MAX as f64;

/// The scale target's pods and replica counts.
#[derive(Debug)]
pub(super) struct ReplicaCalculator<'a> {
    pods: &'a [Pod],
    now: Timestamp,
    /// The replica count in the target's spec.
    current: i64,
    status_replicas: i64,
    /// The range of usage ratios that causes no scaling.
    tolerated: RangeInclusive<f64>,
}

/// Pods grouped by whether their samples are usable.
#[derive(Debug, Default)]
struct PodGroups<'a> {
    ready: usize,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

/// A replica count and the metric value that it was derived from.
pub(super) struct Estimate<T> {
    pub(super) replicas: i64,
    pub(super) observed: T,
}

/// The pods' usage of a resource.
pub(super) struct Utilization {
    /// As a percentage of their requests.
    pub(super) percent: i64,
    /// Per pod, in milli-units.
    pub(super) average: i64,
}

impl<'a> ReplicaCalculator<'a> {
    pub(super) fn new(input: &ScalingInput<'a>, current: i64) -> Self {
        let tolerance = |rules: &HPAScalingRules| {
            let configured = rules.as_value().get("tolerance").and_then(|value| Quantity::from_json(value).ok());
            configured.map_or(TOLERANCE, |quantity| quantity.nanos() as f64 / 1e9)
        };
        let behavior = input.autoscaler.spec().behavior();
        let tolerated = (1.0 - tolerance(behavior.scale_down()))..=(1.0 + tolerance(behavior.scale_up()));

        Self { pods: input.pods, now: input.now, current, status_replicas: input.scale.status().replicas(), tolerated }
    }

    fn tolerates(&self, ratio: f64) -> bool {
        self.tolerated.contains(&ratio)
    }

    /// Scales on usage as a percentage of requests.
    pub(super) fn by_utilization(
        &self,
        mut samples: Samples,
        resource: &str,
        container: Option<&str>,
        target: i64,
    ) -> Result<Estimate<Utilization>, MetricError> {
        let grouped = self.group(&mut samples, resource)?;

        let mut requests = Vec::with_capacity(self.pods.len());
        for pod in self.pods {
            requests.push((pod.name(), request(pod, container, resource)?));
        }
        let request_of = |name: &str| requests.iter().find(|(pod, _)| *pod == name).map(|(_, request)| *request);

        // A target can exceed the request. Assuming less than the target for a missing pod would favor scaling down.
        let full_usage = |name: &str| request_of(name).unwrap_or_default().saturating_mul(target.max(100)) / 100;
        let ratio = |samples: &Samples| {
            let utilization = utilization(samples, request_of)?;
            Ok((utilization.percent as f64 / target as f64, utilization))
        };
        self.by_pods(samples, &grouped, full_usage, ratio)
    }

    /// Scales on the per-pod average, in milli-units.
    pub(super) fn by_average(
        &self,
        mut samples: Samples,
        resource: &str,
        target: i64,
    ) -> Result<Estimate<i64>, MetricError> {
        let grouped = self.group(&mut samples, resource)?;

        let ratio = |samples: &Samples| {
            let average = average(samples);
            Ok((average as f64 / target as f64, average))
        };
        self.by_pods(samples, &grouped, |_| target, ratio)
    }

    /// Scales on per-pod samples. `ratio` returns their usage divided by the target, and the value to report.
    ///
    /// Treats pods without samples conservatively: they are assumed to use `full` when scaling down, and nothing when
    /// scaling up.
    fn by_pods<T>(
        &self,
        mut samples: Samples,
        grouped: &PodGroups<'_>,
        full: impl Fn(&str) -> i64,
        ratio: impl Fn(&Samples) -> Result<(f64, T), MetricError>,
    ) -> Result<Estimate<T>, MetricError> {
        let (measured, observed) = ratio(&samples)?;
        let with_unready = !grouped.unready.is_empty() && measured > 1.0;
        if !with_unready && grouped.missing.is_empty() {
            let replicas =
                if self.tolerates(measured) { self.current } else { round_up(measured * grouped.ready as f64) };
            return Ok(Estimate { replicas, observed });
        }

        let mut assume = |name: &str, value: i64| {
            samples.insert(name.to_owned(), Sample { value, at: self.now, window: SignedDuration::ZERO });
        };
        if measured != 1.0 {
            for name in &grouped.missing {
                assume(name, if measured < 1.0 { full(name) } else { 0 });
            }
        }
        if with_unready {
            for name in &grouped.unready {
                assume(name, 0);
            }
        }

        let (adjusted, _) = ratio(&samples)?;
        let replicas = round_up(adjusted * samples.len() as f64);

        // The assumptions can weaken a change, but must not reverse it.
        let flipped = (measured < 1.0 && adjusted > 1.0) || (measured > 1.0 && adjusted < 1.0);
        let contradicts_ratio =
            (adjusted < 1.0 && replicas > self.current) || (adjusted > 1.0 && replicas < self.current);
        if self.tolerates(adjusted) || flipped || contradicts_ratio {
            return Ok(Estimate { replicas: self.current, observed });
        }
        Ok(Estimate { replicas, observed })
    }

    /// Scales the number of ready pods by the ratio of a single value to its target.
    pub(super) fn by_value(&self, value: i64, target: i64) -> Result<Estimate<i64>, MetricError> {
        let ratio = value as f64 / target as f64;
        if self.current == 0 {
            return Ok(Estimate { replicas: round_up(ratio), observed: value });
        }
        if self.tolerates(ratio) {
            return Ok(Estimate { replicas: self.current, observed: value });
        }
        if self.pods.is_empty() {
            return Err(MetricError::NoPodsToCount);
        }

        let ready = self.pods.iter().filter(|pod| pod.status().phase() == "Running" && is_ready(pod)).count();
        // While there is work, pods that are still starting must not be scaled back to zero.
        let replicas = round_up(ratio * ready as f64).max(i64::from(value > 0));
        Ok(Estimate { replicas, observed: value })
    }

    /// Scales on a single value divided among the pods.
    pub(super) fn by_share(&self, value: i64, target: i64) -> Estimate<i64> {
        let status_replicas = self.status_replicas.max(1);
        let ratio = value as f64 / (target as f64 * status_replicas as f64);
        let is_tolerated = self.status_replicas > 0 && self.tolerates(ratio);
        let replicas = if is_tolerated { self.status_replicas } else { round_up(value as f64 / target as f64) };
        Estimate { replicas, observed: (value as f64 / status_replicas as f64).ceil() as i64 }
    }

    /// Groups the pods and drops the samples of those that do not count.
    fn group(&self, samples: &mut Samples, resource: &str) -> Result<PodGroups<'a>, MetricError> {
        if self.pods.is_empty() {
            return Err(MetricError::NoPods);
        }

        let mut grouped = PodGroups::default();
        for pod in self.pods {
            let name = pod.name();
            let phase = pod.status().phase();
            if pod.is_being_deleted() || phase == "Failed" {
                samples.remove(name);
                continue;
            }
            match samples.get(name) {
                _ if phase == "Pending" => grouped.unready.push(name),
                None => grouped.missing.push(name),
                Some(sample) if resource == "cpu" && self.is_starting(pod, sample) => grouped.unready.push(name),
                Some(_) => grouped.ready += 1,
            }
        }

        for name in &grouped.unready {
            samples.remove(*name);
        }
        if samples.is_empty() { Err(MetricError::NoSamples) } else { Ok(grouped) }
    }

    /// Returns whether the pod's CPU sample may include its startup.
    fn is_starting(&self, pod: &Pod, sample: &Sample) -> bool {
        let Some(ready) = pod.condition("Ready") else { return true };
        let Some(started) = meta::parse_time(pod.status().start_time()) else { return true };

        let since = meta::parse_time(ready.last_transition_time()).unwrap_or(Timestamp::MIN);
        let is_unready = ready.status() == "False";

        // Times in the future come from a wrong clock. They must not exclude the pod until that date.
        if started.max(since).duration_since(self.now) > INITIAL_READINESS {
            return is_unready;
        }

        if self.now.duration_since(started) < CPU_INITIALIZATION {
            is_unready || sample.at.duration_since(since) < sample.window
        } else {
            is_unready && since.duration_since(started) < INITIAL_READINESS
        }
    }
}

fn utilization(samples: &Samples, request_of: impl Fn(&str) -> Option<i64>) -> Result<Utilization, MetricError> {
    let mut requested = 0;
    let mut used = 0;
    for (name, sample) in samples {
        let Some(request) = request_of(name) else { continue };
        requested += i128::from(request);
        used += i128::from(sample.value);
    }
    if requested == 0 {
        return Err(MetricError::NoMatchingSamples);
    }

    let percent = i64::try_from(used * 100 / requested).unwrap_or(i64::MAX);
    Ok(Utilization { percent, average: average(samples) })
}

fn round_up(replicas: f64) -> i64 {
    replicas.ceil().min(MAX_REPLICAS) as i64
}

fn average(samples: &Samples) -> i64 {
    let sum: i128 = samples.values().map(|sample| i128::from(sample.value)).sum();
    i64::try_from(sum / samples.len().max(1) as i128).unwrap_or(i64::MAX)
}

/// Returns a pod's request in milli-units: that of the named container, or else the pod-level request or the sum over
/// its containers.
fn request(pod: &Pod, container_name: Option<&str>, resource: &str) -> Result<i64, MetricError> {
    let spec = pod.spec();
    if container_name.is_none() && amounts::has_pod_level_resources(spec.as_value()) {
        let request = amounts::effective_requests(spec.as_value()).get(resource).map(Quantity::milli_value);
        return request.ok_or_else(|| MetricError::NoPodRequest { resource: resource.into(), pod: pod.name().into() });
    }

    let sidecars = spec.init_containers().iter().filter(|container| container.restart_policy() == "Always");
    let running = spec.containers().iter().chain(sidecars);
    let mut selected =
        running.filter(|container| container_name.is_none_or(|name| container.name() == name)).peekable();
    if let Some(name) = container_name
        && selected.peek().is_none()
    {
        return Err(MetricError::NoContainer { container: name.into(), pod: pod.name().into() });
    }

    let mut total: i64 = 0;
    for container in selected {
        let Some(Ok(request)) = container.resources().requests().get(resource).map(Quantity::from_json) else {
            return Err(MetricError::NoContainerRequest {
                resource: resource.into(),
                container: container.name().into(),
                pod: pod.name().into(),
            });
        };
        total = total.saturating_add(request.milli_value());
    }
    Ok(total)
}
