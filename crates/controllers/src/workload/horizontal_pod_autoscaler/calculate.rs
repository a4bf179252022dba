//! Calculates replica counts from metric values.

use api::kinds::pod::amounts;
use api::meta;
use api::quantity::Quantity;
use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

use super::ScalingInput;
use super::metrics::{Sample, Samples};
use crate::lister::condition_of;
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
    /// The replica count in the target's spec, followed by the one in its status.
    current: i64,
    status_replicas: i64,
    /// The range of usage ratios that causes no scaling.
    tolerated: (f64, f64),
}

/// Pods grouped by whether their samples are usable.
#[derive(Debug, Default)]
struct PodGroups<'a> {
    ready: usize,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

/// A replica count and the metric value that it was derived from.
pub(super) type Size<T> = Result<(i64, T), String>;

impl<'a> ReplicaCalculator<'a> {
    pub(super) fn new(seen: &ScalingInput<'a>, current: i64) -> Self {
        let tolerance = |direction: &str| {
            let own = seen.autoscaler.pointer(&format!("/spec/behavior/{direction}/tolerance"));
            own.and_then(|own| Quantity::from_json(own).ok()).map_or(TOLERANCE, |own| own.nanos() as f64 / 1e9)
        };
        let tolerated = (1.0 - tolerance("scaleDown"), 1.0 + tolerance("scaleUp"));
        Self { pods: seen.pods, now: seen.now, current, status_replicas: seen.scale.status().replicas(), tolerated }
    }

    fn tolerates(&self, ratio: f64) -> bool {
        (self.tolerated.0..=self.tolerated.1).contains(&ratio)
    }

    /// Scales on usage as a percentage of requests. Also returns that percentage and the average usage in milli-units.
    pub(super) fn by_utilization(
        &self,
        mut samples: Samples,
        (resource, container): (&str, Option<&str>),
        target: i64,
    ) -> Size<(i64, i64)> {
        let grouped = self.group(&mut samples, resource)?;
        let requests: Result<Vec<(&str, i64)>, String> =
            self.pods.iter().map(|pod| Ok((meta::name(pod), request(pod, container, resource)?))).collect();
        let requests = requests?;
        let request = |name: &str| requests.iter().find(|(pod, _)| *pod == name).map(|(_, request)| *request);
        self.by_pods(
            samples,
            &grouped,
            |name| request(name).unwrap_or_default().saturating_mul(target.max(100)) / 100,
            |samples| {
                let known = || samples.iter().filter_map(|(name, sample)| Some((sample.value, request(name)?)));
                let requested: i128 = known().map(|(_, requested)| i128::from(requested)).sum();
                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                let used: i128 = known().map(|(used, _)| i128::from(used)).sum();
                let percent = i64::try_from(used * 100 / requested).unwrap_or(i64::MAX);
                Ok((percent as f64 / target as f64, (percent, average(samples))))
            },
        )
    }

    /// Scales on the per-pod average, in milli-units.
    pub(super) fn by_average(&self, mut samples: Samples, resource: &str, target: i64) -> Size<i64> {
        let grouped = self.group(&mut samples, resource)?;
        self.by_pods(
            samples,
            &grouped,
            |_| target,
            |samples| {
                let average = average(samples);
                Ok((average as f64 / target as f64, average))
            },
        )
    }

    /// Treats pods without samples conservatively: they are assumed to use `full` when scaling down, and nothing when
    /// scaling up.
    fn by_pods<T>(
        &self,
        mut samples: Samples,
        grouped: &PodGroups<'_>,
        full: impl Fn(&str) -> i64,
        ratio: impl Fn(&Samples) -> Result<(f64, T), String>,
    ) -> Size<T> {
        let (first, observed) = ratio(&samples)?;
        let with_unready = !grouped.unready.is_empty() && first > 1.0;
        if !with_unready && grouped.missing.is_empty() {
            let size = if self.tolerates(first) { self.current } else { whole(first * grouped.ready as f64) };
            return Ok((size, observed));
        }
        let mut assume = |name: &str, value: i64| {
            samples.insert(name.to_owned(), Sample { value, at: self.now, window: SignedDuration::ZERO });
        };
        for name in grouped.missing.iter().filter(|_| first != 1.0) {
            assume(name, if first < 1.0 { full(name) } else { 0 });
        }
        for name in grouped.unready.iter().filter(|_| with_unready) {
            assume(name, 0);
        }
        let (second, _) = ratio(&samples)?;
        let size = whole(second * samples.len() as f64);
        let flipped = (first < 1.0 && second > 1.0) || (first > 1.0 && second < 1.0);
        let against = (second < 1.0 && size > self.current) || (second > 1.0 && size < self.current);
        Ok((if self.tolerates(second) || flipped || against { self.current } else { size }, observed))
    }

