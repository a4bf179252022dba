//! Tests namespaces that compete for hosts and memory, from their objects through to the routing table.

use api_json::{Value, json};

use super::*;
use crate::source::Name;
use crate::table::tests::outcome;
use crate::{Table, ingress};

struct Cluster {
    registry: Registry,
    revision: u64,
}

fn key(id: &str) -> Key {
    let (namespace, name) = id.split_once('/').expect("namespace/name");
    Key { plural: "ingresses", name: Name::new(namespace, name) }
}

impl Cluster {
    fn new(enforced: bool) -> Self {
        let mut registry = Registry::default();
        registry.set_policy(Sharing::default(), enforced);
        Self { registry, revision: 0 }
    }

    /// Writes an Ingress with TLS whose Service and Secret are named after its namespace. Namespace `b` has the older objects.
    fn write(&mut self, id: &str, host: &str, paths: &[String]) {
        let key = key(id);
        let Name { namespace, name } = &key.name;
        let backend = json!({ "service": { "name": namespace, "port": { "number": 80 } } });
        let path = |path| json!({ "path": path, "pathType": "ImplementationSpecific", "backend": backend });
        let paths: Vec<Value> = paths.iter().map(path).collect();
        let object = json!({
            "metadata": {
                "namespace": namespace, "name": name, "annotations": { "nginx.ingress.kubernetes.io/use-regex": "true" },
                "creationTimestamp": if namespace == "b" { "2020" } else { "2026" },
            },
            "spec": { "tls": [{ "secretName": namespace }], "rules": [{ "host": host, "http": { "paths": paths } }] },
        });
        self.revision += 1;
        self.registry.set(key, Some(ingress::read(&object).source), self.revision);
    }

    /// Writes an Ingress, and stores what the leader would.
    fn apply(&mut self, id: &str, host: &str, path: &str) {
        self.write(id, host, &[path.to_owned()]);
        self.store();
    }

    fn store(&mut self) {
        self.registry.resolve();
        for (claim, grant) in self.registry.unstored().to_vec() {
            self.registry.set_stored(claim, Some(grant));
        }
    }

    fn share(&mut self, lines: &str) {
        self.registry.set_policy(Sharing::read(&json!({ "data": { "shared-hosts": lines } })).0, true);
    }

    /// The table of a data plane, which receives sources as JSON.
    fn table(&mut self) -> Table {
        self.registry.resolve();
        let allowed = self.registry.objects.keys().filter_map(|key| self.registry.allowed(key));
        let sent = allowed.map(|(source, _)| serde_json::to_vec(&source).expect("JSON"));
        let sources: Vec<Source> = sent.map(|json| Source::decode(&json).expect("a source")).collect();
        Table::new(sources.iter().map(|source| ("", source)))
    }

    fn get(&mut self, url: &str) -> String {
        outcome(&self.table(), url)
    }

    fn certificates(&mut self, host: &str) -> Vec<String> {
        self.table().certificates(443, host).map(|secret| secret.name.clone()).collect()
    }
}

