//! Pod defaults that the schema cannot express. They are idempotent, because they also run on updates.
//!
//! See the defaults in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#PodSpec>.

use api_json::{Map, Value, json};

use super::super::persistent_volume_claim;
use super::super::read::child;
use crate::memo::{self, Fact};

type Object = Map;

/// A field name and its default value.
type Default = (&'static str, fn() -> Value);

/// Default file mode in volumes.
const FILE_MODE: i64 = 0o644;

/// Default lifetime of a projected service account token.
const TOKEN_SECONDS: i64 = 3600;

/// Defaults of a PodSpec.
const SPEC: &[Default] = &[
    ("dnsPolicy", || "ClusterFirst".into()),
    ("restartPolicy", || "Always".into()),
    ("schedulerName", || "default-scheduler".into()),
    ("securityContext", || json!({})),
    ("terminationGracePeriodSeconds", || 30.into()),
];

/// Defaults of a probe.
const PROBE: &[Default] = &[
    ("failureThreshold", || 3.into()),
    ("periodSeconds", || 10.into()),
    ("successThreshold", || 1.into()),
    ("timeoutSeconds", || 1.into()),
];

/// Volume sources that have a `defaultMode`.
const WITH_MODE: &[&str] = &["configMap", "downwardAPI", "projected", "secret"];

/// Applies the spec defaults and those that apply only to pods, not to templates.
pub(super) fn pod(pod: &mut Value) {
    spec(pod);
    if let Some(spec) = child(pod, "spec") {
        Fact::PodDefaults.ensure(spec, pod_spec);
    }

    status(pod);
}

fn pod_spec(spec: &mut Object) {
    let is_host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
    put(spec, "enableServiceLinks", || true.into());

    let grace = spec.get_mut("terminationGracePeriodSeconds");
    // As upstream, a negative grace period becomes one second.
    if let Some(grace) = grace.filter(|grace| grace.as_i64().is_some_and(i64::is_negative)) {
        *grace = 1.into();
    }

    each(spec, &["containers", "initContainers"], |container| {
        requests_from_limits(container);
        if is_host_network {
            host_ports(container);
        }
    });
}

/// Applies defaults to the `spec` of a pod or template.
pub(super) fn spec(owner: &mut Value) {
    let Some(spec) = child(owner, "spec") else { return };
    Fact::SpecDefaults.ensure(spec, |spec| {
        fill(spec, SPEC);
        service_account(spec);
        each(spec, &["containers", "initContainers", "ephemeralContainers"], container);
        each(spec, &["volumes"], volume);
    });
}

/// Keeps `serviceAccountName` and its deprecated alias `serviceAccount` equal.
fn service_account(spec: &mut Object) {
    let text = |name: &str| spec.get(name).filter(|value| value.as_str().is_some_and(|text| !text.is_empty())).cloned();
    let Some(name) = text("serviceAccountName").or_else(|| text("serviceAccount")) else { return };
    spec.insert("serviceAccount", name.clone());
    spec.insert("serviceAccountName", name);
}

fn container(container: &mut Object) {
    let policy = pull_policy(container.get("image"));
    put(container, "imagePullPolicy", || policy.into());
    put(container, "resources", || json!({}));
    put(container, "terminationMessagePath", || "/dev/termination-log".into());
    put(container, "terminationMessagePolicy", || "File".into());

    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(name).and_then(Value::as_object_mut) {
            fill(probe, PROBE);
            http_get(probe);
        }
    }

    if let Some(lifecycle) = container.get_mut("lifecycle").and_then(Value::as_object_mut) {
        for name in ["postStart", "preStop"] {
            lifecycle.get_mut(name).and_then(Value::as_object_mut).map(http_get);
        }
    }

    each(container, &["env"], |variable| {
        variable.get_mut("valueFrom").and_then(Value::as_object_mut).map(field_ref);
    });
}

fn pull_policy(image: Option<&Value>) -> &'static str {
    if is_latest(image.and_then(Value::as_str).unwrap_or_default()) { "Always" } else { "IfNotPresent" }
}

/// Returns whether an image's tag is `latest`, explicitly or implicitly. A malformed reference, such as the
/// placeholder `${IMAGE}`, has no tag.
fn is_latest(image: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:@[]".contains(c);
    let repository = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next()).unwrap_or_default();
    let has_bad_segment =
        image.split('/').any(|segment| !segment.starts_with(|c: char| c.is_alphanumeric() || c == '['));
    let has_bad_name = repository.contains(|c: char| c.is_ascii_uppercase()) || repository.ends_with(['-', '.', '_']);
    if !image.chars().all(is_allowed) || has_bad_segment || has_bad_name {
        return false;
    }

    if image.contains('@') {
        return image.split('@').next().is_some_and(|named| named.ends_with(":latest"));
    }

    let last = image.rsplit('/').next().unwrap_or_default();
    last.split_once(':').is_none_or(|(_, tag)| tag == "latest")
}

