//! Tests of address assignment on small clusters.

mod api_service;
mod gateways;
mod metallb;
mod tenants_and_sites;

use api::kinds::config_map::CONFIG_MAP;
use jiff::Timestamp;

use super::*;
use crate::Object;
use crate::view::Member;
use crate::world::{World, dying};

const POOL: &str = "10.0.0.240-10.0.0.242 fd00::1-fd00::9";

/// Adds a Service in namespace `n`, with extra spec fields and annotations.
fn with(world: World, name: &str, port: &str, spec: &Value, annotations: Value) -> World {
    let (number, protocol) = port.split_once('/').unwrap_or((port, "TCP"));
    let mut object = json!({
        "metadata": { "annotations": annotations },
        "spec": {
            "type": "LoadBalancer", "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack", "externalTrafficPolicy": "Cluster",
            "ports": [{ "port": number.parse::<u16>().expect("a port"), "protocol": protocol }],
        },
        "status": { "loadBalancer": {} },
    });
    for (field, value) in spec.as_object().into_iter().flatten() {
        object["spec"][field] = value.clone();
    }
    world.with(&SERVICE, "n", name, object)
}

fn service(world: World, name: &str, port: &str) -> World {
    with(world, name, port, &json!({}), json!({}))
}

fn node(world: World, name: &str, ip: &str, labels: Value, ready: bool) -> World {
    let status = json!({
        "addresses": [{ "type": "InternalIP", "address": ip }, { "type": "Hostname", "address": name }],
        "conditions": [{ "type": "Ready", "status": if ready { "True" } else { "False" } }],
        "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } },
    });
    world.with(&NODE, "", name, json!({ "metadata": { "labels": labels }, "status": status }))
}

fn nodes() -> World {
    let world = node(World::default(), "a", "10.0.0.1", json!({}), true);
    let world = node(world, "b", "10.0.0.2", json!({}), true);
    let api_addresses = vec!["10.0.0.1:6443".parse().expect("an address")];
    world.member(Member { id: "1".into(), name: "a".into(), api_addresses, ..Member::default() })
}

fn pools(world: World, data: Value) -> World {
    world.with(&CONFIG_MAP, NAMESPACE, settings::NAME, json!({ "data": data }))
}

fn pool() -> World {
    pools(nodes(), json!({ "pools": POOL }))
}

/// Reconciles until idle, then returns each Service's addresses or its reason for having none.
fn settle(world: &mut World) -> Vec<String> {
    for _ in 0..3 {
        if world.step(&CONTROLLER, &addresses()).is_empty() {
            let describe = |service: Object| {
                let has: Vec<String> =
                    ownership::addresses(Service::of(&service)).iter().map(ToString::to_string).collect();
                let why =
                    condition::of(&service, READY).map(|one| one["reason"].as_str().unwrap_or_default().to_owned());
                format!("{} {}", meta::name(&service), why.unwrap_or_else(|| has.join(",")))
            };
            return world.list(&SERVICE, "").map(describe).collect();
        }
    }
    panic!("the controller did not converge")
}

fn check(mut world: World, expect: &[&str]) {
    assert_eq!(settle(&mut world), expect);
}

#[test]
fn assigns_from_pool_until_exhausted() {
    let mut world = ["a", "b", "c", "d"].into_iter().fold(pool(), |world, name| service(world, name, "80"));
    assert_eq!(settle(&mut world), ["a 10.0.0.240", "b 10.0.0.241", "c 10.0.0.242", "d PoolExhausted"]);
    let mut world = world.without(&SERVICE, "n", "b");
    assert_eq!(settle(&mut world), ["a 10.0.0.240", "c 10.0.0.242", "d 10.0.0.241"]);
    let mut world = pools(world, json!({ "pools": "10.0.0.242-10.0.0.250" }));
    assert_eq!(
        settle(&mut world),
        ["a 10.0.0.243", "c 10.0.0.242", "d 10.0.0.244"],
        "addresses follow the changed pool"
    );
    let mut world = pools(world, json!({ "pools": POOL, "enabled": "false" }));
    assert_eq!(settle(&mut world), ["a ", "c ", "d "]);
    assert_eq!(meta::finalizers(&world.object(&SERVICE, "n", "a")).count(), 0);
}

