//! Tests of the samples produced for each kind.

use std::collections::BTreeSet;

use api_json::{Value, json};

use crate::KINDS;

/// Checks the samples of an object that contain `names`.
fn check(plural: &str, object: Value, names: &str, expect: &[&str]) {
    let objects = KINDS.iter().find(|objects| objects.kind.plural() == plural).expect("a kind");
    let families: Vec<_> = objects.families().collect();
    let mut found = Vec::new();
    objects.collect(&object, |index, labels, value| {
        let labels = labels.iter().filter(|(_, value)| !value.is_empty());
        let labels: Vec<String> = labels.map(|(name, value)| format!("{name}={value}")).collect();
        found.push(format!("{}{{{}}} {value}", families[index].name, labels.join(",")));
    });
    found.retain(|series| series.contains(names));
    assert_eq!(found, expect, "{names}");
}

fn pod() -> Value {
    json!({
        "metadata": {
            "name": "web-1", "namespace": "shop", "uid": "u", "labels": { "app.kubernetes.io/partOf": "x" },
            "ownerReferences": [{ "kind": "ReplicaSet", "name": "web", "controller": true }],
        },
        "spec": {
            "nodeName": "n1",
            "containers": [{ "name": "c", "image": "web", "resources": {
                "requests": { "cpu": "250m", "memory": "1Ki", "nvidia.com/gpu": "1" },
            } }],
            "volumes": [{ "name": "v", "ephemeral": {} }],
        },
        "status": {
            "phase": "Running", "podIP": "10.0.0.1",
            "conditions": [{ "type": "Ready", "status": "False", "lastTransitionTime": "1970-01-01T00:01:00Z" }],
            "containerStatuses": [{
                "name": "c", "restartCount": 3, "state": { "waiting": { "reason": "CrashLoopBackOff" } },
                "lastState": { "terminated": { "reason": "OOMKilled", "exitCode": 137 } },
            }],
        },
    })
}

#[test]
fn pod_metrics_match_kube_state_metrics() {
    let is = |names: &str, expect: &[&str]| check("pods", pod(), names, expect);
    is(
        "pod_info",
        &[
            "kube_pod_info{namespace=shop,pod=web-1,uid=u,pod_ip=10.0.0.1,node=n1,created_by_kind=ReplicaSet,created_by_name=web,host_network=false} 1",
        ],
    );
    is(
        "pod_owner",
        &[
            "kube_pod_owner{namespace=shop,pod=web-1,uid=u,owner_kind=ReplicaSet,owner_name=web,owner_is_controller=true} 1",
        ],
    );
    is("pod_labels", &["kube_pod_labels{namespace=shop,pod=web-1,uid=u,label_app_kubernetes_io_part_of=x} 1"]);
    is("phase=R", &["kube_pod_status_phase{namespace=shop,pod=web-1,uid=u,phase=Running} 1"]);
    is("phase=P", &["kube_pod_status_phase{namespace=shop,pod=web-1,uid=u,phase=Pending} 0"]);
    is("condition=false", &["kube_pod_status_ready{namespace=shop,pod=web-1,uid=u,condition=false} 1"]);
    is(
        "resource_requests",
        &[
            "kube_pod_container_resource_requests{namespace=shop,pod=web-1,uid=u,container=c,node=n1,resource=cpu,unit=core} 0.25",
            "kube_pod_container_resource_requests{namespace=shop,pod=web-1,uid=u,container=c,node=n1,resource=memory,unit=byte} 1024",
            "kube_pod_container_resource_requests{namespace=shop,pod=web-1,uid=u,container=c,node=n1,resource=nvidia_com_gpu,unit=integer} 1",
        ],
    );
    is(
        "reason=",
        &[
            "kube_pod_container_status_waiting_reason{namespace=shop,pod=web-1,uid=u,container=c,reason=CrashLoopBackOff} 1",
            "kube_pod_container_status_last_terminated_reason{namespace=shop,pod=web-1,uid=u,container=c,reason=OOMKilled} 1",
        ],
    );
    is("restarts_total", &["kube_pod_container_status_restarts_total{namespace=shop,pod=web-1,uid=u,container=c} 3"]);
    is(
        "claims_info",
        &[
            "kube_pod_spec_volumes_persistentvolumeclaims_info{namespace=shop,pod=web-1,uid=u,volume=v,persistentvolumeclaim=web-1-v,ephemeral=true} 1",
        ],
    );
}