fn http_get(handler: &mut Object) {
    if let Some(get) = handler.get_mut("httpGet").and_then(Value::as_object_mut) {
        put(get, "path", || "/".into());
        put(get, "scheme", || "HTTP".into());
    }
}

fn field_ref(source: &mut Object) {
    if let Some(field) = source.get_mut("fieldRef").and_then(Value::as_object_mut) {
        put(field, "apiVersion", || "v1".into());
    }
    if let Some(resource) = source.get_mut("resourceFieldRef").and_then(Value::as_object_mut) {
        put(resource, "divisor", || "0".into());
    }
}

fn volume(volume: &mut Object) {
    // A volume without a source is an `emptyDir`.
    if volume.keys().all(|key| key == "name") {
        volume.insert("emptyDir", json!({}));
    }

    for name in WITH_MODE {
        if let Some(source) = volume.get_mut(name).and_then(Value::as_object_mut) {
            put(source, "defaultMode", || FILE_MODE.into());
        }
    }

    if let Some(path) = volume.get_mut("hostPath").and_then(Value::as_object_mut) {
        path.entry("type").or_insert_with(|| "".into());
    }

    if let Some(source) = volume.get_mut("image").and_then(Value::as_object_mut) {
        let policy = pull_policy(source.get("reference"));
        put(source, "pullPolicy", || policy.into());
    }

    if let Some(downward) = volume.get_mut("downwardAPI").and_then(Value::as_object_mut) {
        each(downward, &["items"], field_ref);
    }

    if let Some(projected) = volume.get_mut("projected").and_then(Value::as_object_mut) {
        each(projected, &["sources"], projection);
    }

    if let Some(template) = volume.get_mut("ephemeral").and_then(|source| source.get_mut("volumeClaimTemplate")) {
        persistent_volume_claim::default_spec(template);
    }
}

fn projection(source: &mut Object) {
    if let Some(token) = source.get_mut("serviceAccountToken").and_then(Value::as_object_mut) {
        put(token, "expirationSeconds", || TOKEN_SECONDS.into());
    }
    if let Some(downward) = source.get_mut("downwardAPI").and_then(Value::as_object_mut) {
        each(downward, &["items"], field_ref);
    }
}

/// Defaults a container's requests to its limits.
fn requests_from_limits(container: &mut Object) {
    if let Some(resources) = container.get_mut("resources").and_then(Value::as_object_mut) {
        fill_requests(resources);
    }
}

/// Gives each resource that has a limit but no request a request equal to the limit.
fn fill_requests(resources: &mut Object) {
    let Some(limits) = resources.get("limits").and_then(Value::as_object).filter(|limits| !limits.is_empty()) else {
        return;
    };

    let limits = limits.clone();
    let requests = resources.entry("requests").or_insert_with(|| json!({}));
    if let Some(requests) = requests.as_object_mut() {
        for (name, amount) in limits {
            requests.entry(name).or_insert(amount);
        }
    }
}

/// With host networking, `hostPort` defaults to `containerPort`.
fn host_ports(container: &mut Object) {
    each(container, &["ports"], |port| {
        let is_unset = port.get("hostPort").is_none_or(|known| known.as_i64() == Some(0) || known.is_null());
        if let Some(number) = port.get("containerPort").filter(|_| is_unset).cloned() {
            port.insert("hostPort", number);
        }
    });
}

/// Keeps `podIP` and `hostIP` consistent with `podIPs` and `hostIPs`.
fn status(pod: &mut Value) {
    let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) else { return };
    let single = status.get("podIP").and_then(Value::as_str).filter(|one| !one.is_empty()).map(str::to_owned);
    let first = status.get("podIPs").and_then(|list| list[0]["ip"].as_str()).map(str::to_owned);
    match (single, first) {
        // As upstream, `podIP` wins if the two disagree, because an older client updates only that field.
        (Some(single), first) if first.as_ref() != Some(&single) => {
            status.insert("podIPs", json!([{ "ip": single }]));
        }
        (None, Some(first)) => _ = status.insert("podIP", first.into()),
        _ => {}
    }
}

fn fill(object: &mut Object, defaults: &[Default]) {
    defaults.iter().for_each(|(name, value)| put(object, name, value));
}

/// Sets a field that is absent, null, zero or empty. Go cannot distinguish these in a non-pointer field.
fn put(object: &mut Object, name: &str, value: impl Fn() -> Value) {
    let is_unset = match object.get(name) {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        // Zero is a valid value in other fields, such as `terminationGracePeriodSeconds`.
        Some(Value::Number(number)) => number.as_i64() == Some(0) && PROBE.iter().any(|(known, _)| *known == name),
        Some(_) => false,
    };
    if is_unset {
        object.insert(name, value());
    }
}

/// Runs `run` on each object in the named lists.
fn each(object: &mut Object, lists: &[&str], mut run: impl FnMut(&mut Object)) {
    for list in lists {
        let items = object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for item in items.filter_map(Value::as_object_mut) {
            memo::edit(item, &mut run);
        }
    }
}