#[test]
fn leaves_classless_services_to_cloud_controller() {
    let ours = json!({ "loadBalancerClass": CLASS });
    let clouds = |world: World| {
        let node = json!({ "metadata": { "annotations": { api::kinds::node::CLOUD_PROVIDER: "external" } } });
        world.with(&NODE, "", "c", node)
    };
    let mut world = with(service(pool(), "a", "80"), "b", "80", &ours, json!({}));
    assert_eq!(settle(&mut world), ["a 10.0.0.240", "b 10.0.0.241"]);
    let mut world = clouds(world);
    assert_eq!(settle(&mut world), ["a ", "b 10.0.0.241"], "the assigned address is withdrawn");
    let mut world = pools(world, json!({ "pools": POOL, "enabled": "true" }));
    assert_eq!(settle(&mut world), ["a 10.0.0.240", "b 10.0.0.241"]);
}

#[test]
fn follows_service_ip_families() {
    let both = |policy: &str| json!({ "ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": policy });
    check(with(pool(), "a", "80", &both("PreferDualStack"), json!({})), &["a fd00::1,10.0.0.240"]);
    let four = || pools(nodes(), json!({ "pools": "10.0.0.240" }));
    check(with(four(), "a", "80", &both("PreferDualStack"), json!({})), &["a 10.0.0.240"]);
    check(with(four(), "a", "80", &both("RequireDualStack"), json!({})), &["a PoolExhausted"]);
}

#[test]
fn assigns_or_rejects_requested_address() {
    let requesting = |ip: &str| json!({ "loadBalancerIP": ip });
    check(
        with(service(pool(), "a", "80"), "b", "80", &requesting("10.0.0.240"), json!({})),
        &["a 10.0.0.241", "b 10.0.0.240"],
    );
    check(with(pool(), "b", "80", &requesting("10.0.0.9"), json!({})), &["b NotInPool"]);
    check(
        with(
            with(pool(), "a", "80", &requesting("10.0.0.240"), json!({})),
            "b",
            "81",
            &requesting("10.0.0.240"),
            json!({}),
        ),
        &["a 10.0.0.240", "b AddressInUse"],
    );
    let listed = json!({ "metallb.io/loadBalancerIPs": "10.0.0.242, fd00::5" });
    let both = json!({ "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack" });
    check(with(pool(), "a", "80", &both, listed), &["a 10.0.0.242,fd00::5"]);
}

#[test]
fn assigns_addresses_requested_for_kube_vip_or_cilium() {
    for key in ["kube-vip.io/loadbalancerIPs", "lbipam.cilium.io/ips", "io.cilium/lb-ipam-ips"] {
        let requesting = |world, ip: &str| with(world, "a", "53", &json!({}), json!({ key: ip }));
        check(requesting(pool(), "10.0.0.242"), &["a 10.0.0.242"]);
        check(requesting(pool(), "10.0.0.9"), &["a NotInPool"]);
        check(requesting(nodes(), "10.0.0.9"), &["a NoNode"]);
    }
}

#[test]
fn service_keeps_its_address_if_a_kube_vip_request_cannot_be_met() {
    for mut world in [service(pool(), "a", "53"), service(nodes(), "a", "53")] {
        settle(&mut world);
        world.change(&SERVICE, "n", "a", |service| {
            service["metadata"]["annotations"]["kube-vip.io/loadbalancerIPs"] = "10.0.0.9".into();
        });

        let [event] = &world.planned(&CONTROLLER, &addresses())[..] else { panic!("not only an Event") };
        assert!(event.starts_with("event AddressRequestIgnored") && event.contains("10.0.0.9"), "{event}");
    }
}