#[test]
fn other_kinds_match_kube_state_metrics() {
    let meta = json!({ "name": "a", "namespace": "n", "generation": 2, "creationTimestamp": "1970-01-01T00:01:00Z" });
    let deployment = json!({
        "metadata": meta, "spec": { "replicas": 5, "strategy": { "rollingUpdate": { "maxSurge": "25%", "maxUnavailable": "25%" } } },
        "status": { "conditions": [{ "type": "Available", "status": "True", "reason": "Odd" }] },
    });
    check(
        "deployments",
        deployment.clone(),
        "max_",
        &[
            "kube_deployment_spec_strategy_rollingupdate_max_unavailable{namespace=n,deployment=a} 1",
            "kube_deployment_spec_strategy_rollingupdate_max_surge{namespace=n,deployment=a} 2",
        ],
    );
    check(
        "deployments",
        deployment,
        "status=true",
        &[
            "kube_deployment_status_condition{namespace=n,deployment=a,reason=unknown,condition=Available,status=true} 1",
        ],
    );
    let job = |reason: &str| json!({ "metadata": meta, "status": { "failed": 2, "conditions": [{ "type": "Failed", "status": "True", "reason": reason }] } });
    check(
        "jobs",
        job("DeadlineExceeded"),
        "status_failed{namespace=n,job_name=a,reason=D",
        &["kube_job_status_failed{namespace=n,job_name=a,reason=DeadlineExceeded} 1"],
    );
    check(
        "jobs",
        job("Else"),
        "status_failed{namespace=n,job_name=a} ",
        &["kube_job_status_failed{namespace=n,job_name=a} 2"],
    );
    check("jobs", json!({ "metadata": meta }), "_owner", &["kube_job_owner{namespace=n,job_name=a} 1"]);
    check("jobs", json!({ "metadata": meta }), "_created", &["kube_job_created{namespace=n,job_name=a} 60"]);
    let scaler = json!({ "metadata": meta, "spec": { "metrics": [{
        "type": "ContainerResource", "containerResource": { "name": "cpu", "container": "c", "target": { "averageUtilization": 80 } },
    }] } });
    check(
        "horizontalpodautoscalers",
        scaler,
        "target_metric",
        &[
            "kube_horizontalpodautoscaler_spec_target_metric{namespace=n,horizontalpodautoscaler=a,metric_name=cpu,metric_target_type=utilization,container=c} 80",
        ],
    );
}

#[test]
fn node_and_quota_metrics_match_kube_state_metrics() {
    let meta = json!({ "name": "a", "namespace": "n" });
    let node = json!({
        "metadata": { "name": "n1", "labels": { "node-role.kubernetes.io/worker": "" } },
        "status": { "allocatable": { "cpu": "1500m", "pods": "110" }, "conditions": [{ "type": "Ready", "status": "Unknown" }] },
    });
    check("nodes", node.clone(), "_role", &["kube_node_role{node=n1,role=worker} 1"]);
    check(
        "nodes",
        node.clone(),
        "allocatable",
        &[
            "kube_node_status_allocatable{node=n1,resource=cpu,unit=core} 1.5",
            "kube_node_status_allocatable{node=n1,resource=pods,unit=integer} 110",
        ],
    );
    check("nodes", node, "status=unknown", &["kube_node_status_condition{node=n1,condition=Ready,status=unknown} 1"]);
    let quota =
        json!({ "metadata": meta, "status": { "hard": { "requests.cpu": "2" }, "used": { "requests.cpu": "100m" } } });
    check(
        "resourcequotas",
        quota,
        "type=used",
        &["kube_resourcequota{namespace=n,resourcequota=a,resource=requests.cpu,type=used} 0.1"],
    );
}

#[test]
fn each_metric_belongs_to_one_kind() {
    let names: Vec<&str> = KINDS.iter().flat_map(|objects| objects.families().map(|family| family.name)).collect();
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
}

#[test]
fn next_schedule_time_follows_the_last_run() {
    for (zone, last_run, suspend, expected) in [
        (None, None, false, Some(6 * 3600)),
        (Some("Asia/Kolkata"), None, false, Some(1800)),
        (None, Some("1970-01-01T06:00:00Z"), false, Some(30 * 3600)),
        (None, None, true, None),
    ] {
        let cron_job = json!({
            "metadata": { "name": "c", "namespace": "n", "creationTimestamp": "1970-01-01T00:00:00Z" },
            "spec": { "schedule": "0 6 * * *", "timeZone": zone, "suspend": suspend },
            "status": { "lastScheduleTime": last_run },
        });

        let name = "kube_cronjob_next_schedule_time";
        let series = expected.map(|second| format!("{name}{{namespace=n,cronjob=c}} {second}"));
        check("cronjobs", cron_job, name, series.as_deref().as_slice());
    }
}
