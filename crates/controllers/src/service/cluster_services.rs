//! Maintains the two built-in Services: `default/kubernetes` for the members' API endpoints, and `kube-system/kube-dns`
//! for cluster DNS.
//! Spec: <https://kubernetes.io/docs/tasks/access-application-cluster/access-cluster/#directly-accessing-the-rest-api>
//! and
//! <https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/>.
//!
//! They use the first and tenth address of the default ServiceCIDR. DNS has one address in each range that the cluster
//! was created with. The DNS Service has no selector, because every node serves its addresses locally. Unreachable
//! and ejected members are left out of the API endpoints as long as there is a better one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use api::address::nth;
use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME};
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::namespace::NAMESPACE;
use api::kinds::service::SERVICE;
use api::kinds::service_cidr::SERVICE_CIDR;
use api::meta;
use api_json::{Value, json};
use api_views::{EndpointSlice, Service, ServiceCIDR};
use jiff::Timestamp;

use crate::endpoint_slice_mirroring::SKIP;
use crate::resource_ext::ResourceExt;
use crate::view::Member;
use crate::{Action, Change, Cluster, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch};

/// The controller for the built-in Services.
pub const CONTROLLER: Controller = Controller {
    name: "cluster-services",
    account: "cluster-services-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: of_object },
        Watch { kinds: Kinds::One(&ENDPOINTS), keys: of_object },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_object },
        Watch { kinds: Kinds::One(&NAMESPACE), keys: of_namespace },
        Watch { kinds: Kinds::One(&SERVICE_CIDR), keys: |_, keys| keys.extend(all_keys()) },
    ],
    on_cluster_change: |_, keys| keys.extend(all_keys()),
    reconcile,
};

/// Namespace and name of the API Service.
pub const API: (&str, &str) = ("default", "kubernetes");

/// Namespace and name of the DNS Service.
pub const DNS: (&str, &str) = ("kube-system", "kube-dns");

const API_PORT: u16 = 443;

/// Name of the default ServiceCIDR.
const RANGE: &str = "kubernetes";

fn all_keys() -> [Key; 2] {
    [API, DNS].map(|(namespace, name)| Key::new(namespace, name))
}

fn of_object(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.extend(
        all_keys().into_iter().filter(|key| (change.namespace(), change.name()) == (&key.namespace, &key.name)),
    );
}

fn of_namespace(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.extend(all_keys().into_iter().filter(|key| key.namespace == change.name()));
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let Some(range) = range(view) else { return Plan::default() };
    if view.namespaces().get("", &key.namespace).is_none_or(|namespace| namespace.is_being_deleted()) {
        return Plan::default();
    }

    let actions = match (key.namespace.as_str(), key.name.as_str()) {
        API => api(view, range),
        DNS if !view.cluster().dns.is_empty() => service(view, DNS, dns(&view.cluster().dns)).into_iter().collect(),
        _ => Vec::new(),
    };
    Plan { actions, wake_at: None }
}

/// Returns the network address of the default ServiceCIDR.
pub(super) fn range(view: &dyn View) -> Option<IpAddr> {
    let ranges = view.get(&SERVICE_CIDR, "", RANGE)?;
    let first = ServiceCIDR::of(&ranges).spec().cidrs().first()?.as_str()?;
    api::address::range(first).ok().map(|(address, _)| address)
}

/// Returns the desired DNS Service.
fn dns(addresses: &[IpAddr]) -> Value {
    let port = |name: &str, protocol: &str| json!({ "name": name, "port": 53, "protocol": protocol, "targetPort": 53 });
    let policy = if addresses.len() > 1 { "PreferDualStack" } else { "SingleStack" };

    json!({
        "metadata": {
            "name": DNS.1,
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
            },
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": addresses.first(),
            "clusterIPs": addresses,
            "ipFamilyPolicy": policy,
            "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")],
        },
    })
}

/// Returns the desired Service of the API, whose servers listen on `port`.
fn api_service(range: IpAddr, port: u16) -> Value {
    json!({
        "metadata": { "name": API.1, "labels": { "component": "apiserver", "provider": "kubernetes" } },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": nth(range, 1),
            "ports": [{ "name": "https", "port": API_PORT, "protocol": "TCP", "targetPort": port }],
        },
    })
}

