//! Tests of single autoscaling decisions.

use api::kinds::read::text;
use api::kinds::workload::count;

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

/// The time of the decisions, long after the pods started.
const NOW: i64 = 10_000;

/// Returns a pod that requests 100m CPU. `state` is `ready`, `unready` (since it started), `Pending`, `Failed` or
/// `leaving`.
fn pod(name: &str, state: &str) -> Pod {
    let phase = if ["Pending", "Failed"].contains(&state) { state } else { "Running" };
    let ready = if state == "ready" { "True" } else { "False" };
    let mut pod = json!({
        "metadata": { "name": name, "namespace": "n" },
        "spec": { "containers": [{ "name": "c", "resources": { "requests": { "cpu": "100m", "memory": "1Mi" } } }] },
        "status": { "phase": phase, "startTime": meta::time(at(0)), "conditions": [
            { "type": "Ready", "status": ready, "lastTransitionTime": meta::time(at(1)) },
        ] },
    });
    if state == "leaving" {
        meta::set_deletion_timestamp(&mut pod, meta::time(at(NOW)));
    }
    Pod::from(pod)
}

/// Returns a `metrics.k8s.io` response for the pods.
fn used(pods: &[(&str, &str)]) -> Result<Value, String> {
    let each = |(name, cpu): &(&str, &str)| {
        json!({
            "metadata": { "name": name }, "timestamp": meta::time(at(NOW)), "window": "15.1s",
            "containers": [{ "name": "c", "usage": { "cpu": cpu, "memory": "2Mi" } }],
        })
    };
    Ok(json!({ "items": pods.iter().map(each).collect::<Vec<_>>() }))
}

/// Returns a CPU utilization metric.
fn cpu(percent: i64) -> Value {
    let target = json!({ "type": "Utilization", "averageUtilization": percent });
    json!({ "type": "Resource", "resource": { "name": "cpu", "target": target } })
}

struct Case {
    autoscaler: Value,
    scale: Value,
    pods: Vec<Pod>,
    responses: Vec<Result<Value, String>>,
    rivals: Vec<(String, String)>,
    history: ScalingHistory,
    now: i64,
}

/// Returns a case with `size` ready pods that each use `uses`, and at most 10 replicas.
fn case(size: i64, uses: &str) -> Case {
    let names: Vec<String> = (0..size).map(|at| format!("p{at}")).collect();
    let all: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), uses)).collect();
    Case {
        autoscaler: json!({
            "metadata": { "name": "a", "namespace": "n" }, "spec": { "minReplicas": 1, "maxReplicas": 10, "metrics": [cpu(50)] },
            "status": { "desiredReplicas": 7 },
        }),
        scale: json!({ "spec": { "replicas": size }, "status": { "replicas": size, "selector": "app=a" } }),
        pods: names.iter().map(|name| pod(name, "ready")).collect(),
        responses: vec![used(&all)],
        rivals: Vec::new(),
        // The autoscaler is older than any stabilization window.
        history: ScalingHistory::default(),
        now: NOW,
    }
}

impl Case {
    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn spec(self, field: &str, value: Value) -> Self {
        self.with(|case| case.autoscaler["spec"][field] = value)
    }

    fn decide(&mut self) -> (Option<Rescale>, Outcome) {
        let now = at(self.now);
        let mut outcome = Outcome::of(HorizontalPodAutoscaler::of(&self.autoscaler), now);
        let input = ScalingInput {
            autoscaler: HorizontalPodAutoscaler::of(&self.autoscaler),
            scale: Scale::of(&self.scale),
            pods: &self.pods,
            selecting_autoscalers: &self.rivals,
            responses: &self.responses,
            now,
        };
        (decide(&input, &mut self.history, &mut outcome), outcome)
    }

    /// Makes a decision and applies it.
    fn step(&mut self) -> i64 {
        let before = count(&self.scale, "/spec/replicas");
        let Some(rescale) = self.decide().0 else { return before };
        self.history.scaled(before, rescale.replicas, at(self.now));
        self.scale["spec"]["replicas"] = rescale.replicas.into();
        rescale.replicas
    }
}

