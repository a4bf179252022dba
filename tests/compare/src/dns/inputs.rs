//! Generates Services and their EndpointSlices, and the names to query.
//!
//! No pod runs: both servers derive a pod's names from EndpointSlices and from the query alone.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cluster::SeededRng;
use hickory_proto::rr::Name;
use serde_json::{Value, json};

use super::upstream;

/// The name that resolves once a server knows all objects.
pub(super) const LAST_NAME: &str = "last.shop.svc.cluster.local";

const NAMESPACES: [&str; 2] = ["shop", "svc"];

/// The form and text of the names that do not depend on the seed. `@` stands for the cluster domain.
const FIXED_NAMES: &[(&str, &[&str])] = &[
    ("apex", &["@"]),
    ("parent", &["svc.@", "pod.@", "dns.@", "shop.svc.@", "shop.pod.@", "vacant.pod.@"]),
    ("namespace without Services", &["vacant.svc.@"]),
    ("version", &["dns-version.@"]),
    ("name server", &["ns.dns.@"]),
    ("service", &["kubernetes.default.svc.@", "kube-dns.kube-system.svc.@"]),
    ("missing", &["none.@", "none.svc.@", "none.shop.svc.@", "last.none.svc.@", "a.b.c.last.shop.svc.@"]),
    ("missing", &["www.example.test.shop.svc.@", "compare-dns.@", "word.shop.pod.@", "1-2-3-256.shop.pod.@"]),
    ("pod", &["1-2-3-4.vacant.pod.@", "a.1-2-3-4.shop.pod.@", "fd42-0-0-0-0-0-0-0001.shop.pod.@"]),
    ("pod in a missing namespace", &["1-2-3-4.none.pod.@", "none.pod.@"]),
    ("wildcard", &["*.last.shop.svc.@", "last.any.svc.@"]),
    ("node", &["compare-dns"]),
    ("reverse", &["1.0.250.10.in-addr.arpa", "1.100.51.198.in-addr.arpa", "43.10.in-addr.arpa", "x.ip6.arpa"]),
    ("forwarded", &["", "local", "localhost", "a.compare-dns", "@.test", "x@"]),
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueryName {
    /// The kind of name, by which differences are grouped.
    pub(super) form: &'static str,
    pub(super) text: String,
}

/// The path of a collection, and an object to create in it.
type Object = (String, Value);

pub(super) struct Inputs {
    pub(super) objects: Vec<Object>,
    pub(super) names: BTreeSet<QueryName>,
    /// The names that an ExternalName Service may point to.
    targets: Vec<String>,
    rng: SeededRng,
}

#[derive(Clone, Copy)]
enum Family {
    V4,
    V6,
}

impl Family {
    fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    fn cluster_ip(self, number: u8) -> IpAddr {
        match self {
            Self::V4 => [10, 43, 1, number].into(),
            Self::V6 => [0xfd43, 0, 0, 0, 0, 0, 0, 0x100 + u16::from(number)].into(),
        }
    }

    fn pod_ip(self, group: u8, number: u8) -> IpAddr {
        match self {
            Self::V4 => [10, 42, group, number].into(),
            Self::V6 => [0xfd42, 0, 0, u16::from(group), 0, 0, 0, 1 + u16::from(number)].into(),
        }
    }
}

struct ServiceName {
    name: String,
    namespace: &'static str,
}

impl ServiceName {
    fn full(&self) -> String {
        format!("{}.{}.svc.cluster.local", self.name, self.namespace)
    }

    fn service(&self, spec: &Value) -> Object {
        let collection = format!("/api/v1/namespaces/{}/services", self.namespace);
        (collection, json!({"metadata": {"name": self.name}, "spec": spec}))
    }

    fn slice(&self, family: Family, ports: &Value, endpoints: &[Value]) -> Object {
        let collection = format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace);
        let metadata = json!({"generateName": self.name, "labels": {"kubernetes.io/service-name": self.name}});
        let family = family.name();
        (collection, json!({"metadata": metadata, "addressType": family, "ports": ports, "endpoints": endpoints}))
    }
}

/// Returns the objects of CoreDNS itself. Mesh creates its own Service.
pub(super) fn kube_dns() -> [Object; 2] {
    let name = ServiceName { name: "kube-dns".into(), namespace: "kube-system" };
    let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]);
    let ips = ["10.43.0.10", "fd43::a"];
    let spec = json!({"clusterIP": ips[0], "clusterIPs": ips, "ipFamilyPolicy": "RequireDualStack", "ports": ports});

    [name.service(&spec), name.slice(Family::V4, &ports, &[json!({"addresses": ["192.0.2.10"]})])]
}

impl Inputs {
    pub(super) fn generate(seed: u64, count: u8) -> Self {
        let rng = SeededRng::new(seed);
        let mut inputs = Self { objects: Vec::new(), names: BTreeSet::new(), targets: Vec::new(), rng };
        for name in NAMESPACES.into_iter().chain(["vacant"]) {
            inputs.objects.push(("/api/v1/namespaces".into(), json!({"metadata": {"name": name}})));
        }

        inputs.add_fixed();
        for number in 0..count {
            if inputs.rng.below(4) == 0 {
                let target = inputs.rng.pick(&inputs.targets).clone();
                inputs.add_alias("alias", format!("alias-{number}"), &target);
            } else {
                inputs.add_service(number);
            }
        }

        let last = ServiceName { name: "last".into(), namespace: "shop" };
        inputs.objects.push(last.service(&json!({"clusterIP": "None"})));
        inputs.objects.push(last.slice(Family::V4, &json!([]), &[json!({"addresses": ["203.0.113.1"]})]));
        inputs
    }