#[test]
fn a_host_belongs_to_the_first_namespace_that_claims_it() {
    // Namespace a serves /app on its host, then b serves /login on its host. `expect` is the outcome of a request for
    // /login.
    for (first, second, shared, host, expect) in [
        ("shop.test", "shop.test", "", "shop.test", "404"),
        ("shop.test", "other.test", "", "other.test", "b"),
        ("shop.test", "", "", "shop.test", "404"),
        ("shop.test", "", "", "other.test", "b"),
        ("", "shop.test", "", "shop.test", "b"),
        ("", "", "", "shop.test", "b"),
        ("x.shop.test", "*.shop.test", "", "x.shop.test", "404"),
        ("x.shop.test", "*.shop.test", "", "y.shop.test", "b"),
        ("*.shop.test", "x.shop.test", "", "x.shop.test", "404"),
        ("*.shop.test", "*.shop.test", "", "x.shop.test", "404"),
        ("*.test", "shop.test", "", "shop.test", "b"),
        ("shop.test", "shop.test", "shop.test: c, b", "shop.test", "b"),
        ("shop.test", "shop.test", "shop.test: c", "shop.test", "404"),
        ("shop.test", "shop.test", "shop.test b", "shop.test", "404"),
        ("shop.test", "shop.test", "*: *", "shop.test", "b"),
        ("*.shop.test", "x.shop.test", "*.shop.test: *", "x.shop.test", "b"),
        ("x.shop.test", "x.shop.test", "*.shop.test: *", "x.shop.test", "404"),
    ] {
        let mut cluster = Cluster::new(true);
        cluster.share(shared);
        cluster.apply("a/web", first, "/app");
        cluster.apply("b/web", second, "/login");
        let row = format!("{first:?} then {second:?}, shared {shared:?}");
        assert_eq!(cluster.get(&format!("{host}/login")), expect, "{row}");
        assert_eq!(cluster.certificates(host).contains(&"b".to_owned()), expect == "b", "{row}");
    }
}

#[test]
fn editing_an_older_object_does_not_take_over_a_host() {
    for is_stored in [true, false] {
        let mut cluster = Cluster::new(true);
        cluster.apply("b/old", "b.test", "/");
        cluster.write("a/web", "shop.test", &["/".to_owned()]);
        if is_stored {
            cluster.store();
        }
        cluster.write("b/old", "shop.test", &["/.*".to_owned()]);
        cluster.write("a/web", "shop.test", &["/".to_owned(), "/more".to_owned()]);
        assert_eq!(cluster.get("shop.test/login"), "a");
        assert!(cluster.registry.holds("a", "shop.test") && !cluster.registry.holds("b", "shop.test"));
        let (_, rejection) = cluster.registry.allowed(&key("b/old")).expect("b's Ingress");
        assert!(rejection.messages()[0].1.starts_with("host shop.test is not served: it belongs to namespace a"));
    }
}

#[test]
fn host_changes_owner_only_after_its_claim_is_released() {
    let mut cluster = Cluster::new(true);
    cluster.apply("a/web", "shop.test", "/");
    cluster.apply("b/web", "shop.test", "/");
    cluster.registry.set(key("a/web"), None, 0);
    assert_eq!(cluster.get("shop.test/"), "404");
    for claim in cluster.registry.unused().clone() {
        cluster.registry.set_stored(claim, None);
    }
    assert!(cluster.registry.resolve().contains(&key("b/web")));
    assert_eq!(cluster.get("shop.test/"), "b");
}

#[test]
fn hosts_shared_before_the_upgrade_stay_shared() {
    let mut cluster = Cluster::new(false);
    cluster.apply("a/web", "shop.test", "/a");
    cluster.apply("b/web", "shop.test", "/b");
    cluster.apply("c/fallback", "", "/");
    cluster.share("");
    cluster.apply("b/more", "shop.test", "/more");
    cluster.apply("d/web", "shop.test", "/d");
    cluster.apply("d/fallback", "", "/d");
    assert_eq!(["a", "b", "more", "d"].map(|path| cluster.get(&format!("shop.test/{path}"))), ["a", "b", "b", "c"]);
}

#[test]
fn a_shared_wildcard_still_covers_the_hosts_below_it() {
    let mut cluster = Cluster::new(true);
    cluster.share("*.apps.test: b");
    cluster.apply("a/web", "*.apps.test", "/");
    cluster.apply("b/web", "x.apps.test", "/b");
    assert_eq!(cluster.get("x.apps.test/other"), "a");
    assert_eq!(cluster.certificates("x.apps.test"), ["b", "a"]);
}

