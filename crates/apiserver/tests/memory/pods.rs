//! The pod lifecycle in the API: creation, binding, kubelet access and deletion.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::pod::binding::BINDING;
use api::kinds::priority_class::PRIORITY_CLASS;
use api::kinds::secret::SECRET;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{ApiError, Client};
use auth::User;

use crate::cluster::cluster;

fn pod(name: &str, spec: Value) -> Value {
    let mut pod =
        json!({ "metadata": { "name": name }, "spec": { "containers": [{ "name": "a", "image": "busybox:1" }] } });
    api::patch::merge(&mut pod["spec"], spec.to_string().as_bytes()).unwrap();
    pod
}

async fn create(client: &Client, name: &str, spec: Value) -> Result<Value, ApiError> {
    client.create(&POD, "default", &pod(name, spec)).await
}

async fn bind(client: &Client, name: &str, node: &str) -> Result<Value, ApiError> {
    let binding = json!({ "metadata": { "name": name }, "target": { "kind": "Node", "name": node } });
    client.create_subresource(&POD, "default", name, "binding", &binding).await
}

async fn patch(client: &Client, name: &str, part: &str, patch: Value) -> Result<Value, ApiError> {
    client.patch(&POD, "default", name, part, &patch, PatchType::MergePatch).await
}

fn code_and_text(outcome: Result<Value, ApiError>) -> (u16, String) {
    outcome.map_or_else(|error| (error.code(), error.to_string()), |value| (200, value.to_string()))
}

#[tokio::test]
async fn admission_completes_new_pod() {
    let (_server, admin) = cluster().await;
    let pod = create(&admin, "p", json!({ "initContainers": [{ "name": "i", "image": "i" }] })).await.unwrap();
    let spec = &pod["spec"];
    assert_eq!(pod["status"], json!({ "phase": "Pending", "qosClass": "BestEffort" }));
    assert_eq!(pod["metadata"]["generation"], 1);
    assert_eq!((&spec["serviceAccountName"], &spec["serviceAccount"]), (&json!("default"), &json!("default")));
    assert_eq!((&spec["priority"], &spec["preemptionPolicy"]), (&json!(0), &json!("PreemptLowerPriority")));
    let volume = &spec["volumes"][0];
    let name = volume["name"].as_str().unwrap();
    assert!(name.starts_with("kube-api-access-") && name.len() == 21, "{name}");
    assert_eq!(volume["projected"]["sources"][0]["serviceAccountToken"]["expirationSeconds"], 3607);
    let mount =
        json!([{ "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount", "name": name, "readOnly": true }]);
    assert_eq!((&spec["containers"][0]["volumeMounts"], &spec["initContainers"][0]["volumeMounts"]), (&mount, &mount));
    let bears = |index: usize| {
        let toleration = &spec["tolerations"][index];
        (toleration["key"].as_str().unwrap(), toleration["tolerationSeconds"].as_i64().unwrap())
    };
    assert_eq!((bears(0), bears(1)), (("node.kubernetes.io/not-ready", 300), ("node.kubernetes.io/unreachable", 300)));
    let owned = pod["metadata"]["managedFields"][0]["fieldsV1"].to_string();
    assert!(owned.contains("f:containers"), "{owned}");
    // Fields added by admission have no manager.
    for field in ["f:volumes", "f:volumeMounts", "f:tolerations", "f:serviceAccountName", "f:priority"] {
        assert!(!owned.contains(field), "{field} in {owned}");
    }
}