/// Checks the desired replica count and the reasons of `AbleToScale`, `ScalingActive` and `ScalingLimited`.
fn check(name: &str, mut case: Case, size: Option<i64>, reasons: [&str; 3]) {
    let (rescale, outcome) = case.decide();
    assert_eq!(rescale.map(|rescale| rescale.replicas), size, "{name}: {:#}", outcome.status);
    let object = json!({ "status": outcome.status });
    let reported = ["AbleToScale", "ScalingActive", "ScalingLimited"]
        .map(|kind| condition::of(&object, kind).map_or("", |condition| text(condition, "/reason")));
    assert_eq!(reported, reasons, "{name}");
}

const VALID: &str = "ValidMetricFound";
const READY: &str = "ReadyForNewScale";
const WITHIN: &str = "DesiredWithinRange";

#[test]
fn scales_with_utilization() {
    let calm =
        json!({ "scaleUp": rules(0, "Max", json!([])), "scaleDown": rules(0, "Max", json!([percent(100, 15)])) });
    let down = |case: Case| case.spec("behavior", calm.clone());
    check("twice the target", case(2, "100m"), Some(4), [READY, VALID, WITHIN]);
    check("within the tolerance", case(4, "54m"), None, [READY, VALID, WITHIN]);
    check("scale-up is limited to double", case(3, "500m"), Some(6), [READY, VALID, "ScaleUpLimit"]);
    check("limited by maxReplicas", case(6, "500m"), Some(10), [READY, VALID, "TooManyReplicas"]);
    check("scale-down is stabilized", case(4, "25m"), None, ["ScaleDownStabilized", VALID, WITHIN]);
    check("immediate scale-down", down(case(4, "25m")), Some(2), [READY, VALID, WITHIN]);
    check(
        "limited by minReplicas",
        down(case(4, "0")).spec("minReplicas", 3.into()),
        Some(3),
        [READY, VALID, "TooFewReplicas"],
    );
    let narrow = json!({ "scaleUp": { "tolerance": "0.01", "stabilizationWindowSeconds": 0, "policies": [percent(100, 15)] }, "scaleDown": {} });
    check("custom tolerance", case(4, "54m").spec("behavior", narrow), Some(5), [READY, VALID, WITHIN]);
    check("manually scaled to zero", case(0, "0"), None, ["SucceededGetScale", "ScalingDisabled", ""]);
    check("above maxReplicas", case(12, "0"), Some(10), ["SucceededGetScale", "", ""]);
    check("below minReplicas", case(1, "0").spec("minReplicas", 2.into()), Some(2), ["SucceededGetScale", "", ""]);
}

#[test]
fn pods_without_metrics_dampen_scaling() {
    let now = |case: Case| {
        case.spec("behavior", json!({ "scaleUp": rules(0, "Max", json!([percent(900, 15)])), "scaleDown": rules(0, "Max", json!([percent(100, 15)])) }))
    };
    let with = |uses: &str, state: &str| {
        now(case(2, uses)).with(|case| {
            case.pods.push(pod("other", state));
            case.scale["spec"]["replicas"] = 3.into();
        })
    };
    check("missing, busy", with("150m", "ready"), Some(6), [READY, VALID, WITHIN]);
    check("missing, idle", with("10m", "ready"), None, [READY, VALID, WITHIN]);
    check("pending, busy", with("150m", "Pending"), Some(6), [READY, VALID, WITHIN]);
    check("pending, idle", with("10m", "Pending"), Some(1), [READY, VALID, WITHIN]);
    check("failed", with("150m", "Failed"), Some(6), [READY, VALID, WITHIN]);
    check("terminating pod", with("25m", "leaving"), Some(1), [READY, VALID, WITHIN]);
    // The pod was never ready, so its CPU usage is from startup.
    let starting = with("50m", "unready")
        .with(|case| case.responses = vec![used(&[("p0", "50m"), ("p1", "50m"), ("other", "1")])]);
    check("starting", starting, None, [READY, VALID, WITHIN]);
    // The pod just became ready, so the sample predates readiness.
    let young = case(1, "900m").with(|case| {
        let started = json!({ "phase": "Running", "startTime": meta::time(at(NOW - 60)), "conditions": [
            { "type": "Ready", "status": "True", "lastTransitionTime": meta::time(at(NOW - 10)) },
        ] });
        case.pods[0].as_value_mut()["status"] = started;
    });
    check("just ready", young, None, ["SucceededGetScale", "FailedGetResourceMetric", ""]);
}