#[test]
fn a_namespace_over_its_regex_budget_affects_only_itself() {
    let mut cluster = Cluster::new(true);
    for object in 0..4 {
        let paths: Vec<String> = (0..45).map(|path| format!("/{object}/{path}/(?:[0-9]{{700}})?")).collect();
        cluster.write(&format!("b/web{object}"), "b.test", &paths);
    }
    cluster.apply("b/rest", "b.test", "/");
    cluster.apply("a/web", "a.test", "/x/.*");
    let table = cluster.table();
    let outcomes = ["b.test/0/1/", "b.test/3/1/", "b.test/x", "a.test/x/"].map(|url| outcome(&table, url));
    assert_eq!(outcomes, ["b", "503", "b", "a"]);
    assert!(cluster.registry.allowed(&key("b/web3")).expect("the Ingress").1.over_budget);
}

#[test]
fn stored_claim_format_is_stable() {
    let sample = r#"[{"host":"**.a.test","claimant":{"namespace":"n","gateway":{"namespace":"n","name":"g"},"listener":true}},{"legacy":true,"parents":["p"]}]"#;
    let read: (Claim, Grant) = serde_json::from_str(sample).expect("the sample");
    assert_eq!(serde_json::to_string(&read).expect("JSON"), sample);
}

impl Cluster {
    /// Applies an Ingress for `host` whose certificate is for `tls_host`. An empty `tls_host` means no certificate.
    fn apply_with_tls(&mut self, id: &str, host: &str, tls_host: &str) {
        let key = key(id);
        let namespace = &key.name.namespace;
        let backend = json!({ "service": { "name": namespace, "port": { "number": 80 } } });
        let secret = if tls_host.is_empty() { "" } else { namespace };
        let object = json!({
            "metadata": { "namespace": namespace, "creationTimestamp": if namespace == "b" { "2020" } else { "2026" } },
            "spec": {
                "tls": [{ "hosts": [tls_host], "secretName": secret }],
                "rules": [{ "host": host, "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } }],
            },
        });

        self.revision += 1;
        self.registry.set(key, Some(ingress::read(&object).source), self.revision);
        self.store();
    }
}

#[test]
fn a_wildcard_certificate_reserves_no_hosts_and_stays_in_its_namespace() {
    const WILDCARD: &str = "*.home.test";

    // Namespace a has the wildcard certificate and a rule for `first`. The last columns describe b.home.test.
    for (first, second, second_tls, shared, backend, certificates) in [
        ("a.home.test", "b.home.test", WILDCARD, "", "b", "b"),
        ("a.home.test", "b.home.test", "b.home.test", "", "b", "b"),
        ("a.home.test", "b.home.test", "", "", "b", ""),
        ("a.home.test", "b.home.test", "", "*.home.test: b", "b", "a"),
        ("a.home.test", "a.home.test", WILDCARD, "", "404", "a"),
        ("a.home.test", WILDCARD, WILDCARD, "", "404", "a"),
        (WILDCARD, "b.home.test", WILDCARD, "", "a", "a"),
        ("", "b.home.test", WILDCARD, "", "a", "a"),
    ] {
        let mut cluster = Cluster::new(true);
        cluster.share(shared);
        cluster.apply_with_tls("a/web", first, WILDCARD);
        cluster.apply_with_tls("b/web", second, second_tls);

        let case = format!("{first:?}, then {second:?} with {second_tls:?}, shared {shared:?}");
        assert_eq!(cluster.get("b.home.test/"), backend, "{case}");
        assert_eq!(cluster.certificates("b.home.test").join(" "), certificates, "{case}");
        assert_eq!(cluster.get("a.home.test/"), "a", "{case}");
        assert_eq!(cluster.certificates("a.home.test"), ["a"], "{case}");

        let (_, rejection) = cluster.registry.allowed(&key("b/web")).expect("b's Ingress");
        assert_eq!(rejection.hosts.is_empty(), backend == "b", "{case}");
    }
}

#[test]
fn a_wildcard_rule_in_another_ingress_still_reserves_its_hosts() {
    let mut cluster = Cluster::new(true);
    cluster.apply_with_tls("a/web", "a.home.test", "*.home.test");
    cluster.apply_with_tls("a/rest", "*.home.test", "");
    cluster.apply_with_tls("b/web", "b.home.test", "*.home.test");

    assert_eq!(cluster.get("b.home.test/"), "a");
}