#[test]
fn kube_vip_and_cilium_services_share_only_within_a_namespace() {
    for annotations in [
        json!({ "kube-vip.io/loadbalancerIPs": "10.0.0.242" }),
        json!({ "lbipam.cilium.io/ips": "10.0.0.242", "lbipam.cilium.io/sharing-key": "dns" }),
    ] {
        let world = with(pool(), "a", "53", &json!({}), annotations.clone());
        let world = with(world, "b", "53/UDP", &json!({}), annotations.clone());

        let mut elsewhere = Value::clone(&world.object(&SERVICE, "n", "a"));
        elsewhere["spec"]["ports"][0]["port"] = 54.into();
        check(world.with(&SERVICE, "other", "c", elsewhere), &["a 10.0.0.242", "b 10.0.0.242", "c AddressInUse"]);
    }
}

#[test]
fn shares_address_with_same_key_and_distinct_ports() {
    let share = |key: &str| json!({ "metallb.io/allow-shared-ip": key });
    let two = |port: &str, key: &str, spec: Value| {
        with(with(pool(), "a", "53", &spec, share("x")), "b", port, &spec, share(key))
    };
    check(two("53/UDP", "x", json!({})), &["a 10.0.0.240", "b 10.0.0.240"]);
    check(two("53", "x", json!({})), &["a 10.0.0.240", "b 10.0.0.241"]);
    check(two("53/UDP", "y", json!({})), &["a 10.0.0.240", "b 10.0.0.241"]);
    let local = |app: &str| json!({ "externalTrafficPolicy": "Local", "selector": { "app": app } });
    check(two("53/UDP", "x", local("x")), &["a 10.0.0.240", "b 10.0.0.240"]);
    let apart = with(with(pool(), "a", "53", &local("x"), share("x")), "b", "54", &local("y"), share("x"));
    check(apart, &["a 10.0.0.240", "b 10.0.0.241"]);
}

#[test]
fn uses_node_addresses_without_pool() {
    let mut world = service(service(service(nodes(), "a", "80"), "b", "80"), "c", "443");
    assert_eq!(settle(&mut world), ["a 10.0.0.1,10.0.0.2", "b NodePortInUse", "c 10.0.0.1,10.0.0.2"]);
    let mut world = node(world, "c", "10.0.0.3", json!({}), true);
    assert_eq!(settle(&mut world), ["a 10.0.0.1,10.0.0.2,10.0.0.3", "b NodePortInUse", "c 10.0.0.1,10.0.0.2,10.0.0.3"]);
    let world = node(world, "a", "10.0.0.1", json!({ EXCLUDED: "" }), true);
    let mut world = node(world, "b", "10.0.0.2", json!({}), false);
    assert_eq!(settle(&mut world), ["a 10.0.0.3", "b NodePortInUse", "c 10.0.0.3"]);
    check(world.without(&SERVICE, "n", "a"), &["b 10.0.0.3", "c 10.0.0.3"]);
}

#[test]
fn rejects_reserved_node_ports() {
    for (port, expect) in [
        ("22", "NodePortReserved"),
        ("6443", "NodePortReserved"),
        ("10250", "NodePortReserved"),
        ("10259", "NodePortReserved"),
        ("22/UDP", "10.0.0.1,10.0.0.2"),
    ] {
        check(service(nodes(), "a", port), &[&format!("a {expect}")]);
        check(service(pool(), "a", port), &["a 10.0.0.240"]);
    }
}

#[test]
fn local_service_uses_nodes_with_endpoints() {
    let local = json!({ "externalTrafficPolicy": "Local" });
    let world = with(nodes(), "a", "80", &local, json!({}));
    let slice = |node: &str| {
        let endpoints = json!([{ "addresses": ["10.42.0.1"], "nodeName": node }, { "nodeName": "a", "conditions": { "ready": false } }]);
        json!({ "metadata": { "labels": { SERVICE_NAME: "a" } }, "endpoints": endpoints })
    };
    check(with(nodes(), "a", "80", &local, json!({})), &["a NoNode"]);
    check(world.with(&ENDPOINT_SLICE, "n", "a-1", slice("b")), &["a 10.0.0.2"]);
    let world = with(nodes(), "a", "80", &local, json!({}));
    let woken = |before: &str, after: &str| {
        world.enqueued(&CONTROLLER, &ENDPOINT_SLICE, "n", "a-1", Some(slice(before)), Some(slice(after)))
    };
    assert_eq!((woken("a", "a").len(), woken("a", "b").len()), (0, 1));
}