#[test]
fn reports_metric_errors() {
    let message = |mut case: Case, kind: &str| {
        let (_, outcome) = case.decide();
        let events: Vec<String> =
            outcome.pending_events.iter().map(|pending| format!("{}: {}", pending.reason, pending.message)).collect();
        let object = json!({ "status": outcome.status });
        assert_eq!(count(&object, "/status/desiredReplicas"), 7);
        (condition::of(&object, kind).map(|reported| text(reported, "/message").to_owned()).unwrap_or_default(), events)
    };
    let (reported, events) =
        message(case(1, "0").with(|case| case.responses = vec![Ok(json!({ "items": [] }))]), "ScalingActive");
    let why = "failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API";
    assert_eq!(reported, format!("the HPA was unable to compute the replica count: {why}"));
    let all = "invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value";
    assert_eq!(
        events,
        [format!("FailedGetResourceMetric: {why}"), format!("FailedComputeMetricsReplicas: {all}: {why}")]
    );
    let modest =
        case(1, "0").with(|case| case.pods[0].as_value_mut()["spec"]["containers"][0]["resources"] = json!({}));
    let (reported, _) = message(modest, "ScalingActive");
    assert!(
        reported.ends_with("failed to get cpu utilization: missing request for cpu in container c of Pod p0"),
        "{reported}"
    );
    let rivals = vec![("n".to_owned(), "a".to_owned()), ("n".to_owned(), "b".to_owned())];
    let (reported, _) = message(case(1, "0").with(|case| case.rivals = rivals), "ScalingActive");
    assert_eq!(reported, "pods by selector app=a are controlled by multiple HPAs: [{a n} {b n}]");
    let (reported, _) =
        message(case(1, "0").with(|case| case.scale["status"]["selector"] = Value::Null), "ScalingActive");
    assert_eq!(reported, "the HPA target's scale is missing a selector");
}

#[test]
fn highest_metric_wins_and_failure_blocks_scale_down() {
    let history = json!({ "type": "Resource", "resource": { "name": "memory", "target": { "type": "AverageValue", "averageValue": "1Mi" } } });
    let both = |uses: &str| {
        case(2, uses)
            .spec("metrics", json!([cpu(50), history]))
            .with(|case| case.responses.push(case.responses[0].clone()))
    };
    check("memory requires more replicas", both("50m"), Some(4), [READY, VALID, WITHIN]);
    let half = |uses: &str| both(uses).with(|case| case.responses[1] = Err("gone".to_owned()));
    check("one metric fails: scale-up is allowed", half("100m"), Some(4), [READY, VALID, WITHIN]);
    check(
        "one metric fails: scale-down is blocked",
        half("1m"),
        None,
        ["SucceededGetScale", "FailedGetResourceMetric", ""],
    );
    let (_, outcome) = both("50m").decide();
    let reported = json!([
        { "type": "Resource", "resource": { "name": "cpu", "current": { "averageUtilization": 50, "averageValue": "50m" } } },
        { "type": "Resource", "resource": { "name": "memory", "current": { "averageValue": "2Mi" } } },
    ]);
    assert_eq!(outcome.status["currentMetrics"], reported);
}

