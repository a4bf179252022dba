//! Cluster addresses, node ports and MetalLB's pools.

use super::*;

const SETTINGS: &str = "ConfigMap/kube-system/mesh-load-balancer";

fn service(id: &str, address: &str) -> Value {
    object(id, &format!("spec: {{clusterIP: {address}, clusterIPs: [{address}]}}"))
}

fn load_balancer(id: &str, address: &str) -> Value {
    let mut service = object(id, "spec: {type: LoadBalancer}");
    service["status"]["loadBalancer"]["ingress"] = json!([{ "ip": address }]);
    service
}

fn pool() -> Value {
    object("IPAddressPool/b/lan", "apiVersion: metallb.io/v1beta1, spec: {addresses: [10.0.0.10 - 10.0.0.19]}")
}

#[test]
fn a_cluster_address_is_kept_if_it_is_free() {
    for (address, is_kept) in [("10.43.0.5", true), ("None", true), ("10.43.0.6", false), ("10.96.0.5", false)] {
        let mut clusters = Clusters::new([service("Service/a/web", address)]);
        clusters.target.push(service("Service/b/other", "10.43.0.6"));

        assert_eq!(clusters.run(Stage::Prepare).findings.is_empty(), is_kept, "{address}");
        assert_eq!(clusters.get("Service/a/web")["spec"]["clusterIP"].as_str(), is_kept.then_some(address));
    }
}

#[test]
fn a_taken_port_or_external_address_blocks() {
    let service = |id| with(load_balancer(id, "10.0.0.12"), "spec: {ports: [{nodePort: 30080}]}");
    let mut clusters = Clusters::new([pool(), service("Service/a/web")]);
    clusters.target.push(service("Service/b/other"));

    for text in ["node port 30080", "address 10.0.0.12", "into the imported pool"] {
        assert_finding(&clusters.plan().findings, Severity::Blocker, text);
    }
}

#[test]
fn a_pool_leaves_out_the_addresses_that_the_source_announces() {
    let objects = [pool(), load_balancer("Service/a/web", "10.0.0.12"), load_balancer("Service/b/dns", "10.0.0.15")];
    let mut clusters = Clusters::new(objects).only("a");

    clusters.run(Stage::Prepare);
    assert!(clusters.get(SETTINGS).is_null() && clusters.get("Service/a/web").is_null());

    clusters.run(Stage::Finish);
    assert_eq!(clusters.get(SETTINGS)["data"]["pools"], "10.0.0.10-10.0.0.14, 10.0.0.16-10.0.0.19");
    assert_eq!(meta::annotation(clusters.get("Service/a/web"), "metallb.io/loadBalancerIPs"), Some("10.0.0.12"));

    let mut clusters = clusters.only("b");
    let plan = clusters.run(Stage::Finish);
    let pools = "10.0.0.10-10.0.0.14, 10.0.0.16-10.0.0.19, 10.0.0.15-10.0.0.15";
    assert_eq!(clusters.get(SETTINGS)["data"]["pools"], pools);
    assert!(plan.findings.iter().all(|finding| finding.severity == Severity::Replaced), "{:?}", plan.findings);
}

#[test]
fn a_reserved_pool_serves_only_its_users() {
    let mut clusters =
        Clusters::new([with(pool(), "spec: {autoAssign: false}"), load_balancer("Service/a/web", "10.0.0.12")]);

    clusters.run(Stage::Finish);
    assert_eq!(clusters.get(SETTINGS)["data"], json!({ "pools.a": "10.0.0.12-10.0.0.12" }));
}

#[test]
fn a_rollback_takes_the_sources_addresses_out_of_the_pools() {
    let settings = object(SETTINGS, "data: {enabled: 'true', pools: 10.0.0.8/30, pools.a: 'fd00::1'}");
    let cases = [
        ("10.0.0.8", json!({ "pools": "10.0.0.9-10.0.0.11" })),
        ("10.0.0.10", json!({ "pools": "10.0.0.8-10.0.0.9, 10.0.0.11-10.0.0.11" })),
        ("fd00::1", json!({ "pools.a": "" })),
        ("10.0.0.12", Value::Null),
    ];

    for (address, expected) in cases {
        let patch = crate::release_addresses(&settings, &[load_balancer("Service/a/web", address)]);
        assert_eq!(patch.unwrap_or_default()["data"], expected, "{address}");
    }
}

#[test]
fn an_ingress_address_that_stays_behind_is_reported_once() {
    for (controller, expected) in [("Service/a/proxy", 0), ("Service/b/proxy", 1)] {
        let ingress = |id| object(id, "status: {loadBalancer: {ingress: [{ip: 10.0.0.12}]}}");
        let objects = [pool(), load_balancer(controller, "10.0.0.12"), ingress("Ingress/a/x"), ingress("Ingress/a/y")];

        let mut findings = Clusters::new(objects).only("a").plan().findings;
        findings.retain(|finding| finding.message.contains("at 10.0.0.12 get a new address"));
        assert_eq!(findings.len(), expected, "{controller}");
    }
}