    /// Scales the number of ready pods by the ratio of a single value to its target.
    pub(super) fn by_value(&self, value: i64, target: i64) -> Size<i64> {
        let ratio = value as f64 / target as f64;
        if self.tolerates(ratio) {
            return Ok((self.current, value));
        }
        if self.pods.is_empty() {
            return Err(format!("unable to calculate ready pods: {NO_PODS}"));
        }
        let ready = self.pods.iter().filter(|pod| pod.status().phase() == "Running" && is_ready(pod)).count();
        Ok((whole(ratio * ready as f64), value))
    }

    /// Scales on a single value divided among the pods.
    pub(super) fn by_share(&self, value: i64, target: i64) -> (i64, i64) {
        let status_replicas = self.status_replicas.max(1);
        let ratio = value as f64 / (target as f64 * status_replicas as f64);
        let size = if self.tolerates(ratio) { self.status_replicas } else { whole(value as f64 / target as f64) };
        (size, (value as f64 / status_replicas as f64).ceil() as i64)
    }

    /// Groups the pods and drops the samples of those that do not count.
    fn group(&self, samples: &mut Samples, resource: &str) -> Result<PodGroups<'a>, String> {
        if self.pods.is_empty() {
            return Err(NO_PODS.to_owned());
        }
        let mut grouped = PodGroups::default();
        for pod in self.pods {
            let (name, phase) = (meta::name(pod), pod.status().phase());
            if meta::is_being_deleted(pod) || phase == "Failed" {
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
        grouped.unready.iter().for_each(|name| _ = samples.remove(*name));
        let none = "did not receive metrics for targeted pods (pods might be unready)";
        if samples.is_empty() { Err(none.to_owned()) } else { Ok(grouped) }
    }

    /// Returns whether the pod's CPU sample may include its startup.
    fn is_starting(&self, pod: &Pod, sample: &Sample) -> bool {
        let time = |text: &str| meta::parse_time(text);
        let (Some(ready), Some(started)) = (condition_of(pod, "Ready"), time(pod.status().start_time())) else {
            return true;
        };
        let since = time(ready.last_transition_time()).unwrap_or(Timestamp::MIN);
        let is_unready = ready.status() == "False";

        // Times in the future come from a wrong clock. They must not exclude the pod until that date.
        if started.max(since).duration_since(self.now) > INITIAL_READINESS {
            return is_unready;
        }

        match self.now.duration_since(started) < CPU_INITIALIZATION {
            true => is_unready || sample.at.duration_since(since) < sample.window,
            false => is_unready && since.duration_since(started) < INITIAL_READINESS,
        }
    }
}

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

fn whole(size: f64) -> i64 {
    size.ceil().min(MAX_REPLICAS) as i64
}

fn average(samples: &Samples) -> i64 {
    let sum: i128 = samples.values().map(|sample| i128::from(sample.value)).sum();
    i64::try_from(sum / samples.len().max(1) as i128).unwrap_or(i64::MAX)
}

/// Returns a pod's request in milli-units: that of the named container, or else the pod-level request or the sum over
/// its containers.
fn request(pod: &Pod, container: Option<&str>, resource: &str) -> Result<i64, String> {
    let (name, spec) = (meta::name(pod), pod.spec());
    if container.is_none() && amounts::has_pod_level_resources(spec) {
        let whole = amounts::effective_requests(spec).get(resource).map(Quantity::milli_value);
        return whole.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {name}"));
    }
    let sidecars = spec.init_containers().iter().filter(|one| one.restart_policy() == "Always");
    let all = spec.containers().iter().chain(sidecars);
    let mut selected = all.filter(|one| container.is_none_or(|name| one.name() == name)).peekable();
    if let (None, Some(container)) = (selected.peek(), container) {
        return Err(format!("container {container} not found in Pod {name}"));
    }
    selected.try_fold(0, |sum: i64, one| {
        let requested = one.resources().requests().get(resource);
        let requested = requested.and_then(|requested| Quantity::from_json(requested).ok());
        let missing = || format!("missing request for {resource} in container {} of Pod {name}", one.name());
        Ok(sum.saturating_add(requested.ok_or_else(missing)?.milli_value()))
    })
}