#[test]
fn scales_on_object_and_external_metrics() {
    let of = |metric: Value, response: Value, size: i64, named: &str| {
        let mut case = case(2, "0").spec("metrics", json!([metric])).with(|case| case.responses = vec![Ok(response)]);
        let (rescale, _) = case.decide();
        assert_eq!(rescale, Some(Rescale { replicas: size, reason: format!("{named} above target") }));
    };
    let list =
        |values: &[&str]| json!({ "items": values.iter().map(|value| json!({ "value": value })).collect::<Vec<_>>() });
    let queue = |target: Value| json!({ "type": "External", "external": { "metric": { "name": "queue", "selector": { "matchLabels": { "q": "a" } } }, "target": target } });
    let selector = "external metric queue(&LabelSelector{MatchLabels:map[string]string{q: a,},MatchExpressions:[]LabelSelectorRequirement{},})";
    of(queue(json!({ "type": "AverageValue", "averageValue": "30" })), list(&["60", "60"]), 4, selector);
    of(queue(json!({ "type": "Value", "value": "100" })), list(&["150"]), 3, selector);
    let object = json!({ "kind": "Ingress", "name": "main", "apiVersion": "networking.k8s.io/v1" });
    let hits = json!({ "type": "Object", "object": { "describedObject": object, "metric": { "name": "hits" }, "target": { "type": "Value", "value": "1k" } } });
    of(hits.clone(), list(&["2k"]), 4, "Ingress metric hits");
    let each = json!({ "type": "Pods", "pods": { "metric": { "name": "rate" }, "target": { "type": "AverageValue", "averageValue": "10" } } });
    let rates = ["p0", "p1"]
        .map(|name| json!({ "describedObject": { "name": name }, "timestamp": "2026-01-01T00:00:00Z", "value": "15" }));
    of(each.clone(), json!({ "items": rates }), 3, "pods metric rate");

    let catalog = Catalog::built_in();
    let about = MetricScope { namespace: "n", selector: "app=a", catalog: &catalog };
    let path_of = |metric: &Value| {
        metric_path(metric, about, |group, version| group.starts_with("custom") && version == "v1beta1")
    };
    let custom = "/apis/custom.metrics.k8s.io/v1beta1/namespaces/n";
    let at = format!("{custom}/ingresses.networking.k8s.io/main/hits?metricLabelSelector=");
    assert_eq!(path_of(&hits), Ok(at));
    assert_eq!(path_of(&each), Ok(format!("{custom}/pods/%2A/rate?labelSelector=app%3Da&metricLabelSelector=")));
    let outside = "/apis/external.metrics.k8s.io/v1beta1/namespaces/n/queue?labelSelector=q%3Da";
    assert_eq!(path_of(&queue(Value::Null)), Ok(outside.to_owned()));
    assert!(metric_path(&each, about, |_, _| false).is_err_and(|why| why.to_string().contains("registered")));
}

/// Returns a case that may scale to zero at once, on an external metric with this value and a target of 10.
fn queue(size: i64, target_field: &str, value: &str) -> Case {
    let target = json!({ target_field: "10" });
    let metric = json!({ "type": "External", "external": { "metric": { "name": "queue" }, "target": target } });
    let up = rules(0, "Max", json!([{ "type": "Pods", "value": 4, "periodSeconds": 15 }]));
    let behavior = json!({ "scaleUp": up, "scaleDown": rules(0, "Max", json!([percent(100, 15)])) });

    let case =
        case(size, "0").spec("minReplicas", 0.into()).spec("metrics", json!([metric])).spec("behavior", behavior);
    case.with(|case| case.responses = vec![Ok(json!({ "items": [{ "value": value }] }))])
}

/// Marks the target as scaled to zero by the autoscaler.
fn marked(case: Case) -> Case {
    case.with(|case| case.autoscaler["status"]["conditions"] = json!([{ "type": SCALED_TO_ZERO, "status": "True" }]))
}

#[test]
fn scales_to_and_from_zero() {
    let fine = [READY, VALID, WITHIN];
    for field in ["value", "averageValue"] {
        check("no work", queue(2, field, "0"), Some(0), fine);
        check("still no work", marked(queue(0, field, "0")), None, fine);
        check("a little work", marked(queue(0, field, "1")), Some(1), fine);
        check("work within the tolerance", marked(queue(0, field, "10")), Some(1), fine);
        check("much work", marked(queue(0, field, "25")), Some(3), fine);
        check("scaled to zero by a user", queue(0, field, "25"), None, ["SucceededGetScale", "ScalingDisabled", ""]);

        let starting = queue(1, field, "5").with(|case| case.pods = vec![pod("p0", "Pending")]);
        check("the first pod is starting", starting, None, fine);
    }

    let idle = |value: &str| marked(queue(0, "value", value));
    check("minReplicas was raised", idle("0").spec("minReplicas", 2.into()), Some(2), ["SucceededGetScale", "", ""]);

    let doubling = json!({ "scaleUp": rules(0, "Max", json!([percent(100, 15)])) });
    check("only a percentage", idle("25").spec("behavior", doubling), Some(1), [READY, VALID, "ScaleUpLimit"]);

    let with_cpu = idle("25").with(|case| {
        case.autoscaler["spec"]["metrics"].as_array_mut().unwrap().push(cpu(50));
        case.responses.push(used(&[]));
    });
    check("there is no CPU usage without pods", with_cpu, Some(3), fine);
}

