//! Metrics of pods and their containers.

use api::kinds::pod::POD;
use api::kinds::read::text;
use api::meta;
use api_json::Value;

use crate::read::{Read, Take, amount, labels, list, number, owners, resources, truth};
use crate::{Family, KindMetrics};

pub(crate) const PODS: KindMetrics = KindMetrics {
    kind: &POD,
    labels: &[("namespace", "/metadata/namespace"), ("pod", "/metadata/name"), ("uid", "/metadata/uid")],
    families: &[POD_FAMILIES, CONTAINERS, INIT_CONTAINERS],
};

const PHASES: &[&str] = &["Pending", "Succeeded", "Failed", "Unknown", "Running"];

/// The known values of `status.reason`. Any other is reported as `Other`.
const REASONS: &[&str] =
    &["Evicted", "NodeAffinity", "NodeLost", "PreemptionByScheduler", "Shutdown", "UnexpectedAdmissionError"];

const POD_FAMILIES: &[Family] = &[
    Family::of("kube_pod_info", Read::By(info)),
    Family::of("kube_pod_ips", Read::By(ips)),
    Family::of("kube_pod_owner", Read::By(owners)),
    Family::of("kube_pod_labels", Read::By(labels)),
    Family::of("kube_pod_created", Read::At("/metadata/creationTimestamp")),
    Family::of("kube_pod_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
    Family::of("kube_pod_start_time", Read::At("/status/startTime")),
    Family::of("kube_pod_completion_time", Read::By(completed)),
    Family::of("kube_pod_restart_policy", Read::Info(&[("type", "/spec/restartPolicy")])),
    Family::of("kube_pod_service_account", Read::Info(&[("service_account", "/spec/serviceAccountName")])),
    Family::of("kube_pod_scheduler", Read::Info(&[("name", "/spec/schedulerName")])),
    Family::of("kube_pod_runtimeclass_name_info", Read::Info(&[("runtimeclass_name", "/spec/runtimeClassName")])),
    Family::of("kube_pod_overhead_cpu_cores", Read::At("/spec/overhead/cpu")),
    Family::of("kube_pod_overhead_memory_bytes", Read::At("/spec/overhead/memory")),
    Family::of("kube_pod_tolerations", Read::By(tolerations)),
    Family::of(
        "kube_pod_spec_volumes_persistentvolumeclaims_info",
        Read::By(|pod, take| {
            claims(pod, |labels, _| take(labels, 1.0));
        }),
    ),
    Family::of(
        "kube_pod_spec_volumes_persistentvolumeclaims_readonly",
        Read::By(|pod, take| {
            claims(pod, |labels, is_read_only| take(labels, truth(is_read_only)));
        }),
    ),
    Family::of("kube_pod_status_phase", Read::Enum("/status/phase", "phase", PHASES)),
    Family::of(
        "kube_pod_status_qos_class",
        Read::Enum("/status/qosClass", "qos_class", &["BestEffort", "Burstable", "Guaranteed"]),
    ),
    Family::of("kube_pod_status_ready", Read::Condition("Ready")),
    Family::of("kube_pod_status_scheduled", Read::Condition("PodScheduled")),
    Family::of("kube_pod_status_ready_time", Read::Since("Ready", "True")),
    Family::of("kube_pod_status_initialized_time", Read::Since("Initialized", "True")),
    Family::of("kube_pod_status_container_ready_time", Read::Since("ContainersReady", "True")),
    Family::of("kube_pod_status_scheduled_time", Read::Since("PodScheduled", "True")),
    Family::of("kube_pod_status_unscheduled_time", Read::Since("PodScheduled", "False")),
    Family::of(
        "kube_pod_status_unschedulable",
        Read::By(|pod, take| {
            Read::Since("PodScheduled", "False").of(pod, &mut |labels, _| take(labels, 1.0));
        }),
    ),
    Family::of("kube_pod_status_reason", Read::By(reason)),
];

/// Defines the container metrics, which init containers share under another prefix.
macro_rules! containers {
    ($name:literal, $spec:literal, $status:literal) => {
        &[
            Family::of(
                concat!($name, "_info"),
                Read::By(|pod, take| {
                    each_container(pod, $status, take, |container, take| {
                        let image = list(pod, $spec)
                            .find(|known| known["name"] == container["name"])
                            .map_or("", |known| text(known, "/image"));
                        let [actual, image_id, id] =
                            ["/image", "/imageID", "/containerID"].map(|pointer| text(container, pointer));
                        take(
                            &[("image_spec", image), ("image", actual), ("image_id", image_id), ("container_id", id)],
                            1.0,
                        );
                    });
                }),
            ),
            Family::of(
                concat!($name, "_resource_requests"),
                Read::By(|pod, take| amounts(pod, $spec, "requests", take)),
            ),
            Family::of(concat!($name, "_resource_limits"), Read::By(|pod, take| amounts(pod, $spec, "limits", take))),
            Family::of(
                concat!($name, "_state_started"),
                Read::By(|pod, take| {
                    each_container(pod, $status, take, |container, take| {
                        let started = ["/state/running/startedAt", "/state/terminated/startedAt"];
                        let started = started.into_iter().find_map(|pointer| number(container.pointer(pointer)?));
                        started.into_iter().for_each(|at| take(&[], at));
                    });
                }),
            ),
            Family::of(
                concat!($name, "_status_ready"),
                Read::By(|pod, take| emit_status_field(pod, $status, "/ready", take)),
            ),
            Family::of(
                concat!($name, "_status_restarts_total"),
                Read::By(|pod, take| emit_status_field(pod, $status, "/restartCount", take)),
            ),
            Family::of(
                concat!($name, "_status_running"),
                Read::By(|pod, take| emit_state(pod, $status, "/state/running", take)),
            ),
            Family::of(
                concat!($name, "_status_waiting"),
                Read::By(|pod, take| emit_state(pod, $status, "/state/waiting", take)),
            ),
            Family::of(
                concat!($name, "_status_waiting_reason"),
                Read::By(|pod, take| emit_reason(pod, $status, "/state/waiting/reason", take)),
            ),
            Family::of(
                concat!($name, "_status_terminated"),
                Read::By(|pod, take| emit_state(pod, $status, "/state/terminated", take)),
            ),
            Family::of(
                concat!($name, "_status_terminated_reason"),
                Read::By(|pod, take| {
                    emit_reason(pod, $status, "/state/terminated/reason", take);
                }),
            ),
            Family::of(
                concat!($name, "_status_last_terminated_reason"),
                Read::By(|pod, take| {
                    emit_reason(pod, $status, "/lastState/terminated/reason", take);
                }),
            ),
            Family::of(
                concat!($name, "_status_last_terminated_exitcode"),
                Read::By(|pod, take| {
                    emit_status_field(pod, $status, "/lastState/terminated/exitCode", take);
                }),
            ),
            Family::of(
                concat!($name, "_status_last_terminated_timestamp"),
                Read::By(|pod, take| {
                    emit_status_field(pod, $status, "/lastState/terminated/finishedAt", take);
                }),
            ),
        ]
    };
}

const CONTAINERS: &[Family] = containers!("kube_pod_container", "/spec/containers", "/status/containerStatuses");
const INIT_CONTAINERS: &[Family] =
    containers!("kube_pod_init_container", "/spec/initContainers", "/status/initContainerStatuses");

/// Calls `emit` for each container, adding its name as a label.
fn each_container(pod: &Value, pointer: &str, take: &mut Take<'_>, emit: impl Fn(&Value, &mut Take<'_>)) {
    for container in list(pod, pointer) {
        emit(container, &mut |labels, value| {
            take(&[&[("container", text(container, "/name"))], labels].concat(), value)
        });
    }
}

