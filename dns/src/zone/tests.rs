//! Tests zone lookups.

use api_json::{Value, json};

use super::{Answer, Change, Data, Kind, Object, Record, Zone};

fn zone() -> Zone {
    let mut zone = Zone::new("Cluster.Local.");
    let services = [
        (
            "web",
            json!({ "type": "ClusterIP", "clusterIPs": ["10.43.0.7", "fd00::7"],
            "ports": [{ "name": "http", "port": 80, "protocol": "TCP" }, { "port": 53, "protocol": "UDP" }] }),
        ),
        (
            "db",
            json!({ "type": "ClusterIP", "clusterIPs": ["None"], "ports": [{ "name": "sql", "port": 5432, "protocol": "TCP" }] }),
        ),
        ("idle", json!({ "type": "ClusterIP", "clusterIPs": ["None"] })),
        ("ext", json!({ "type": "ExternalName", "externalName": "www.Example.com." })),
    ];
    for (name, spec) in services {
        service(&mut zone, name, Some(json!({ "spec": spec })));
    }
    slice(
        &mut zone,
        "db-1",
        Some(db(&json!([
            { "addresses": ["10.1.0.1"], "hostname": "db-0", "conditions": { "ready": true } },
            { "addresses": ["10.1.0.2"] },
            { "addresses": ["10.1.0.3"], "conditions": { "ready": false } },
        ]))),
    );
    zone
}

fn db(endpoints: &Value) -> Value {
    json!({
        "metadata": { "labels": { "kubernetes.io/service-name": "db" } },
        "ports": [{ "name": "sql", "port": 15432, "protocol": "TCP" }], "endpoints": endpoints,
    })
}

fn apply(zone: &mut Zone, kind: Object, name: &str, object: Option<Value>) {
    zone.apply(Change { kind, namespace: "shop", name, object: object.as_ref() });
}

fn service(zone: &mut Zone, name: &str, object: Option<Value>) {
    apply(zone, Object::Service, name, object);
}

fn slice(zone: &mut Zone, name: &str, object: Option<Value>) {
    apply(zone, Object::EndpointSlice, name, object);
}

fn render(record: &Record) -> String {
    let data = match &record.data {
        Data::Address(ip) => ip.to_string(),
        Data::Srv { port, target, weight } => format!("{weight} {port} {target}"),
        Data::Cname(name) | Data::Ptr(name) | Data::Txt(name) | Data::Ns(name) => name.clone(),
        Data::Soa(_) => "soa".into(),
    };
    match &record.name {
        Some(name) => format!("{name} {data}"),
        None => data,
    }
}

fn lookup(zone: &Zone, name: &str, kind: Kind) -> String {
    let labels: Vec<&str> = name.split('.').filter(|label| !label.is_empty()).collect();
    match zone.answer(&labels, kind) {
        Answer::Found { records, additional } => {
            let mut rendered: Vec<String> = records.iter().map(render).collect();
            rendered.extend(additional.iter().map(|record| format!("+{}", render(record))));
            rendered.join(", ")
        }
        other => format!("{other:?}"),
    }
}

fn check(name: &str, kind: Kind, expect: &str) {
    assert_eq!(lookup(&zone(), name, kind), expect, "{name} {kind:?}");
}

#[test]
fn service_has_address_and_srv_records() {
    check("web.shop.svc.cluster.local", Kind::A, "10.43.0.7");
    check("web.shop.svc.cluster.local", Kind::Aaaa, "fd00::7");
    check("web.shop.svc.cluster.local", Kind::Txt, "NoData");
    check(
        "_http._tcp.web.shop.svc.cluster.local",
        Kind::Srv,
        "100 80 web.shop.svc.cluster.local, +web.shop.svc.cluster.local 10.43.0.7, +web.shop.svc.cluster.local fd00::7",
    );
    check("_http._tcp.web.shop.svc.cluster.local", Kind::A, "10.43.0.7");
    check("_http._udp.web.shop.svc.cluster.local", Kind::Srv, "NoName");
    check("_tcp.web.shop.svc.cluster.local", Kind::Srv, "NoData");
    check("host.web.shop.svc.cluster.local", Kind::A, "NoName");
}