#[test]
fn scaled_to_zero_holds_only_while_the_target_is_at_zero() {
    let holds = |outcome: &Outcome| condition::holds(&json!({ "status": outcome.status }), SCALED_TO_ZERO);

    let (rescale, mut outcome) = queue(2, "value", "0").decide();
    outcome.scaling_to_zero();
    outcome.scaled(&rescale.unwrap());
    assert!(holds(&outcome));

    let (rescale, mut outcome) = marked(queue(0, "value", "25")).decide();
    assert!(holds(&outcome), "a failed scale-up is repeated");
    outcome.scaled(&rescale.unwrap());
    assert!(!holds(&outcome));

    let (rescale, outcome) = marked(queue(1, "value", "10")).decide();
    assert!(rescale.is_none() && !holds(&outcome), "a user has scaled the target up");
}

#[test]
fn status_and_conditions_have_the_observed_generation() {
    let (_, outcome) = case(2, "50m").with(|case| case.autoscaler["metadata"]["generation"] = 3.into()).decide();
    let status = api_views::HorizontalPodAutoscalerStatus::of(&outcome.status);

    let generations: Vec<i64> = status.conditions().iter().map(|entry| entry.observed_generation()).collect();
    assert_eq!((status.observed_generation(), generations), (3, vec![3, 3, 3]));
}

fn percent(value: i64, seconds: i64) -> Value {
    json!({ "type": "Percent", "value": value, "periodSeconds": seconds })
}

fn rules(window: i64, select: &str, policies: Value) -> Value {
    json!({ "stabilizationWindowSeconds": window, "selectPolicy": select, "policies": policies })
}

/// Returns the replica counts of decisions 15 seconds apart. `start` is the initial count and each pod's usage.
fn sizes(behavior: Option<Value>, start: (i64, &str), steps: usize) -> Vec<i64> {
    let mut case = case(start.0, start.1).spec("maxReplicas", 40.into());
    if let Some(behavior) = behavior {
        case = case.spec("behavior", behavior);
    }
    let step = |_| {
        let size = case.step();
        let fresh = self::case(size, start.1);
        (case.pods, case.responses, case.scale) = (fresh.pods, fresh.responses, fresh.scale);
        case.now += 15;
        size
    };
    (0..steps).map(step).collect()
}

#[test]
fn behavior_limits_scaling_rate() {
    let pods = |value: i64, seconds: i64| json!({ "type": "Pods", "value": value, "periodSeconds": seconds });
    let up =
        |rules: Value| Some(json!({ "scaleUp": rules, "scaleDown": self::rules(0, "Max", json!([percent(100, 15)])) }));
    let down =
        |rules: Value| Some(json!({ "scaleUp": self::rules(0, "Max", json!([percent(100, 15)])), "scaleDown": rules }));
    assert_eq!(sizes(None, (2, "1"), 4), [4, 8, 16, 32]);
    assert_eq!(sizes(up(rules(0, "Max", json!([pods(4, 15), percent(100, 15)]))), (2, "1"), 4), [6, 12, 24, 40]);
    assert_eq!(sizes(up(rules(0, "Min", json!([pods(4, 15), percent(100, 15)]))), (2, "1"), 3), [4, 8, 12]);
    assert_eq!(sizes(up(rules(0, "Max", json!([pods(3, 60)]))), (2, "1"), 6), [5, 5, 5, 5, 8, 8]);
    assert_eq!(sizes(up(rules(0, "Disabled", json!([pods(3, 60)]))), (2, "1"), 2), [2, 2]);
    assert_eq!(sizes(up(rules(30, "Max", json!([pods(3, 15)]))), (2, "1"), 4), [2, 2, 5, 8]);
    assert_eq!(sizes(down(rules(0, "Max", json!([pods(2, 30)]))), (8, "0"), 5), [6, 6, 4, 4, 2]);
    assert_eq!(sizes(down(rules(0, "Min", json!([pods(1, 15), percent(50, 15)]))), (8, "0"), 3), [7, 6, 5]);
    assert_eq!(sizes(down(rules(45, "Max", json!([percent(100, 15)]))), (8, "0"), 5), [8, 8, 8, 1, 1]);
    let usual = sizes(None, (8, "0"), 22);
    assert_eq!((usual[19], usual[20]), (8, 1));
}
