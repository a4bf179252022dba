//! Tests connection traces in one namespace with a policy and a Service.

use api_json::json;
use membership_core::{KeyFingerprint, Role, VoterPreference};

use super::*;

fn pod(app: &str, address: &str) -> Pod {
    let object = json!({ "metadata": { "labels": { "app": app } }, "status": { "podIPs": [{ "ip": address }] } });
    Pod::read(&object).unwrap()
}

/// The node that runs all pods.
fn node() -> Member {
    Member {
        id: NodeId(1),
        name: "node".into(),
        key: KeyFingerprint([0; 32]),
        addresses: vec!["10.0.0.1:7443".parse().unwrap()],
        api_addresses: Vec::new(),
        pod_addresses: Vec::new(),
        role: Role::Voter,
        voter: VoterPreference::Auto,
        zone: String::new(),
        pod_ranges: vec!["10.42.0.0/16".parse().unwrap()],
        leaving: false,
        reachability: Default::default(),
        labels: BTreeMap::new(),
    }
}

fn inputs() -> TraceInputs {
    let policy = json!({ "spec": {
        "podSelector": { "matchLabels": { "app": "web" } }, "policyTypes": ["Ingress"],
        "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "app": "shop" } } }], "ports": [{ "port": 8080 }] }],
    } });
    let service = json!({ "spec": { "clusterIP": "10.43.0.5", "ports": [{ "port": 80, "protocol": "TCP" }] } });
    let slice = json!({
        "metadata": { "labels": { "kubernetes.io/service-name": "front" } }, "addressType": "IPv4",
        "ports": [{ "port": 8080, "protocol": "TCP" }], "endpoints": [{ "addresses": ["10.42.1.2"] }],
    });
    let key = |name: &str| ObjectKey::new("a", name);
    TraceInputs {
        pods: [("shop", "10.42.0.2"), ("other", "10.42.0.3"), ("web", "10.42.1.2")]
            .map(|(name, address)| (key(name), pod(name, address)))
            .into(),
        policies: BTreeMap::from([(key("only-shop"), Policy::read("a", &policy))]),
        services: Service::read(service.to_string().as_bytes())
            .unwrap()
            .map(|one| (key("front"), one))
            .into_iter()
            .collect(),
        slices: Slice::read(slice.to_string().as_bytes())
            .unwrap()
            .map(|one| (key("front-1"), one))
            .into_iter()
            .collect(),
        domain: "cluster.local".into(),
        members: vec![node().into()],
        ..TraceInputs::default()
    }
}

/// Checks the last step of the only path.
fn check(from: &str, to: &str, reached: bool, expected: &str) {
    let found = trace(&inputs(), from, to, "tcp").unwrap();
    let last = found.paths.iter().flat_map(|path| &path.steps).next_back().unwrap();
    assert_eq!(found.reached, reached, "{found:?}");
    assert!(format!("{}: {}", last.at, last.why).contains(expected), "{last:?}");
}

#[test]
fn last_step_names_what_drops_packet() {
    check("a/shop", "front:80", true, "ingress of a/web: allowed by only-shop");
    check("a/other", "front:80", false, "ingress of a/web: dropped: isolated by only-shop");
    check("a/shop", "a/web:8081", false, "only-shop");
    check("a/shop", "10.43.0.5:81", false, "no port 81");
    check("a/shop", "192.0.2.1:443", true, "egress of a/shop: no policy");
    check("a/other", "10.0.0.1:22", true, "no policy applies");
}

#[test]
fn service_is_found_by_its_dns_names() {
    for name in ["front.a", "front.a.svc", "front.a.svc.cluster.local", "front.a.svc.cluster.local."] {
        check("a/shop", &format!("{name}:80"), true, "allowed by only-shop");
    }
    for name in ["front.b", "front.a.svc.example.test"] {
        assert!(trace(&inputs(), "a/shop", &format!("{name}:80"), "tcp").is_err(), "{name}");
    }
}