    fn add_name(&mut self, form: &'static str, text: String) {
        self.names.insert(QueryName { form, text });
    }

    fn add_fixed(&mut self) {
        for (form, names) in FIXED_NAMES {
            for name in *names {
                self.add_name(form, name.replace('@', "cluster.local"));
            }
        }

        for host in upstream::HOSTS {
            self.add_name("forwarded", format!("{host}.example.test"));
            self.add_alias("alias", format!("to-{host}"), &format!("{host}.example.test."));
        }
        self.add_alias("alias", "to-node".into(), "compare-dns");
        self.add_alias("alias", "to-nothing".into(), "none.shop.svc.cluster.local");
        self.add_alias("alias of an address", "to-address".into(), "198.51.100.1");
        self.add_alias("alias loop", "ping".into(), "pong.shop.svc.cluster.local");
        self.add_alias("alias loop", "pong".into(), "ping.shop.svc.cluster.local");

        let mut target = LAST_NAME.to_owned();
        for link in 0..11 {
            target = self.add_alias("alias chain", format!("link-{link}"), &target);
        }
    }

    /// Adds an ExternalName Service, and returns its name.
    fn add_alias(&mut self, form: &'static str, name: String, target: &str) -> String {
        let name = ServiceName { name, namespace: "shop" };
        let ports = json!([{"name": "http", "port": 80}]);
        self.objects.push(name.service(&json!({"type": "ExternalName", "externalName": target, "ports": ports})));

        self.add_name(form, name.full());
        if form == "alias" {
            self.add_name("below an alias", format!("_http._tcp.{}", name.full()));
            self.targets.push(name.full());
        }
        name.full()
    }

    fn add_service(&mut self, number: u8) {
        use Family::{V4, V6};

        let is_headless = self.rng.below(2) == 0;
        let form = if is_headless { "headless" } else { "service" };
        let name = ServiceName { name: format!("{form}-{number}"), namespace: self.rng.pick::<&str>(&NAMESPACES) };
        let families = *self.rng.pick::<&[Family]>(&[&[V4], &[V4], &[V6], &[V4, V6], &[V6, V4]]);

        let mut spec = json!({"clusterIP": "None", "ports": self.ports(80, is_headless)});
        if !is_headless {
            let addresses: Vec<IpAddr> = families.iter().map(|family| family.cluster_ip(number)).collect();
            spec["clusterIP"] = json!(addresses[0]);
            spec["clusterIPs"] = json!(addresses);
            spec["ipFamilies"] = families.iter().map(|family| family.name()).collect();
            spec["ipFamilyPolicy"] = json!(if families.len() == 1 { "SingleStack" } else { "RequireDualStack" });

            for address in addresses {
                self.add_name("reverse", Name::from(address).to_ascii());
            }
        }
        self.objects.push(name.service(&spec));

        for &family in families {
            for _ in 0..*self.rng.pick(&[0, 1, 1, 2]) {
                self.add_slice(&name, family);
            }
        }

        let port = *self.rng.pick(&["_dns._udp", "_dns._tcp", "_call._sctp", "http.tcp", "_none._tcp"]);
        for (form, prefix) in [("port", "_http._tcp"), ("port", port), ("protocol", "_tcp"), ("endpoint", "pod-0")] {
            self.add_name(form, format!("{prefix}.{}", name.full()));
        }
        self.add_name(form, name.full());
        self.targets.push(name.full());
    }

    fn ports(&mut self, first: u16, may_be_empty: bool) -> Value {
        let http = json!({"name": "http", "port": first});

        match self.rng.below(4 + u64::from(may_be_empty)) {
            0 => json!([{"port": first}]),
            1 => json!([http]),
            2 => json!([http, {"name": "dns", "port": first, "protocol": "UDP"}]),
            3 => json!([http, {"name": "call", "port": first + 1, "protocol": "SCTP"}]),
            _ => json!([]),
        }
    }

    fn add_slice(&mut self, service: &ServiceName, family: Family) {
        // With few groups of addresses, some pods are in several slices and Services.
        let group = 1 + self.rng.below(30) as u8;
        let size = *self.rng.pick(&[0, 1, 2, 3, 3, 8, 50, 150]);

        let mut endpoints = Vec::new();
        for number in 0..size {
            let address = family.pod_ip(group, number);
            let hostname = self.rng.pick(&[None, Some(number), Some(0)]).map(|number| format!("pod-{number}"));
            let ready = *self.rng.pick(&[Some(true), Some(true), None, Some(false)]);
            let conditions = json!({"ready": ready, "serving": true, "terminating": self.rng.below(4) == 0});
            endpoints.push(json!({"addresses": [address], "hostname": hostname, "conditions": conditions}));
        }

        let ports = self.ports(8080, true);
        self.objects.push(service.slice(family, &ports, &endpoints));

        let address = family.pod_ip(group, self.rng.below(3) as u8);
        let dashed = address.to_string().replace(['.', ':'], "-");
        self.add_name("reverse", Name::from(address).to_ascii());
        self.add_name("endpoint", format!("{dashed}.{}", service.full()));
        self.add_name("pod", format!("{dashed}.{}.pod.cluster.local", service.namespace));
    }
}