#[tokio::test]
async fn explicit_pod_settings_are_kept() {
    let (_server, admin) = cluster().await;
    let account = json!({ "metadata": { "name": "s" }, "automountServiceAccountToken": false, "imagePullSecrets": [{ "name": "pull" }] });
    admin.create(&SERVICE_ACCOUNT, "default", &account).await.unwrap();
    let quiet = create(&admin, "quiet", json!({ "serviceAccountName": "s" })).await.unwrap();
    assert_eq!(quiet["spec"]["volumes"], Value::Null);
    assert_eq!(quiet["spec"]["imagePullSecrets"], json!([{ "name": "pull" }]));
    let own = json!({ "serviceAccountName": "s", "automountServiceAccountToken": true, "imagePullSecrets": [{ "name": "own" }], "tolerations": [{ "operator": "Exists" }] });
    let own = create(&admin, "own", own).await.unwrap();
    assert_eq!(own["spec"]["volumes"].as_array().unwrap().len(), 1);
    assert_eq!(own["spec"]["imagePullSecrets"], json!([{ "name": "own" }]));
    assert_eq!(own["spec"]["tolerations"].as_array().unwrap().len(), 1);
    let critical = create(&admin, "critical", json!({ "priorityClassName": "system-node-critical" })).await.unwrap();
    assert_eq!(critical["spec"]["priority"], 2_000_001_000);
    let class =
        json!({ "metadata": { "name": "usual" }, "value": 7, "globalDefault": true, "preemptionPolicy": "Never" });
    admin.create(&PRIORITY_CLASS, "", &class).await.unwrap();
    let usual = create(&admin, "usual", json!({})).await.unwrap();
    let code_and_text =
        (&usual["spec"]["priority"], &usual["spec"]["priorityClassName"], &usual["spec"]["preemptionPolicy"]);
    assert_eq!(code_and_text, (&json!(7), &json!("usual"), &json!("Never")));
}