/// Returns the writes that the API's Service, EndpointSlice and Endpoints need. `range` is the network address of the
/// default ServiceCIDR.
fn api(view: &dyn View, range: IpAddr) -> Vec<Action> {
    let by_port = addresses(&view.cluster().members, range.is_ipv4());
    // A slice has one port for all its endpoints, so members that listen on a less common port are left out.
    let Some((port, addresses)) = by_port.into_iter().max_by_key(|(_, addresses)| addresses.len()) else {
        // Endpoints cannot have a loopback address, but clients still expect the Service.
        let first = view.cluster().members.iter().flat_map(|member| &member.api_addresses).next();
        return Vec::from_iter(first.and_then(|address| service(view, API, api_service(range, address.port()))));
    };

    let ports = json!([{ "name": "https", "port": port, "protocol": "TCP" }]);
    let endpoint = |ip: &IpAddr| api_endpoint(view.cluster(), ip);
    let slice = json!({
        "metadata": { "name": API.1, "labels": { SERVICE_NAME: API.1 } },
        "addressType": if range.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": addresses.iter().map(endpoint).collect::<Vec<_>>(), "ports": ports,
    });

    // The slice is written directly. The `SKIP` label keeps the mirroring controller from adding a second one.
    let listed: Vec<Value> = addresses.iter().map(|ip| json!({ "ip": ip.to_string() })).collect();
    let endpoints = json!({
        "metadata": { "name": API.1, "labels": { SKIP: "true" } },
        "subsets": [{ "addresses": listed, "ports": ports }],
    });

    let mut actions: Vec<Action> = service(view, API, api_service(range, port)).into_iter().collect();
    actions.extend(upsert(view, &ENDPOINT_SLICE, API.0, slice, &["endpoints", "ports"]));
    actions.extend(upsert(view, &ENDPOINTS, API.0, endpoints, &["subsets"]));
    actions
}

/// Returns the EndpointSlice entry for an API address.
///
/// The hint keeps a pod's connection at its own site, whose members forward it to the nearest voter.
pub(super) fn api_endpoint(cluster: &Cluster, ip: &IpAddr) -> Value {
    let mut endpoint = json!({ "addresses": [ip.to_string()], "conditions": { "ready": true } });
    if let Some(site) = cluster.api_sites.get(ip) {
        endpoint["hints"] = json!({ "forZones": [{ "name": site }] });
    }

    endpoint
}

/// Returns the API addresses of the best members by port: the fit ones, or else the reachable ones, or else all.
pub(super) fn addresses(members: &[Member], ipv4: bool) -> BTreeMap<u16, Vec<IpAddr>> {
    let handicap = |member: &Member| (member.outage.is_some(), member.outage.is_none() && member.ejection.from_api);
    let best = members.iter().map(handicap).min();
    let members = members.iter().filter(|member| Some(handicap(member)) == best);

    let mut by_port: BTreeMap<u16, Vec<IpAddr>> = BTreeMap::new();
    for address in members.flat_map(|member| &member.api_addresses).filter(|address| usable(address, ipv4)) {
        by_port.entry(address.port()).or_default().push(address.ip());
    }

    // A stable order keeps `upsert` from rewriting an unchanged list.
    for addresses in by_port.values_mut() {
        addresses.sort_unstable();
        addresses.dedup();
    }
    by_port
}

/// Returns whether pods can reach the address.
fn usable(address: &SocketAddr, ipv4: bool) -> bool {
    address.is_ipv4() == ipv4 && api::address::special(address.ip()).is_none()
}

/// Creates the Service or restores its ports. The API server protects its cluster IP.
fn service(view: &dyn View, (namespace, name): (&str, &str), desired: Value) -> Option<Action> {
    let Some(existing) = view.services().get(namespace, name) else {
        return Some(Action::Create { kind: SERVICE.clone(), namespace: namespace.into(), object: desired });
    };

    // With a selector, the DNS Service belongs to a DNS server that the user runs.
    let is_users = (namespace, name) == DNS && !existing.spec().selector().is_empty();
    if is_users || existing.spec().ports() == Service::of(&desired).spec().ports() {
        return None;
    }

    Some(Action::Patch {
        target: Target::of(&SERVICE, existing.as_value()),
        part: "",
        patch: Patch::Merge(json!({ "spec": { "ports": desired["spec"]["ports"] } })),
        only: Preconditions::unchanged(existing.as_value()),
    })
}

