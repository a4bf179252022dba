//! Optional fields that are valid only together with others. See `tests/compare/data/api/variants.yaml`.

use super::*;

const DRA: &str = "/apis/resource.k8s.io/v1";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn rejected(field: &str) -> (u16, Expected) {
    (422, ("/details/causes/0/field", json!(field)))
}

fn crd_with_webhook(review_versions: &[&str], bundle: &str) -> Value {
    let client = json!({ "service": { "namespace": "a", "name": "a" }, "caBundle": bundle });
    let webhook = json!({ "clientConfig": client, "conversionReviewVersions": review_versions });
    json!({ "metadata": { "name": "as.example.com" }, "spec": {
        "group": "example.com", "scope": "Cluster", "names": { "plural": "as", "kind": "A" },
        "versions": [version("v1", true, json!({}))], "conversion": { "strategy": "Webhook", "webhook": webhook },
    } })
}

#[tokio::test]
async fn creates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let mut any_exit_code = template(json!({}));
    let container = &mut any_exit_code["spec"]["containers"][0];
    container["restartPolicy"] = "Never".into();
    container["restartPolicyRules"] = json!([{ "action": "Restart", "exitCodes": { "operator": "NotIn" } }]);
    let claim = json!({ "apiVersion": "v1beta1", "metadata": { "name": "a" },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1" } } } });
    let set = json!({ "spec": { "selector": { "matchLabels": { "a": "b" } }, "template": template(json!({})),
        "volumeClaimTemplates": [claim, claim] } });
    let term = json!({ "matchExpressions": [{ "key": "a", "operator": "Exists" }] });
    let device = json!({ "name": "a", "nodeSelector": { "nodeSelectorTerms": [term, term] }, "capacity": { "a": {} } });
    let slice = json!({ "spec": { "driver": "a", "pool": { "name": "a", "generation": 1, "resourceSliceCount": 1 },
        "perDeviceNodeSelection": true, "devices": [device] } });
    let policies = || "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies".to_owned();
    let egress = |block: Value| json!({ "spec": { "egress": [{ "to": [{ "ipBlock": block }] }] } });
    let mut deprecated = crd_with_webhook(&["v1"], "");
    deprecated["spec"]["versions"][0]["deprecated"] = true.into();
    deprecated["spec"]["versions"][0]["deprecationWarning"] = "two\nlines".into();
    let cases: Vec<(String, Value, (u16, Expected))> = vec![
        (format!("{CORE}/podtemplates"), json!({ "template": any_exit_code }), (201, ("/kind", json!("PodTemplate")))),
        (
            "/apis/apps/v1/namespaces/default/statefulsets".into(),
            set,
            (201, ("/spec/volumeClaimTemplates/0/apiVersion", json!("v1"))),
        ),
        (format!("{DRA}/resourceslices"), slice, (201, ("/spec/devices/0/capacity/a/value", json!("0")))),
        (policies(), egress(json!({ "cidr": "10.0.0.1/8" })), rejected("spec.egress[0].to[0].ipBlock.cidr")),
        (
            policies(),
            egress(json!({ "cidr": "10.0.0.0/8", "except": ["10.0.0.1/24"] })),
            rejected("spec.egress[0].to[0].ipBlock.except[0]"),
        ),
        (
            format!("{CORE}/services"),
            json!({ "spec": { "type": "LoadBalancer", "ports": [{ "port": 80 }], "loadBalancerSourceRanges": ["10.0.0.1/8"] } }),
            rejected("spec.LoadBalancerSourceRanges[0]"),
        ),
        (
            format!("{CORE}/services"),
            json!({ "spec": { "type": "ExternalName", "externalName": "a", "internalTrafficPolicy": "Local" } }),
            (201, ("/spec/internalTrafficPolicy", Value::Null)),
        ),
        (CRDS.into(), crd_with_webhook(&["v1", "v1"], ""), rejected("spec.conversion.conversionReviewVersions[1]")),
        (CRDS.into(), deprecated, rejected("spec.versions[0].deprecationWarning")),
    ];
    for (path, object, (code, expected)) in cases {
        assert_field(&create(&mut admin, &format!("{path}?dryRun=All"), object, code).await.0, &expected);
    }
}

#[tokio::test]
async fn service_warnings() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for (spec, expected) in [
        (
            json!({ "type": "ExternalName", "externalName": "a", "externalIPs": ["192.0.2.1"] }),
            "externalIPs is ignored",
        ),
        (json!({ "ports": [{ "port": 80 }], "trafficDistribution": "PreferClose" }), "PreferSameZone"),
    ] {
        let (_, warning) =
            create(&mut admin, &format!("{CORE}/services?dryRun=All"), json!({ "spec": spec }), 201).await;
        assert!(warning.contains(expected), "{warning}");
    }
}

