//! A node with capped memory survives the largest legal input for everything that it evaluates, and rejects input that is
//! just over a limit. Set `LIMITS_SEED` to generate other inputs.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Access, Cluster, Connection, SeededRng, eventually, step};
use serde_json::{Value, json};

/// The node's memory cap.
const MEMORY_BYTES: u64 = 1 << 30;

/// Longer than the server's own request timeout.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The maximum length of a PromQL or LogQL query.
const QUERY_BYTES: usize = 16 << 10;

const JSON: &str = "application/json";
const PROMETHEUS: &str = "/mesh/prometheus/api/v1";
const LOKI: &str = "/mesh/loki/api/v1";

/// The status codes for a valid query. It either returns a result or reaches a limit on work, memory or time.
const EVALUATED: &[u16] = &[200, 422, 503];

/// The administrator's client.
struct Client(Access);

impl Client {
    /// Sends a request and checks that the response has one of the `codes` and contains `text`.
    fn expect(&self, request: &str, (media, body): (&str, &str), codes: &[u16], text: &str) -> Result<()> {
        let (method, path) = request.split_once(' ').unwrap_or(("GET", request));
        let response =
            Connection::open(&self.0, self.0.server, TIMEOUT)?.request(method, path, media, body.as_bytes())?;
        let code = response.code;
        let found = String::from_utf8_lossy(&response.body);
        ensure!(codes.contains(&code) && found.contains(text), "{request:.100} {body:.200}: {code} {found:.400}");
        Ok(())
    }

    fn create(&self, path: &str, object: &Value, codes: &[u16], text: &str) -> Result<()> {
        self.expect(&format!("POST {path}"), (JSON, &object.to_string()), codes, text)
    }

    /// Evaluates a query at `steps` instants, a second apart.
    fn query(&self, api: &str, query: &str, steps: i64, codes: &[u16], text: &str) -> Result<()> {
        let end = jiff::Timestamp::now().as_second() + 1;
        let form = format!("query={}&start={}&end={end}&step=1", encoded(query), end - steps + 1);
        self.expect(&format!("POST {api}/query_range"), ("application/x-www-form-urlencoded", &form), codes, text)
    }

    /// Defines a namespaced kind in `group`, with this schema.
    fn define(&self, group: &str, kind: &str, schema: &Value, codes: &[u16]) -> Result<()> {
        let plural = format!("{}s", kind.to_lowercase());
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } });
        let names = json!({ "plural": plural, "kind": kind });
        let spec = json!({ "group": group, "scope": "Namespaced", "names": names, "versions": [version] });
        let definition = json!({ "metadata": { "name": format!("{plural}.{group}") }, "spec": spec });
        self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition, codes, "")?;
        if !codes.contains(&201) {
            return Ok(());
        }
        let list = format!("/apis/{group}/v1/{plural}");
        eventually("the kind to be served", Duration::from_secs(20), || self.expect(&list, (JSON, ""), &[200], ""))
    }
}

fn encoded(text: &str) -> String {
    text.bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}

/// Wraps `leaf` in `depth` randomly chosen templates, in which `@` stands for the inner expression. Stops before the
/// result is longer than `bytes`.
fn nested(rng: &mut SeededRng, leaf: &str, templates: &[&str], depth: usize, bytes: usize) -> String {
    let wrap = |inner: String, _| {
        Some(rng.pick(templates).replace('@', &inner)).filter(|text| text.len() <= bytes).unwrap_or(inner)
    };
    (0..depth).fold(leaf.to_owned(), wrap)
}

fn padded(text: &str, bytes: usize) -> String {
    format!("{text}{}", " ".repeat(bytes - text.len()))
}