/// Emits a numeric field of each container status that has it.
fn emit_status_field(pod: &Value, statuses: &str, pointer: &str, take: &mut Take<'_>) {
    each_container(pod, statuses, take, |container, take| {
        container.pointer(pointer).and_then(number).into_iter().for_each(|value| take(&[], value))
    });
}

/// Emits whether each container is in a state.
fn emit_state(pod: &Value, statuses: &str, pointer: &str, take: &mut Take<'_>) {
    each_container(pod, statuses, take, |container, take| {
        take(&[], truth(container.pointer(pointer).is_some_and(|state| !state.is_null())))
    });
}

fn emit_reason(pod: &Value, statuses: &str, pointer: &str, take: &mut Take<'_>) {
    each_container(pod, statuses, take, |container, take| {
        let reason = container.pointer(pointer).and_then(Value::as_str);
        reason.into_iter().for_each(|reason| take(&[("reason", reason)], 1.0));
    });
}

fn amounts(pod: &Value, containers: &str, section: &str, take: &mut Take<'_>) {
    each_container(pod, containers, take, |container, take| {
        resources(container["resources"].get(section), &[("node", text(pod, "/spec/nodeName"))], take)
    });
}

fn info(pod: &Value, take: &mut Take<'_>) {
    let creator = meta::controller_of(pod);
    let creator = |pointer: &str| creator.map_or("", |owner| text(owner, pointer));
    let is_host = pod.pointer("/spec/hostNetwork") == Some(&Value::Bool(true));
    let labels = [
        ("host_ip", text(pod, "/status/hostIP")),
        ("pod_ip", text(pod, "/status/podIP")),
        ("node", text(pod, "/spec/nodeName")),
        ("created_by_kind", creator("/kind")),
        ("created_by_name", creator("/name")),
        ("priority_class", text(pod, "/spec/priorityClassName")),
        ("host_network", if is_host { "true" } else { "false" }),
    ];
    take(&labels, 1.0);
}