#[tokio::test]
async fn rejects_invalid_pods() {
    let (_server, admin) = cluster().await;
    let check = async |spec: Value, code: u16, expect: &str| {
        let (got, message) = code_and_text(create(&admin, "p", spec).await);
        assert_eq!((got, message.as_str()), (code, expect));
    };
    let message =
        r#"pods "p" is forbidden: error looking up service account default/no: serviceaccount "no" not found"#;
    check(json!({ "serviceAccountName": "no" }), 403, message).await;
    let message = r#"pods "p" is forbidden: no PriorityClass with name no was found"#;
    check(json!({ "priorityClassName": "no" }), 403, message).await;
    let message = r#"pods "p" is forbidden: pod rejected: RuntimeClass "no" not found"#;
    check(json!({ "runtimeClassName": "no" }), 403, message).await;
    let message = r#"pods "p" is forbidden: the integer value of priority (5) must not be provided in pod spec; priority admission controller computed 0 from the given PriorityClass name"#;
    check(json!({ "priority": 5 }), 403, message).await;
    let message = r#"Pod "p" is invalid: spec.containers: Required value"#;
    check(json!({ "containers": null }), 422, message).await;
    let nowhere = code_and_text(admin.create(&POD, "nowhere", &pod("p", json!({ "serviceAccountName": "no" }))).await);
    assert_eq!(nowhere, (404, r#"namespaces "nowhere" not found"#.to_owned()));
}

#[tokio::test]
async fn pod_is_bound_only_once() {
    let (_server, admin) = cluster().await;
    let zone = json!({ "topology.kubernetes.io/zone": "z" });
    admin.create(&NODE, "", &json!({ "metadata": { "name": "n1", "labels": zone } })).await.unwrap();
    create(&admin, "p", json!({})).await.unwrap();
    let status = bind(&admin, "p", "n1").await.unwrap();
    assert_eq!(
        (&status["kind"], &status["status"], &status["code"]),
        (&json!("Status"), &json!("Success"), &json!(201))
    );
    let pod = admin.get(&POD, "default", "p").await.unwrap();
    assert_eq!((&pod["spec"]["nodeName"], &pod["metadata"]["labels"]), (&json!("n1"), &zone));
    assert_eq!(pod["status"]["conditions"][0]["type"], "PodScheduled");
    let again = code_and_text(bind(&admin, "p", "n2").await);
    let message = r#"Operation cannot be fulfilled on pods/binding "p": pod p is already assigned to node "n1""#;
    assert_eq!(again, (409, message.to_owned()));
    assert_eq!(code_and_text(bind(&admin, "none", "n1").await), (404, r#"pods "none" not found"#.to_owned()));
    create(&admin, "q", json!({})).await.unwrap();
    let legacy_binding = json!({ "metadata": { "name": "q" }, "target": { "name": "n2" } });
    admin.create(&BINDING, "default", &legacy_binding).await.unwrap();
    let of = async |node: &str| {
        let selector = format!("spec.nodeName={node}");
        let items = admin.list(&POD, "", &[("fieldSelector", &selector)]).await.unwrap();
        items.records.iter().map(|record| apiserver::object::name_of(&record.key).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!((of("n1").await, of("n2").await, of("").await), (vec!["p".into()], vec!["q".into()], vec![]));
}

#[tokio::test]
async fn scheduled_pod_gets_grace_period() {
    let (_server, admin) = cluster().await;
    for name in ["p", "q", "free"] {
        create(&admin, name, json!({})).await.unwrap();
    }
    bind(&admin, "p", "n1").await.unwrap();
    bind(&admin, "q", "n1").await.unwrap();
    let gone = admin.delete(&POD, "default", "free", &Value::Null).await.unwrap();
    assert_eq!((&gone["kind"], &gone["metadata"]["deletionGracePeriodSeconds"]), (&json!("Pod"), &json!(0)));
    assert_eq!(code_and_text(admin.get(&POD, "default", "free").await).0, 404);

    let dying = admin.delete(&POD, "default", "p", &Value::Null).await.unwrap();
    assert_eq!(dying["metadata"]["deletionGracePeriodSeconds"], 30);
    assert_eq!(dying["metadata"]["generation"], 2);
    let status = patch(&admin, "p", "status", json!({ "status": { "phase": "Succeeded" } })).await.unwrap();
    assert_eq!(status["metadata"]["deletionTimestamp"], dying["metadata"]["deletionTimestamp"]);
    assert_eq!(code_and_text(bind(&admin, "p", "n2").await).0, 409);
    let other = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": "other" } });
    assert_eq!(code_and_text(admin.delete(&POD, "default", "p", &other).await).0, 409);
    let this = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": dying["metadata"]["uid"] } });
    admin.delete(&POD, "default", "p", &this).await.unwrap();
    assert_eq!(code_and_text(admin.get(&POD, "default", "p").await).0, 404);

    let eviction = json!({ "metadata": { "name": "q" }, "deleteOptions": { "gracePeriodSeconds": 5 } });
    let outcome = admin.create_subresource(&POD, "default", "q", "eviction", &eviction).await.unwrap();
    assert_eq!((&outcome["status"], &outcome["code"]), (&json!("Success"), &json!(201)));
    let evicted = admin.get(&POD, "default", "q").await.unwrap();
    assert_eq!(evicted["metadata"]["deletionGracePeriodSeconds"], 5);
    assert_eq!(evicted["status"]["conditions"][1]["reason"], "EvictionByEvictionAPI");
    let wrong = json!({ "metadata": { "name": "x" } });
    assert_eq!(code_and_text(admin.create_subresource(&POD, "default", "q", "eviction", &wrong).await).0, 400);
}

#[tokio::test]
async fn pod_fields_change_through_their_subresources() {
    let (_server, admin) = cluster().await;
    create(
        &admin,
        "p",
        json!({ "containers": [{ "name": "a", "image": "i:1", "resources": { "requests": { "cpu": "1" } } }] }),
    )
    .await
    .unwrap();
    let refused = code_and_text(patch(&admin, "p", "", json!({ "spec": { "hostname": "h" } })).await);
    assert_eq!(refused.0, 422);
    let start = r#"Pod "p" is invalid: spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`"#;
    assert!(refused.1.starts_with(start), "{}", refused.1);
    let labeled = patch(&admin, "p", "", json!({ "metadata": { "labels": { "a": "b" } } })).await.unwrap();
    assert_eq!(labeled["metadata"]["generation"], 1);
    let strategic = json!({ "spec": { "containers": [{ "name": "a", "image": "i:2" }] } });
    let image = admin.patch(&POD, "default", "p", "", &strategic, PatchType::StrategicPatch).await.unwrap();
    assert_eq!(
        (&image["spec"]["containers"][0]["image"], &image["metadata"]["generation"]),
        (&json!("i:2"), &json!(2))
    );
    let debug =
        json!({ "spec": { "ephemeralContainers": [{ "name": "e", "image": "i", "targetContainerName": "a" }] } });
    assert_eq!(code_and_text(patch(&admin, "p", "", debug.clone()).await).0, 422);
    let debugged =
        admin.patch(&POD, "default", "p", "ephemeralcontainers", &debug, PatchType::StrategicPatch).await.unwrap();
    assert_eq!(debugged["spec"]["ephemeralContainers"][0]["imagePullPolicy"], "Always");
    let resize = json!({ "spec": { "containers": [{ "name": "a", "resources": { "requests": { "cpu": "2" } } }] } });
    let resized = admin.patch(&POD, "default", "p", "resize", &resize, PatchType::StrategicPatch).await.unwrap();
    assert_eq!(resized["spec"]["containers"][0]["resources"]["requests"]["cpu"], "2");
    let status = json!({ "spec": { "nodeName": "x" }, "status": { "phase": "Running" } });
    let status = patch(&admin, "p", "status", status).await.unwrap();
    assert_eq!((&status["status"]["phase"], &status["spec"]["nodeName"]), (&json!("Running"), &Value::Null));
}

#[tokio::test]
async fn go_client_can_write_back_what_it_read() {
    let (_server, admin) = cluster().await;
    let reported = json!({ "nodeName": "", "containers": [{
        "name": "a", "image": "i:1", "tty": false, "env": [{ "name": "E", "value": "" }],
        "ports": [{ "containerPort": 80, "hostPort": 0, "protocol": "" }],
    }] });
    let made = create(&admin, "p", reported).await.unwrap();
    let read = &made["spec"]["containers"][0];
    assert_eq!((&read["env"], &read["tty"]), (&json!([{ "name": "E" }]), &Value::Null));
    assert_eq!(read["ports"], json!([{ "containerPort": 80, "protocol": "TCP" }]));
    let mut written = made.clone();
    written["metadata"]["finalizers"] = json!(["example.com/a"]);
    written["spec"]["containers"][0]["env"][0]["value"] = "".into();
    let after = admin.update(&POD, "", &written).await.unwrap();
    assert_eq!((&after["spec"], &after["metadata"]["generation"]), (&made["spec"], &json!(1)));
}

#[tokio::test]
async fn kubelet_accesses_only_pods_on_its_node() {
    let (server, admin) = cluster().await;
    let follower = tokio::spawn(async move { server.run_sync().await });
    let kubelet = admin.as_user(User::new("system:node:n1", &["system:nodes"]), "kubelet");
    admin.create(&NODE, "", &json!({ "metadata": { "name": "n1" } })).await.unwrap();
    for name in ["s", "other"] {
        admin.create(&SECRET, "default", &json!({ "metadata": { "name": name } })).await.unwrap();
    }
    let mounts = json!({ "volumes": [{ "name": "v", "secret": { "secretName": "s" } }] });
    let own = create(&admin, "own", mounts.clone()).await.unwrap();
    create(&admin, "foreign", json!({})).await.unwrap();
    bind(&admin, "own", "n1").await.unwrap();
    bind(&admin, "foreign", "n2").await.unwrap();

    kubelet.get(&SECRET, "default", "s").await.unwrap();
    kubelet.get(&POD, "default", "own").await.unwrap();
    assert_eq!(code_and_text(kubelet.get(&SECRET, "default", "other").await).0, 403);
    assert_eq!(code_and_text(kubelet.get(&POD, "default", "foreign").await).0, 403);
    assert_eq!(code_and_text(kubelet.get(&CONFIG_MAP, "default", "kube-root-ca.crt").await).0, 404);
    let mine = kubelet.list(&POD, "", &[("fieldSelector", "spec.nodeName=n1")]).await.unwrap();
    assert_eq!(mine.records.len(), 1);
    assert_eq!(kubelet.list(&POD, "", &[]).await.unwrap_err().code(), 403);

    patch(&kubelet, "own", "status", json!({ "status": { "phase": "Running", "podIP": "10.0.0.1" } })).await.unwrap();
    let message = r#"pods "foreign" is forbidden: node "n1" can only update pod status for pods with spec.nodeName set to itself"#;
    let foreign =
        code_and_text(patch(&kubelet, "foreign", "status", json!({ "status": { "phase": "Running" } })).await);
    assert_eq!(foreign, (403, message.to_owned()));
    let evict = async |name: &str| {
        let eviction = json!({ "metadata": { "name": name } });
        code_and_text(kubelet.create_subresource(&POD, "default", name, "eviction", &eviction).await)
    };
    assert_eq!(evict("foreign").await.0, 403);

    let token = async |pod: &str, uid: &Value| {
        let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid });
        let sent = json!({ "spec": { "audiences": [], "expirationSeconds": 3607, "boundObjectRef": bound } });
        kubelet.create_subresource(&SERVICE_ACCOUNT, "default", "default", "token", &sent).await
    };
    let given = token("own", &own["metadata"]["uid"]).await.unwrap();
    assert!(given["status"]["token"].as_str().is_some_and(|token| token.matches('.').count() == 2));
    assert_eq!(code_and_text(token("own", &json!("another")).await).0, 409);
    assert_eq!(code_and_text(token("foreign", &json!("another")).await).0, 403);

    assert_eq!(code_and_text(create(&kubelet, "made", json!({ "nodeName": "n1" })).await).0, 403);
    assert_eq!(evict("own").await.0, 200);
    let now = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": own["metadata"]["uid"] } });
    kubelet.delete(&POD, "default", "own", &now).await.unwrap();
    assert_eq!(code_and_text(kubelet.delete(&POD, "default", "foreign", &now).await).0, 409);
    let any = json!({ "gracePeriodSeconds": 0 });
    assert_eq!(code_and_text(kubelet.delete(&POD, "default", "foreign", &any).await).0, 403);
    follower.abort();
}

#[tokio::test]
async fn token_is_invalid_after_pod_deletion() {
    let (_server, admin) = cluster().await;
    admin.create(&SERVICE_ACCOUNT, "default", &json!({ "metadata": { "name": "s" } })).await.unwrap();
    let pod = create(&admin, "p", json!({})).await.unwrap();
    let token = async |account: &str, pod: &str, uid: &Value| {
        let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid });
        let sent = json!({ "spec": { "boundObjectRef": bound } });
        admin.create_subresource(&SERVICE_ACCOUNT, "default", account, "token", &sent).await
    };
    assert_eq!(code_and_text(token("default", "none", &Value::Null).await).0, 404);
    assert_eq!(code_and_text(token("s", "p", &Value::Null).await).0, 400);
    let given = token("default", "p", &pod["metadata"]["uid"]).await.unwrap();
    let review = async || {
        let review_body = json!({ "metadata": {}, "spec": { "token": given["status"]["token"] } });
        admin.create(&api::kinds::token::TOKEN_REVIEW, "", &review_body).await.unwrap()["status"].clone()
    };
    let status = review().await;
    assert_eq!(status["user"]["username"], "system:serviceaccount:default:default");
    assert_eq!(status["user"]["extra"]["authentication.kubernetes.io/pod-name"], json!(["p"]));
    admin.delete(&POD, "default", "p", &Value::Null).await.unwrap();
    let ended = review().await;
    assert_ne!(ended["authenticated"], true, "{ended}");
}

#[tokio::test]
async fn resize_stays_within_limit_range() {
    let (_server, admin) = cluster().await;
    let range =
        json!({ "metadata": { "name": "r" }, "spec": { "limits": [{ "type": "Container", "max": { "cpu": "2" } }] } });
    admin.create(&api::kinds::limit_range::LIMIT_RANGE, "default", &range).await.unwrap();
    let sized = |cpu: &str| {
        let resources = json!({ "requests": { "cpu": "1" }, "limits": { "cpu": cpu } });
        json!({ "containers": [{ "name": "a", "image": "i", "resources": resources }] })
    };
    create(&admin, "p", sized("1")).await.unwrap();
    patch(&admin, "p", "resize", json!({ "spec": sized("2") })).await.unwrap();
    let why = r#"pods "p" is forbidden: maximum cpu usage per Container is 2, but limit is 3"#;
    assert_eq!(code_and_text(patch(&admin, "p", "resize", json!({ "spec": sized("3") })).await), (403, why.to_owned()));
}

#[tokio::test]
async fn resize_must_suit_the_node() {
    let (_server, admin) = cluster().await;
    let cpu = |cpu: &str| json!({ "requests": { "cpu": cpu } });
    let sized = |amount: &str| json!({ "nodeName": "n", "containers": [{ "name": "a", "image": "i", "resources": cpu(amount) }] });
    create(&admin, "p", sized("1")).await.unwrap();
    let resize = async |spec: Value| patch(&admin, "p", "resize", json!({ "spec": spec })).await;
    let forbidden = |why: &str| (403, format!(r#"pods "p" is forbidden: {why}"#));
    assert_eq!(code_and_text(resize(sized("2")).await), forbidden(r#"node "n" not found"#));
    let node = json!({ "metadata": { "name": "n" }, "status": { "allocatable": { "cpu": "4" } } });
    admin.create(&NODE, "", &node).await.unwrap();
    resize(sized("2")).await.unwrap();
    let error = resize(sized("5")).await.unwrap_err();
    assert_eq!(error.status.details.as_ref().unwrap().causes[0].reason, "NodeCapacity");
    let why = "node didn't have enough allocatable resources: cpu, requested: 5000, allocatable: 4000";
    assert_eq!(code_and_text(Err(error)), forbidden(why));
    let pod_level = json!({ "resources": cpu("3") });
    let why =
        r#"pod update requires features InPlacePodLevelResourcesVerticalScaling which are not available on node "n""#;
    assert_eq!(code_and_text(resize(pod_level.clone()).await), forbidden(why));
    let declared = json!({ "status": { "declaredFeatures": api::kinds::pod::features::DECLARED } });
    admin.patch(&NODE, "", "n", "status", &declared, PatchType::MergePatch).await.unwrap();
    resize(pod_level).await.unwrap();
}

#[tokio::test]
async fn limit_range_applies_to_pod_level_resources() {
    let (_server, admin) = cluster().await;
    let range =
        json!({ "metadata": { "name": "r" }, "spec": { "limits": [{ "type": "Pod", "max": { "cpu": "2" } }] } });
    admin.create(&api::kinds::limit_range::LIMIT_RANGE, "default", &range).await.unwrap();
    let sized = |cpu: &str| json!({ "resources": { "limits": { "cpu": cpu }, "requests": { "cpu": "1" } } });
    create(&admin, "p", sized("2")).await.unwrap();
    let why = r#"pods "p" is forbidden: maximum cpu usage per Pod is 2, but limit is 3"#;
    assert_eq!(code_and_text(patch(&admin, "p", "resize", json!({ "spec": sized("3") })).await), (403, why.to_owned()));
}

#[tokio::test]
async fn pod_level_defaults_follow_limit_range_defaults() {
    let (_server, admin) = cluster().await;
    let limits = json!([
        { "type": "Container", "defaultRequest": { "cpu": "500m" } }, { "type": "Pod", "min": { "memory": "1Gi" } },
    ]);
    let range = json!({ "metadata": { "name": "r" }, "spec": { "limits": limits } });
    admin.create(&api::kinds::limit_range::LIMIT_RANGE, "default", &range).await.unwrap();

    create(&admin, "p", json!({ "resources": { "limits": { "cpu": "2", "memory": "1Gi" } } })).await.unwrap();
    let stored = admin.get(&POD, "default", "p").await.unwrap();
    assert_eq!(stored["spec"]["resources"]["requests"], json!({ "cpu": "500m", "memory": "1Gi" }));
}

#[tokio::test(start_paused = true)]
async fn applied_pod_waits_for_the_default_service_account() {
    let (_server, admin) = cluster().await;
    admin.create(&NAMESPACE, "", &json!({ "metadata": { "name": "new" } })).await.unwrap();
    let mut manifest = pod("a", json!({}));
    manifest["apiVersion"] = "v1".into();
    manifest["kind"] = "Pod".into();

    let create_account_late = async {
        // awaited: nothing; the clock is paused, and the account must come after the first attempt
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        admin.create(&SERVICE_ACCOUNT, "new", &json!({ "metadata": { "name": "default" } })).await.unwrap();
    };
    let (applied, ()) = tokio::join!(admin.apply(&POD, "new", &manifest, false), create_account_late);
    applied.unwrap();
}

#[tokio::test]
async fn ignored_resource_version_does_not_skip_the_rules_for_a_new_pod() {
    let (_server, admin) = cluster().await;
    for version in ["0", "text"] {
        let mut pod = pod("p", json!({ "ephemeralContainers": [{ "name": "e", "image": "i" }] }));
        pod["metadata"]["resourceVersion"] = version.into();

        let (code, message) = code_and_text(admin.create(&POD, "default", &pod).await);
        assert_eq!(code, 422, "{message}");
        assert!(message.contains("spec.ephemeralContainers: Forbidden: cannot be set on create"), "{message}");
    }
}