/// Templates that each add one level of nesting, and grow the labels, the steps or the work.
const GROWING: [&[&str]; 3] = [
    &[r#"label_join(@,"a","-","a","a","a")"#, r#"label_replace(@,"a","$0$0$0x","a",".*")"#],
    &["sum(@)", "abs(@)", "topk(9,@)", "max_over_time(@[1h:1s])"],
    &["quantile_over_time(0.5,@[10d:1s])", "last_over_time(@[300y:1ms])", "sort(@)"],
];

fn promql(client: &Client, rng: &mut SeededRng) -> Result<()> {
    for templates in GROWING {
        let query = padded(&nested(rng, "vector(1)", templates, 48, QUERY_BYTES), QUERY_BYTES);
        client.query(PROMETHEUS, &query, *rng.pick(&[1, 11_000]), EVALUATED, "")?;
    }
    // Close to the memory limit, in intermediate results and in the response.
    let series = |count: usize, value: &str| {
        let all: Vec<String> =
            (0..count).map(|at| format!(r#"label_replace(vector({value}),"a","{at}","","")"#)).collect();
        all.join(" or ")
    };
    client.query(PROMETHEUS, &format!("count_over_time(({})[1d:1s])", series(40, "1")), 1, &[200], "86400")?;
    client.query(PROMETHEUS, &series(101, "1e300"), 11_000, &[422], "MiB of memory")?;
    client.query(PROMETHEUS, &padded("1", QUERY_BYTES + 1), 1, &[400], "16384 bytes")?;
    client.query(PROMETHEUS, &nested(rng, "vector(1)", &["abs(@)"], 49, QUERY_BYTES), 1, &[400], "more than 50")?;
    client.query(PROMETHEUS, &series(102, "1"), 1, &[400], "100 operators")?;
    client.query(PROMETHEUS, "1", 11_001, &[400], "11000 points")
}

fn logql(client: &Client, rng: &mut SeededRng) -> Result<()> {
    let events = "/api/v1/namespaces/default/events";
    for number in 0..200 {
        let about = json!({ "kind": "Pod", "namespace": "default", "name": format!("p{number}") });
        client.create(events, &json!({ "metadata": { "generateName": "e" }, "involvedObject": about }), &[201], "")?;
    }
    let count = r#"count_over_time({job="events",namespace="default",kind="Pod"}[1d])"#;
    client.query(LOKI, &format!("sum({})", [count; 10].join("+")), 1000, &[200], r#""2000"]"#)?;
    client.query(LOKI, count, 11_000, &[400], "too many values")?;
    client.query(LOKI, &[count; 11].join("+"), 1, &[400], "more than 10 counts")?;
    let joined = nested(rng, count, GROWING[0], 48, QUERY_BYTES);
    client.query(LOKI, &joined, 1, &[400], "label value of more than 4096 bytes")?;
    let mut filters = |count: usize, pattern: &str| {
        let filters: String = (0..count).map(|at| format!(" !~ `{pattern}{at}x{}`", rng.below(1000))).collect();
        format!(r#"{{job="events"}}{filters}"#)
    };
    client.query(LOKI, &padded(&filters(64, "a.*b"), QUERY_BYTES), 3600, &[200], "streams")?;
    client.query(LOKI, &filters(65, "a"), 3600, &[400], "64 conditions")?;
    client.query(LOKI, &filters(4, &"(a?)".repeat(1000)), 3600, &[400], "MiB of compiled regular expressions")?;
    client.query(LOKI, &padded(&filters(1, "a"), QUERY_BYTES + 1), 3600, &[400], "16384 bytes")
}

fn recording_rules(client: &Client, rng: &mut SeededRng) -> Result<()> {
    let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    client.define("monitoring.coreos.com", "PrometheusRule", &schema, &[201])?;
    let mut rules = vec![json!({ "record": "long:0", "expr": format!("1{}", "[1:]".repeat(100_000)) })];
    for level in 0..8 {
        let next = |name: &str| if level < 7 { format!("{name}:{}", level + 1) } else { "vector(1)".to_owned() };
        let mut add =
            |name: &str, expr: String| rules.push(json!({ "record": format!("{name}:{level}"), "expr": expr }));
        add(
            "legal",
            padded(&nested(rng, &next("legal"), &["abs(@)", "sum(@)", "ceil(@)"], 30, QUERY_BYTES), QUERY_BYTES),
        );
        add("deep", nested(rng, &next("deep"), &["abs(@)", "sum(@)"], 48, QUERY_BYTES));
        add("wide", vec![next("wide"); 10].join("+"));
    }
    let object = json!({
        "apiVersion": "monitoring.coreos.com/v1", "kind": "PrometheusRule", "metadata": { "name": "r" },
        "spec": { "groups": [{ "rules": rules }] },
    });
    client.create("/apis/monitoring.coreos.com/v1/namespaces/default/prometheusrules", &object, &[201], "")?;
    let expected = [
        ("legal:0", r#""1"]"#),
        ("long:0", "262144 bytes"),
        ("deep:0", "256 levels deep"),
        ("wide:0", "more than 500 rules"),
    ];
    expected.into_iter().try_for_each(|(name, text)| client.query(PROMETHEUS, name, 1, &[200], text))
}

fn json_patches(client: &Client, rng: &mut SeededRng) -> Result<()> {
    let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    client.define("example.com", "Blob", &schema, &[201])?;
    let blobs = "/apis/example.com/v1/namespaces/default/blobs";
    let payload = json!({ "list": vec![0; 1000], "tree": { "leaf": "x".repeat(1000) } });
    let blob =
        json!({ "apiVersion": "example.com/v1", "kind": "Blob", "metadata": { "name": "b" }, "payload": payload });
    client.create(blobs, &blob, &[201], "")?;
    let patch = |operations: Vec<Value>, codes: &[u16]| {
        let body = Value::from(operations).to_string();
        client.expect(&format!("PATCH {blobs}/b"), ("application/json-patch+json", &body), codes, "")
    };
    let mut moves = |count: usize| -> Vec<Value> {
        let mut item = || format!("/payload/list/{}", rng.below(999));
        (0..count).map(|_| json!({ "op": "move", "from": item(), "path": item() })).collect()
    };
    patch(moves(10_000), &[200])?;
    patch(moves(10_001), &[413])?;
    let doubling = |at: usize| json!({ "op": "copy", "from": "/payload/tree", "path": format!("/payload/tree/{at}") });
    patch((0..10_000).map(doubling).collect(), &[400, 413, 422])?;
    // The object and `payload` are two levels, and 100 are allowed.
    let deep = |levels: usize| {
        vec![
            json!({ "op": "add", "path": "/payload/deep", "value": (0..levels).fold(json!(0), |inner, _| json!([inner])) }),
        ]
    };
    patch(deep(97), &[200])?;
    patch(deep(100), &[400, 413, 422])?;
    client.expect(blobs, (JSON, ""), &[200], "deep")
}

fn label_selectors(client: &Client, rng: &mut SeededRng) -> Result<()> {
    let mut list = |requirements: usize, codes: &[u16]| {
        let requirement = |key: usize| {
            let values: Vec<String> = (0..50).map(|_| rng.below(10_000).to_string()).collect();
            format!("k{key} notin ({})", values.join(","))
        };
        let selector = (0..requirements).map(requirement).collect::<Vec<_>>().join(",");
        client.expect(&format!("/api/v1/events?labelSelector={}", encoded(&selector)), (JSON, ""), codes, "")
    };
    list(100, &[200])?;
    list(101, &[400])
}

fn cel(client: &Client, rng: &mut SeededRng) -> Result<()> {
    let rule = |rule: &str| {
        let spec = json!({ "type": "object", "x-kubernetes-validations": [{ "rule": rule }] });
        json!({ "type": "object", "properties": { "spec": spec } })
    };
    let deepest = nested(rng, "true", &["(@)", "(@ && true)", "(false || @)"], 90, usize::MAX);
    client.define("example.com", "Deep", &rule(&padded(&deepest, 100_000)), &[201])?;
    let deep = json!({ "apiVersion": "example.com/v1", "kind": "Deep", "metadata": { "name": "d" }, "spec": {} });
    client.create("/apis/example.com/v1/namespaces/default/deeps", &deep, &[201], "")?;
    client.define("example.com", "Deeper", &rule(&nested(rng, "true", &["(@)"], 101, usize::MAX)), &[422])?;
    client.define("example.com", "Longer", &rule(&padded("true", 100_001)), &[422])?;
    // An admission policy has no cost estimate, so only the limit on its evaluation stops this exponential growth.
    let growing = ["@.map(a,a+a+a+a+a+a+a+a+a+a)", "@.map(a,a+a+a+a)"];
    let exponential = nested(rng, &format!("['{}']", "x".repeat(5000)), &growing, 20, usize::MAX);
    let resources =
        json!([{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["podtemplates"] }]);
    let validations = json!([{ "expression": format!("{exponential}[0].size() > 0") }]);
    let group = "/apis/admissionregistration.k8s.io/v1";
    let metadata = json!({ "name": "p" });
    let spec = json!({ "matchConstraints": { "resourceRules": resources }, "validations": validations });
    client.create(
        &format!("{group}/validatingadmissionpolicies"),
        &json!({ "metadata": metadata, "spec": spec }),
        &[201],
        "",
    )?;
    let binding = json!({ "metadata": metadata, "spec": { "policyName": "p", "validationActions": ["Deny"] } });
    client.create(&format!("{group}/validatingadmissionpolicybindings"), &binding, &[201], "")?;
    let template =
        json!({ "metadata": metadata, "template": { "spec": { "containers": [{ "name": "c", "image": "i" }] } } });
    eventually("the policy to be enforced", Duration::from_secs(20), || {
        client.create("/api/v1/namespaces/default/podtemplates?dryRun=All", &template, &[403, 422], "cost")
    })
}

/// Sends the inputs for one language.
type Inputs = fn(&Client, &mut SeededRng) -> Result<()>;

const INPUTS: [(&str, Inputs); 6] = [
    ("PromQL", promql),
    ("LogQL", logql),
    ("recording rules", recording_rules),
    ("JSON patches", json_patches),
    ("label selectors", label_selectors),
    ("CEL", cel),
];

#[test]
fn the_largest_inputs_do_not_stop_a_node() {
    let seed = std::env::var("LIMITS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let cluster = Cluster::start(1).unwrap();
    let node = &cluster.nodes[0];
    node.limit_memory(MEMORY_BYTES).unwrap();
    let client = Client(Access::new(&std::fs::read_to_string(cluster.kubeconfig(node)).unwrap()).unwrap());

    for (name, send) in INPUTS {
        step(&format!("{name}, seed {seed}"), || send(&client, &mut SeededRng::new(seed)));
        step(&format!("the node accepts writes after {name}"), || {
            let object = json!({ "metadata": { "generateName": "alive-" } });
            client.create("/api/v1/namespaces/default/configmaps", &object, &[201], "alive-")
        });
    }
}