#[test]
fn headless_service_resolves_to_ready_endpoints() {
    check("db.shop.svc.cluster.local", Kind::A, "10.1.0.1, 10.1.0.2");
    check("db.shop.svc.cluster.local", Kind::Aaaa, "NoData");
    check("db-0.db.shop.svc.cluster.local", Kind::A, "10.1.0.1");
    check("10-1-0-2.db.shop.svc.cluster.local", Kind::A, "10.1.0.2");
    check("10-1-0-1.db.shop.svc.cluster.local", Kind::A, "NoName");
    check("10-1-0-3.db.shop.svc.cluster.local", Kind::A, "NoName");
    check(
        "_sql._tcp.db.shop.svc.cluster.local",
        Kind::Srv,
        "50 15432 10-1-0-2.db.shop.svc.cluster.local, 50 15432 db-0.db.shop.svc.cluster.local, \
         +10-1-0-2.db.shop.svc.cluster.local 10.1.0.2, +db-0.db.shop.svc.cluster.local 10.1.0.1",
    );
    check("idle.shop.svc.cluster.local", Kind::A, "NoName");
}

#[test]
fn resolves_other_cluster_names() {
    check("ext.shop.svc.cluster.local", Kind::A, r#"Alias("www.example.com")"#);
    check("dns-version.cluster.local", Kind::Txt, "1.1.0");
    check("10-1-2-3.any.pod.cluster.local", Kind::A, "10.1.2.3");
    check("fd00--7.any.pod.cluster.local", Kind::Aaaa, "fd00::7");
    check("word.any.pod.cluster.local", Kind::A, "NoName");
    check("cluster.local", Kind::Soa, "soa");
    check("cluster.local", Kind::Ns, "ns.dns.cluster.local");
    for name in ["cluster.local", "svc.cluster.local", "shop.svc.cluster.local", "pod.cluster.local"] {
        check(name, Kind::A, "NoData");
    }
    for name in
        ["none.shop.svc.cluster.local", "none.svc.cluster.local", "x.y.z.web.shop.svc.cluster.local", "a.cluster.local"]
    {
        check(name, Kind::A, "NoName");
    }
    for name in ["example.com", "local", "", "svc.cluster.local.example.com"] {
        check(name, Kind::A, "Foreign");
    }
}

#[test]
fn reverse_lookup_returns_names() {
    check("7.0.43.10.in-addr.arpa", Kind::Ptr, "web.shop.svc.cluster.local");
    check("7.0.43.10.in-addr.arpa", Kind::A, "NoData");
    check("1.0.1.10.in-addr.arpa", Kind::Ptr, "db-0.db.shop.svc.cluster.local");
    check("3.0.1.10.in-addr.arpa", Kind::Ptr, "Foreign");
    let digits = "7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa";
    check(digits, Kind::Ptr, "web.shop.svc.cluster.local");
}

#[test]
fn changes_apply_in_any_order_and_clean_up() {
    let mut zone = zone();
    slice(&mut zone, "db-2", Some(db(&json!([{ "addresses": ["10.1.0.9"] }]))));
    assert_eq!(lookup(&zone, "db.shop.svc.cluster.local", Kind::A), "10.1.0.1, 10.1.0.2, 10.1.0.9");
    let mut moved = db(&json!([{ "addresses": ["10.1.0.9"] }]));
    moved["metadata"]["labels"]["kubernetes.io/service-name"] = json!("idle");
    slice(&mut zone, "db-2", Some(moved));
    assert_eq!(lookup(&zone, "db.shop.svc.cluster.local", Kind::A), "10.1.0.1, 10.1.0.2");
    assert_eq!(lookup(&zone, "idle.shop.svc.cluster.local", Kind::A), "10.1.0.9");
    service(&mut zone, "db", None);
    assert_eq!(lookup(&zone, "db.shop.svc.cluster.local", Kind::A), "NoName");
    assert_eq!(lookup(&zone, "1.0.1.10.in-addr.arpa", Kind::Ptr), "Foreign");
    for name in ["web", "idle", "ext"] {
        service(&mut zone, name, None);
    }
    slice(&mut zone, "db-1", None);
    slice(&mut zone, "db-2", None);
    assert_eq!((zone.services(), zone.reverse.len(), zone.owners.len()), (0, 0, 0));
    assert_eq!(lookup(&zone, "shop.svc.cluster.local", Kind::A), "NoName");
}

#[test]
fn endpoints_have_names_under_any_service() {
    let mut zone = zone();
    let endpoints = json!([{ "addresses": ["10.1.0.9"], "hostname": "first" }, { "addresses": ["10.1.0.8"] }]);
    let labels = json!({ "kubernetes.io/service-name": "web" });
    slice(&mut zone, "web-1", Some(json!({ "metadata": { "labels": labels }, "endpoints": endpoints })));
    assert_eq!(lookup(&zone, "first.web.shop.svc.cluster.local", Kind::A), "10.1.0.9");
    assert_eq!(lookup(&zone, "10-1-0-8.web.shop.svc.cluster.local", Kind::A), "10.1.0.8");
    assert_eq!(lookup(&zone, "web.shop.svc.cluster.local", Kind::A), "10.43.0.7");
}

#[test]
fn services_and_endpoints_have_srv_records_under_their_own_names() {
    for (name, expected) in [
        ("web", "50 53 web, 50 80 web, +web 10.43.0.7, +web fd00::7"),
        ("db", "50 15432 10-1-0-2.db, 50 15432 db-0.db, +10-1-0-2.db 10.1.0.2, +db-0.db 10.1.0.1"),
        ("db-0.db", "100 15432 db-0.db, +db-0.db 10.1.0.1"),
        ("http.tcp.web", "100 80 web, +web 10.43.0.7, +web fd00::7"),
        ("idle", "NoName"),
    ] {
        let answer = lookup(&zone(), &format!("{name}.shop.svc.cluster.local"), Kind::Srv);
        assert_eq!(answer.replace(".shop.svc.cluster.local", ""), expected);
    }
}

#[test]
fn reverse_lookup_finds_any_endpoint_and_prefers_headless_services() {
    let mut zone = zone();
    let mut web = db(&json!([{ "addresses": ["10.1.0.1"] }, { "addresses": ["10.1.0.8"] }]));
    web["metadata"]["labels"]["kubernetes.io/service-name"] = json!("web");
    slice(&mut zone, "web-1", Some(web));

    assert_eq!(lookup(&zone, "8.0.1.10.in-addr.arpa", Kind::Ptr), "10-1-0-8.web.shop.svc.cluster.local");
    assert_eq!(lookup(&zone, "1.0.1.10.in-addr.arpa", Kind::Ptr), "db-0.db.shop.svc.cluster.local");
    assert_eq!(super::dashed("fd00:1::".parse().unwrap()), "fd00-1--0");
}

#[test]
fn nodes_have_names() {
    let mut zone = zone();
    let nodes = [("pi", "192.0.2.1"), ("vps.example", "192.0.2.2"), ("web.shop.svc.cluster.local", "192.0.2.3")];
    zone.set_nodes(nodes.map(|(name, address)| (name.to_owned(), vec![address.parse().unwrap()])).into());

    for (name, kind, expected) in [
        ("pi", Kind::A, "192.0.2.1"),
        ("pi", Kind::Aaaa, "NoData"),
        ("pi.example", Kind::A, "Foreign"),
        ("vps.example", Kind::A, "192.0.2.2"),
        ("vps.example", Kind::Txt, "Foreign"),
        ("1.2.0.192.in-addr.arpa", Kind::Ptr, "pi"),
        ("web.shop.svc.cluster.local", Kind::A, "10.43.0.7"),
    ] {
        assert_eq!(lookup(&zone, name, kind), expected, "{name} {kind:?}");
    }

    zone.set_nodes([].into());
    assert_eq!(lookup(&zone, "pi", Kind::A), "Foreign");
}

#[test]
fn the_name_server_has_an_address() {
    let mut zone = zone();
    let object = json!({ "spec": { "clusterIPs": ["10.43.0.10"] } });
    zone.apply(Change { kind: Object::Service, namespace: "kube-system", name: "kube-dns", object: Some(&object) });

    let name = "kube-dns.kube-system.svc.cluster.local";
    assert_eq!(lookup(&zone, "cluster.local", Kind::Ns), format!("{name}, +{name} 10.43.0.10"));
    assert_eq!(lookup(&zone, "ns.dns.cluster.local", Kind::A), "10.43.0.10");
}