#[tokio::test]
async fn placeholder_ca_bundle_is_accepted_until_a_certificate_replaces_it() {
    use base64::Engine as _;
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    create(&mut admin, CRDS, crd_with_webhook(&["v1"], &encode("placeholder")), 201).await;
    let path = format!("{CRDS}/as.example.com");
    let established = json!({ "status": { "conditions": [{ "type": "Established", "status": "True" }] } });
    patch(&mut admin, &format!("{path}/status"), MERGE, &established, 200).await;
    for (bundle, code) in [("\n", 200), ("-----BEGIN CERTIFICATE-----\n", 200), ("\n", 422)] {
        patch(&mut admin, &path, MERGE, &crd_with_webhook(&["v1"], &encode(bundle)), code).await;
    }
}

#[tokio::test]
async fn device_status_of_a_claim_is_validated() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let claims = format!("{DRA}/namespaces/default/resourceclaims");
    let spec = json!({ "devices": { "requests": [{ "name": "a", "exactly": { "deviceClassName": "a" } }] } });
    create(&mut admin, &claims, json!({ "spec": spec }), 201).await;
    let allocation =
        json!({ "devices": { "results": [{ "request": "a", "driver": "a", "pool": "a", "device": "a" }] } });
    let device = |field: &str, value: Value| json!({ "driver": "a", "pool": "a", "device": "a", field: value });
    let with_ip = |ip: &str| device("networkData", json!({ "ips": [ip] }));
    let cases = [
        (json!([with_ip("192.0.2.1/24")]), (200, ("/kind", json!("ResourceClaim")))),
        (json!([with_ip("192.0.2.1")]), rejected("status.devices[0].networkData.ips[0]")),
        (json!([with_ip("2001:DB8::1/64")]), rejected("status.devices[0].networkData.ips[0]")),
        (json!([with_ip("192.0.2.1/24"), with_ip("192.0.2.2/24")]), rejected("status.devices[1]")),
        (
            json!([device("conditions", json!([{ "type": "Ready" }]))]),
            rejected("status.devices[0].conditions[0].status"),
        ),
    ];
    for (devices, (code, expected)) in cases {
        let change = json!({ "status": { "allocation": allocation, "devices": devices } });
        assert_field(
            &patch(&mut admin, &format!("{claims}/a/status?dryRun=All"), MERGE, &change, code).await,
            &expected,
        );
    }
}

#[tokio::test]
async fn metrics_in_a_v1_annotation_reach_v2() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let path = |version: &str| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
    let metrics = r#"[{"type": "Resource", "resource": {"name": "memory", "targetAverageValue": 1000}}]"#;
    let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "a" });
    let autoscaler = json!({ "metadata": { "annotations": { "autoscaling.alpha.kubernetes.io/metrics": metrics } },
        "spec": { "maxReplicas": 3, "scaleTargetRef": target } });
    create(&mut admin, &path("v1"), autoscaler, 201).await;
    let v2 = check(&mut admin, http_request(&format!("GET {}/a", path("v2"))), 200, "").await.json();
    let memory = json!({ "name": "memory", "target": { "type": "AverageValue", "averageValue": "1k" } });
    assert_field(&v2, &("/spec/metrics", json!([{ "type": "Resource", "resource": memory }])));
}