fn ips(pod: &Value, take: &mut Take<'_>) {
    for ip in list(pod, "/status/podIPs").map(|entry| text(entry, "/ip")) {
        take(&[("ip", ip), ("ip_family", if ip.contains(':') { "6" } else { "4" })], 1.0);
    }
}

fn completed(pod: &Value, take: &mut Take<'_>) {
    let ends = list(pod, "/status/containerStatuses")
        .filter_map(|status| number(status.pointer("/state/terminated/finishedAt")?));
    ends.reduce(f64::max).into_iter().for_each(|end| take(&[], end));
}

fn reason(pod: &Value, take: &mut Take<'_>) {
    let reason = text(pod, "/status/reason");
    if !reason.is_empty() {
        take(&[("reason", REASONS.iter().find(|known| **known == reason).unwrap_or(&"Other"))], 1.0);
    }
}

fn tolerations(pod: &Value, take: &mut Take<'_>) {
    for toleration in list(pod, "/spec/tolerations") {
        let seconds =
            toleration.get("tolerationSeconds").and_then(amount).map(|seconds| seconds.to_string()).unwrap_or_default();
        let [key, operator, value, effect] =
            ["/key", "/operator", "/value", "/effect"].map(|pointer| text(toleration, pointer));
        let labels = [("key", key), ("operator", operator), ("value", value), ("effect", effect)];
        take(&[&labels[..], &[("toleration_seconds", &seconds)]].concat(), 1.0);
    }
}

/// Calls `take` for each claim volume, including ephemeral ones, with whether it is read-only.
fn claims(pod: &Value, mut take: impl FnMut(&[(&str, &str)], bool)) {
    for volume in list(pod, "/spec/volumes") {
        let name = text(volume, "/name");
        if let Some(claim) = volume.get("persistentVolumeClaim") {
            let labels =
                [("volume", name), ("persistentvolumeclaim", text(claim, "/claimName")), ("ephemeral", "false")];
            take(&labels, claim["readOnly"] == true);
        } else if volume.get("ephemeral").is_some() {
            let claim = format!("{}-{name}", meta::name(pod));
            take(&[("volume", name), ("persistentvolumeclaim", &claim), ("ephemeral", "true")], false);
        }
    }
}