#[test]
fn traces_each_address_in_pod_families() {
    let mut inputs = inputs();
    let mut join = |name: &str, address: &str| {
        let pod = inputs.pods.get_mut(&ObjectKey::new("a", name)).unwrap();
        pod.addresses.push(address.parse().unwrap());
    };
    join("shop", "fd00:42::2");
    join("web", "fd00:42::3");
    let ends = |from: &str| -> Vec<String> {
        let paths = trace(&inputs, from, "a/web:8080", "tcp").unwrap().paths;
        paths.into_iter().map(|path| path.destination).collect()
    };
    assert_eq!(ends("a/shop"), ["10.42.1.2:8080 (a/web)", "[fd00:42::3]:8080 (a/web)"]);
    assert_eq!(ends("a/other"), ["10.42.1.2:8080 (a/web)"]);
}

#[test]
fn gateway_service_leads_to_local_proxy() {
    let mut inputs = inputs();
    inputs.services.values_mut().for_each(|service| service.is_gateway = true);
    let found = trace(&inputs, "a/other", "front:80", "tcp").unwrap();
    let [path] = &found.paths[..] else { panic!("expected one path") };
    assert_eq!((&*path.destination, path.reached), ("10.42.0.1:7445", true));
    assert!(path.steps[1].why.contains("no policy applies"));
}

#[test]
fn load_balancer_address_leads_to_its_service_only_on_its_ports() {
    let mut inputs = inputs();
    inputs.services.values_mut().for_each(|service| service.balancer_ips = vec!["10.0.0.1".parse().unwrap()]);

    for (to, destination, reached) in [("10.0.0.1:80", "10.42.1.2:8080", false), ("10.0.0.1:22", "10.0.0.1:22", true)] {
        let found = trace(&inputs, "a/other", to, "tcp").unwrap();
        assert!(found.paths[0].destination.starts_with(destination) && found.reached == reached, "{found:?}");
    }
}

#[test]
fn forwarded_port_of_a_gateway_leads_to_the_backends_of_its_route() {
    let mut inputs = inputs();
    let front = inputs.services[&ObjectKey::new("a", "front")].clone();
    inputs.services.insert(ObjectKey::new("a", "gateway"), Service { is_gateway: true, ..front });

    let backend = json!({ "service": { "namespace": "a", "name": "front" }, "portName": "", "weight": 1 });
    let port = json!({ "protocol": "TCP", "port": 80, "backends": [backend, backend] });
    let source = json!({ "forwards": { "service": { "namespace": "a", "name": "gateway" }, "ports": [port] } });
    inputs.forwards.extend(Forwards::read(source.to_string().as_bytes()).unwrap());

    for (from, reached) in [("a/shop", true), ("a/other", false)] {
        let found = trace(&inputs, from, "gateway:80", "tcp").unwrap();
        let [path] = &found.paths[..] else { panic!("expected one path") };
        assert_eq!((&*path.destination, path.reached), ("10.42.1.2:8080 (a/web)", reached));
    }
}

#[test]
fn names_denying_cluster_policy_rule() {
    let rule = json!({ "name": "no-web", "action": "Deny", "from": [{ "namespaces": {} }] });
    let ssh = json!({
        "name": "no-ssh", "action": "Deny", "to": [{ "networks": ["10.0.0.0/24"] }],
        "protocols": [{ "tcp": { "destinationPort": { "number": 22 } } }],
    });
    let spec = json!({ "tier": "Admin", "subject": { "namespaces": {} }, "ingress": [rule], "egress": [ssh] });
    let policy = ClusterPolicy::read(&json!({ "kind": "ClusterNetworkPolicy", "spec": spec })).unwrap();
    let inputs = TraceInputs { cluster: [("ClusterNetworkPolicy strict".to_owned(), policy)].into(), ..inputs() };
    for (to, rule) in [("front:80", "no-web"), ("10.0.0.1:22", "no-ssh")] {
        let found = trace(&inputs, "a/shop", to, "tcp").unwrap();
        let last = found.paths[0].steps.last().unwrap();
        assert_eq!(last.why, format!("dropped: denied by ClusterNetworkPolicy strict ({rule})"));
    }
}

#[test]
fn errors_name_missing_object() {
    let error_of = |from: &str, to: &str| trace(&inputs(), from, to, "tcp").unwrap_err().to_string();
    assert!(error_of("a/none", "front:80").contains("no pod a/none"));
    assert!(error_of("a/shop", "none:80").contains("no Service a/none"));
    assert!(error_of("a/shop", "front").contains("has no port"));
    assert!(error_of("a/shop", "front:81").contains("has no port 81"));
}
