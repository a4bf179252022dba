//! The default FlowSchemas and priority levels.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/#defaults>.

use api_json::{Value, json};

/// The name of the unlimited priority level and of its FlowSchema.
pub const EXEMPT: &str = "exempt";

/// The name of the fallback priority level and of its FlowSchema.
pub const CATCH_ALL: &str = "catch-all";

/// The subjects that a rule matches.
enum SubjectMatch {
    Groups(&'static [&'static str]),
    Users(&'static [&'static str]),
    /// ServiceAccounts of `kube-system`.
    System(&'static [&'static str]),
}

/// The requests that a rule matches.
enum RequestMatch {
    /// All requests.
    All,
    /// GET requests for these non-resource URLs.
    Paths(&'static [&'static str]),
    /// Verbs, API group, resources, and whether cluster-scoped requests match.
    Resources(&'static [&'static str], &'static str, &'static [&'static str], bool),
}

/// A FlowSchema: name, priority level, precedence, distinguisher method, subjects and rules.
struct Schema(&'static str, &'static str, i64, &'static str, &'static [SubjectMatch], &'static [RequestMatch]);

const ALL_USERS: SubjectMatch = SubjectMatch::Groups(&["system:unauthenticated", "system:authenticated"]);

const ELECTION: &[&str] = &["get", "create", "update"];

const SCHEMAS: &[Schema] = &[
    Schema(EXEMPT, EXEMPT, 1, "", &[SubjectMatch::Groups(&["system:masters"])], &[RequestMatch::All]),
    Schema("probes", EXEMPT, 2, "", &[ALL_USERS], &[RequestMatch::Paths(&["/healthz", "/readyz", "/livez"])]),
    Schema(
        "system-leader-election",
        "leader-election",
        100,
        "ByUser",
        &[
            SubjectMatch::Users(&["system:kube-controller-manager", "system:kube-scheduler"]),
            SubjectMatch::System(&["*"]),
        ],
        &[RequestMatch::Resources(ELECTION, "coordination.k8s.io", &["leases"], false)],
    ),
    Schema(
        "system-node-high",
        "node-high",
        400,
        "ByUser",
        &[SubjectMatch::Groups(&["system:nodes"])],
        &[
            RequestMatch::Resources(&["*"], "", &["nodes", "nodes/status"], true),
            RequestMatch::Resources(&["*"], "coordination.k8s.io", &["leases"], false),
        ],
    ),
    Schema("system-nodes", "system", 500, "ByUser", &[SubjectMatch::Groups(&["system:nodes"])], &[RequestMatch::All]),
    Schema(
        "kube-controller-manager",
        "workload-high",
        800,
        "ByNamespace",
        &[SubjectMatch::Users(&["system:kube-controller-manager"])],
        &[RequestMatch::All],
    ),
    Schema(
        "kube-scheduler",
        "workload-high",
        800,
        "ByNamespace",
        &[SubjectMatch::Users(&["system:kube-scheduler"])],
        &[RequestMatch::All],
    ),
    Schema(
        "kube-system-service-accounts",
        "workload-high",
        900,
        "ByNamespace",
        &[SubjectMatch::System(&["*"])],
        &[RequestMatch::All],
    ),
    Schema(
        "service-accounts",
        "workload-low",
        9000,
        "ByUser",
        &[SubjectMatch::Groups(&["system:serviceaccounts"])],
        &[RequestMatch::All],
    ),
    Schema("global-default", "global-default", 9900, "ByUser", &[ALL_USERS], &[RequestMatch::All]),
    Schema(CATCH_ALL, CATCH_ALL, 10_000, "ByUser", &[ALL_USERS], &[RequestMatch::All]),
];

/// Limited priority levels: name, shares, lendable percent, queues and hand size. With 0 queues, excess requests are
/// rejected.
const LEVELS: &[(&str, i64, i64, i64, i64)] = &[
    (CATCH_ALL, 5, 0, 0, 0),
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

/// The `queueLengthLimit` of the default levels.
const QUEUE_LENGTH: i64 = 50;

/// The annotation that marks an object whose spec is reset to the default automatically.
pub const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

/// Returns whether an object of this name must exist with its default spec.
#[must_use]
pub fn is_mandatory(name: &str) -> bool {
    [EXEMPT, CATCH_ALL].contains(&name)
}

/// Returns the default FlowSchemas.
pub fn schemas() -> impl Iterator<Item = Value> {
    SCHEMAS.iter().map(Schema::object)
}

/// Returns the default priority levels.
pub fn levels() -> impl Iterator<Item = Value> {
    let exempt = json!({ "type": "Exempt", "exempt": { "nominalConcurrencyShares": 0, "lendablePercent": 0 } });
    let limited = LEVELS.iter().map(|(name, shares, lendable_percent, queues, hand_size)| {
        let response = match queues {
            0 => json!({ "type": "Reject" }),
            _ => {
                let queuing = json!({ "queues": queues, "handSize": hand_size, "queueLengthLimit": QUEUE_LENGTH });
                json!({ "type": "Queue", "queuing": queuing })
            }
        };
        let limited = json!({
            "nominalConcurrencyShares": shares, "lendablePercent": lendable_percent, "limitResponse": response,
        });
        object(name, json!({ "type": "Limited", "limited": limited }))
    });

    std::iter::once(object(EXEMPT, exempt)).chain(limited)
}

/// Returns the default FlowSchema of this name.
pub(super) fn schema(name: &str) -> Option<Value> {
    schemas().find(|one| one["metadata"]["name"] == name)
}

/// Returns the default priority level of this name.
pub(super) fn level(name: &str) -> Option<Value> {
    levels().find(|one| one["metadata"]["name"] == name)
}

fn object(name: &str, spec: Value) -> Value {
    json!({ "metadata": { "name": name, "annotations": { (AUTO_UPDATE): "true" } }, "spec": spec })
}

impl Schema {
    fn object(&self) -> Value {
        let Self(name, level, precedence, distinguisher, matched_subjects, requests) = self;
        let subjects: Vec<Value> = matched_subjects.iter().flat_map(SubjectMatch::subjects).collect();
        let mut rule = json!({ "subjects": subjects });
        for one in *requests {
            one.add(&mut rule);
        }

        let mut spec = json!({
            "priorityLevelConfiguration": { "name": level }, "matchingPrecedence": precedence, "rules": [rule],
        });
        if !distinguisher.is_empty() {
            spec["distinguisherMethod"] = json!({ "type": distinguisher });
        }

        object(name, spec)
    }
}

impl SubjectMatch {
    fn subjects(&self) -> Vec<Value> {
        match self {
            Self::Groups(names) => {
                names.iter().map(|name| json!({ "kind": "Group", "group": { "name": name } })).collect()
            }
            Self::Users(names) => {
                names.iter().map(|name| json!({ "kind": "User", "user": { "name": name } })).collect()
            }
            Self::System(names) => {
                let account = |name| json!({ "name": name, "namespace": "kube-system" });
                names.iter().map(|name| json!({ "kind": "ServiceAccount", "serviceAccount": account(name) })).collect()
            }
        }
    }
}

impl RequestMatch {
    /// Appends these requests to the `resourceRules` or `nonResourceRules` of a FlowSchema's rule.
    fn add(&self, rule: &mut Value) {
        let mut put = |field: &str, one: Value| match rule.get_mut(field).and_then(Value::as_array_mut) {
            Some(all) => all.push(one),
            None => rule[field] = json!([one]),
        };
        let resources = |verbs: &[&str], group: &str, resources: &[&str], cluster_scope: bool| {
            let mut one = json!({ "verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"] });
            if cluster_scope {
                one["clusterScope"] = true.into();
            }
            one
        };

        match self {
            Self::All => {
                put("resourceRules", resources(&["*"], "*", &["*"], true));
                put("nonResourceRules", json!({ "verbs": ["*"], "nonResourceURLs": ["*"] }));
            }
            Self::Paths(paths) => put("nonResourceRules", json!({ "verbs": ["get"], "nonResourceURLs": paths })),
            Self::Resources(verbs, group, names, cluster_scope) => {
                put("resourceRules", resources(verbs, group, names, *cluster_scope))
            }
        }
    }
}