/// Creates an Endpoints or EndpointSlice, or restores its labels and these fields.
pub(crate) fn upsert(
    view: &dyn View,
    kind: &api::kinds::Kind,
    namespace: &str,
    desired: Value,
    fields: &[&str],
) -> Option<Action> {
    let Some(existing) = view.get(kind, namespace, meta::name(&desired)) else {
        return Some(Action::Create { kind: kind.clone(), namespace: namespace.into(), object: desired });
    };

    // The address type is immutable, so the slice is deleted now and created by the next run.
    if kind.plural() == ENDPOINT_SLICE.plural()
        && EndpointSlice::of(&existing).address_type() != EndpointSlice::of(&desired).address_type()
    {
        return Some(Action::delete_unchanged(kind, &existing));
    }

    let mut object = Value::clone(&existing);
    for field in fields {
        object[*field] = desired[*field].clone();
    }
    meta::set(&mut object, "labels", Some(desired["metadata"]["labels"].clone()));
    (object != *existing).then_some(Action::Update { kind: kind.clone(), part: "", object })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Outage;
    use crate::world::World;

    #[test]
    fn ejected_member_serves_the_api_only_in_place_of_an_unreachable_one() {
        let mut ejected = member("b", "10.0.0.2:6443", false);
        ejected.ejection.from_api = true;
        let members = [member("a", "10.0.0.1:6443", true), ejected, member("c", "10.0.0.3:6443", false)];

        for count in 1..=3 {
            assert_eq!(addresses(&members[..count], true)[&6443], [IpAddr::from([10, 0, 0, count as u8])]);
        }
    }

    fn member(name: &str, address: &str, unreachable: bool) -> Member {
        let unreachable = unreachable.then_some(Outage {
            since: Timestamp::UNIX_EPOCH,
            data_plane_reachable: false,
            is_site_cut_off: false,
        });
        let address = address.parse().expect("an address");
        Member {
            id: name.into(),
            name: name.into(),
            api_addresses: vec![address],
            outage: unreachable,
            ..Member::default()
        }
    }

    fn world() -> World {
        World::default().with(&NAMESPACE, "", API.0, json!({})).with(&NAMESPACE, "", DNS.0, json!({})).with(
            &SERVICE_CIDR,
            "",
            RANGE,
            json!({ "spec": { "cidrs": ["10.43.0.0/16"] } }),
        )
    }

    fn created(world: &World, target: (&str, &str)) -> Vec<Value> {
        let actions = world.plan(&CONTROLLER, &Key::new(target.0, target.1)).actions;
        let object = |action| match action {
            Action::Create { object, .. } => object,
            other => panic!("not a create: {other:?}"),
        };
        actions.into_iter().map(object).collect()
    }

    #[test]
    fn api_endpoints_list_reachable_members() {
        let world = world()
            .member(member("a", "10.0.0.1:6443", false))
            .member(member("b", "10.0.0.2:6443", true))
            .member(member("c", "127.0.0.1:6443", false));
        let [service, slice, endpoints] = &created(&world, API)[..] else { panic!("three objects") };
        assert_eq!(service["spec"]["clusterIP"], "10.43.0.1");
        assert_eq!(service["spec"]["ports"][0]["targetPort"], 6443);
        assert_eq!(slice["endpoints"], json!([{ "addresses": ["10.0.0.1"], "conditions": { "ready": true } }]));
        assert_eq!(endpoints["subsets"][0]["addresses"], json!([{ "ip": "10.0.0.1" }]));
        let world = world
            .with(&SERVICE, API.0, API.1, service.clone())
            .with(&ENDPOINT_SLICE, API.0, API.1, slice.clone())
            .with(&ENDPOINTS, API.0, API.1, endpoints.clone());
        assert_eq!(world.planned(&CONTROLLER, &Key::new(API.0, API.1)), [""; 0], "a second run has nothing to do");
        let world = world.member(member("d", "10.0.0.4:6443", false));
        assert_eq!(
            world.planned(&CONTROLLER, &Key::new(API.0, API.1)),
            ["update endpointslices default/kubernetes", "update endpoints default/kubernetes"]
        );
    }

    #[test]
    fn api_on_loopback_has_a_service_without_endpoints() {
        let world = world().member(member("a", "127.0.0.1:41234", false));

        let [service] = &created(&world, API)[..] else { panic!("one object") };
        assert_eq!(service["spec"]["clusterIP"], "10.43.0.1");
        assert_eq!(service["spec"]["ports"][0]["targetPort"], 41234);
    }

    #[test]
    fn api_endpoint_is_hinted_for_its_site() {
        let ip = IpAddr::from([10, 42, 1, 1]);
        let cluster = Cluster { api_sites: BTreeMap::from([(ip, "home".into())]), ..Cluster::default() };
        assert_eq!(api_endpoint(&cluster, &ip)["hints"], json!({ "forZones": [{ "name": "home" }] }));
    }

    #[test]
    fn dns_has_address_per_ip_family() {
        assert!(created(&world(), DNS).is_empty(), "nothing is created before the addresses are known");
        for (addresses, policy) in
            [(&["10.43.0.10"][..], "SingleStack"), (&["fd00:43::a", "10.43.0.10"], "PreferDualStack")]
        {
            let [service] = &created(&world().dns(addresses), DNS)[..] else { panic!("one object") };
            assert_eq!(service["spec"]["clusterIP"], addresses[0]);
            assert_eq!(service["spec"]["clusterIPs"], json!(addresses));
            assert_eq!((&service["spec"]["ipFamilyPolicy"], service["spec"].get("selector")), (&json!(policy), None));
        }
    }

    #[test]
    fn dns_service_with_a_selector_keeps_its_ports() {
        for (selector, writes) in [(json!({}), 1), (json!({ "k8s-app": "kube-dns" }), 0)] {
            let service = json!({ "spec": { "selector": selector, "ports": [{ "name": "metrics", "port": 9153 }] } });
            let world = world().dns(&["10.43.0.10"]).with(&SERVICE, DNS.0, DNS.1, service);
            assert_eq!(world.planned(&CONTROLLER, &Key::new(DNS.0, DNS.1)).len(), writes);
        }
    }
}