#[test]
fn respects_other_load_balancers() {
    let class = |name: &str| json!({ "loadBalancerClass": name });
    let world = with(with(pool(), "a", "80", &class("x.io/y"), json!({})), "b", "80", &class(CLASS), json!({}));
    check(world, &["a ", "b 10.0.0.240"]);
    let mut foreign = json!({ "type": "LoadBalancer" });
    foreign = json!({
        "metadata": { "managedFields": [{ "manager": "controller", "operation": "Update", "subresource": "status", "fieldsV1": {
            "f:status": { "f:loadBalancer": { "f:ingress": {} } },
        } }] },
        "spec": foreign, "status": { "loadBalancer": { "ingress": [{ "ip": "10.0.0.240" }] } },
    });
    check(service(pool().with(&SERVICE, "n", "a", foreign), "b", "80"), &["a 10.0.0.240", "b 10.0.0.241"]);
}

#[test]
fn removes_finalizer_on_deletion_or_type_change() {
    let key = Key::new("n", "a");
    let mut going = dying(&["x", ownership::CLEANUP]);
    going["spec"] = json!({ "type": "LoadBalancer" });
    let woken = World::keys(&CONTROLLER, &SERVICE, "n", "a", None, Some(going.clone()));
    assert!(woken.contains(&key), "{woken:?}");
    let mut world = pool().with(&SERVICE, "n", "a", going);
    let actions = world.step(&CONTROLLER, &key);
    assert!(actions[0].starts_with("event DeletingLoadBalancer") && actions.len() == 3, "{actions:?}");
    assert_eq!(meta::finalizers(&world.object(&SERVICE, "n", "a")).collect::<Vec<_>>(), ["x"]);
    let plain = json!({ "metadata": { "finalizers": [ownership::CLEANUP] }, "spec": { "type": "ClusterIP" } });
    let mut world = pool().with(&SERVICE, "n", "a", plain);
    assert_eq!(world.step(&CONTROLLER, &key).len(), 3);
    assert_eq!(world.step(&CONTROLLER, &key), [""; 0]);
}

#[test]
fn records_events_once() {
    let mut world = service(service(pools(nodes(), json!({ "pools": "10.0.0.7 nonsense" })), "a", "80"), "b", "80");
    let actions = world.step(&CONTROLLER, &addresses());
    let events: Vec<&str> = actions.iter().filter_map(|line| line.strip_prefix("event ")?.split(':').next()).collect();
    assert_eq!(events, ["EnsuringLoadBalancer", "EnsuredLoadBalancer", "SyncLoadBalancerFailed"]);
    assert_eq!(world.step(&CONTROLLER, &addresses()), [""; 0]);
    let actions = world.planned(&CONTROLLER, &settings_key());
    assert!(
        actions.len() == 1 && actions[0].starts_with("event InvalidSetting: pools: nonsense must be"),
        "{actions:?}"
    );
}

#[test]
fn writes_burst_in_batches() {
    let wide = pools(nodes(), json!({ "pools": "10.1.0.0/16" }));
    let names: Vec<String> = (0..PER_RUN + 9).map(|number| format!("s{number}")).collect();
    let mut world = names.iter().fold(wide, |world, name| service(world, name, "80"));
    let plan = world.plan(&CONTROLLER, &addresses());
    assert_eq!((plan.actions.len(), plan.wake_at), (2 * PER_RUN, Some(Timestamp::UNIX_EPOCH)));
    let actions = settle(&mut world);
    let given: std::collections::BTreeSet<&str> = actions.iter().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(given.len(), PER_RUN + 9, "each Service has a unique address");
}
