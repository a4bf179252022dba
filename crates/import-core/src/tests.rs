//! Fixtures, and a target that executes a plan's steps.

mod addresses;
mod dependencies;
mod edits;
mod handover;
mod review;
mod selection;
mod volumes;
mod workloads;

use api::catalog::Catalog;
use api::meta;
use api_json::{Value, json};

use crate::object::merge;
use crate::{Action, Finding, ObjectId, Options, Plan, Severity, Stage};

/// Builds an object from `Kind/namespace/name` and YAML. Its UID is that name.
fn object(id: &str, yaml: &str) -> Value {
    let (kind, rest) = id.split_once('/').unwrap();
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    let api_version = Catalog::built_in().kinds().find(|known| known.kind() == kind).map(|known| known.api_version());

    let metadata = json!({ "namespace": namespace, "name": name, "uid": id });
    with(json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata }), yaml)
}

fn with(mut object: Value, yaml: &str) -> Value {
    merge(&mut object, api::yaml::parse(format!("{{{yaml}}}").as_bytes(), None).unwrap().0);
    object
}

fn owned(mut object: Value, owner: &Value) -> Value {
    object["metadata"]["ownerReferences"] = json!([{
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": meta::name(owner),
        "uid": meta::uid(owner),
        "controller": true,
    }]);
    object
}

/// Builds a workload whose pods have the label `app=NAME`.
fn workload(id: &str, image: &str) -> Value {
    let mut workload = object(id, "");
    workload["spec"]["template"] = json!({
        "metadata": { "labels": { "app": meta::name(&workload) } },
        "spec": { "containers": [{ "name": "main", "image": image }] },
    });
    workload
}

/// Returns a workload and one ready pod of it on the node `old`. `spec` is added to the pod's spec.
fn running(id: &str, spec: &str) -> Vec<Value> {
    let workload = with(workload(id, "app"), &format!("spec: {{template: {{spec: {{{spec}}}}}}}"));
    vec![pod_of(&workload, 0), workload]
}

fn pod_of(workload: &Value, ordinal: usize) -> Value {
    let id = format!("Pod/{}/{}-{ordinal}", meta::namespace(workload), meta::name(workload));
    let mut pod = object(&id, "spec: {nodeName: old}, status: {phase: Running}");
    merge(&mut pod, workload["spec"]["template"].clone());
    owned(with(pod, "status: {conditions: [{type: Ready, status: 'True'}]}"), workload)
}

/// Returns the claim `a/NAME` and its volume.
fn claim(name: &str, source: &str) -> Vec<Value> {
    let spec = format!("spec: {{claimRef: {{namespace: a, name: {name}}}, {source}}}");
    vec![
        object(&format!("PersistentVolume/{name}"), &spec),
        object(&format!("PersistentVolumeClaim/a/{name}"), &format!("spec: {{volumeName: {name}}}")),
    ]
}

/// Returns `Database/a/db`, its definition, and its operator in the namespace `b`.
fn database() -> Vec<Value> {
    let binding =
        "subjects: [{kind: ServiceAccount, namespace: b, name: default}], roleRef: {kind: ClusterRole, name: r}";
    vec![
        object("Database/a/db", "apiVersion: a.test/v1"),
        definition("a.test", "Database", "databases"),
        workload("Deployment/b/operator", "operator"),
        object("ClusterRole/r", "rules: [{apiGroups: [a.test], resources: [databases/status], verbs: [update]}]"),
        object("ClusterRoleBinding/r", binding),
    ]
}

/// Returns a webhook for new pods, and its Service, which selects `Deployment/b/hook`.
fn webhook(fields: &str) -> Vec<Value> {
    let rules = "rules: [{apiGroups: [''], resources: [pods], operations: [CREATE]}]";
    let entry = with(with(json!({}), rules), "clientConfig: {service: {namespace: b, name: hook}}");

    let mut configuration = object("MutatingWebhookConfiguration/hook", "");
    configuration["webhooks"] = json!([with(entry, fields)]);
    vec![configuration, object("Service/b/hook", "spec: {selector: {app: hook}}")]
}

fn node(name: &str) -> Value {
    let mut node = object(&format!("Node/{name}"), "status: {conditions: [{type: Ready, status: 'True'}]}");
    node["metadata"]["labels"] = json!({ "kubernetes.io/hostname": name });
    with(node, "status: {allocatable: {cpu: '2', memory: 4Gi, pods: '110'}}")
}

fn definition(group: &str, kind: &str, plural: &str) -> Value {
    let mut definition = object(&format!("CustomResourceDefinition/{plural}.{group}"), "");
    definition["spec"] = json!({
        "group": group,
        "scope": if kind.ends_with("Class") { "Cluster" } else { "Namespaced" },
        "names": { "kind": kind, "plural": plural },
        "versions": [{
            "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
            "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
        }],
    });
    definition
}

#[track_caller]
fn assert_finding(findings: &[Finding], severity: Severity, text: &str) {
    let matches = |finding: &Finding| finding.severity == severity && finding.message.contains(text);
    assert!(findings.iter().any(matches), "no {severity:?} with {text:?} in {findings:#?}");
}

fn moves(plan: &Plan, id: &str) -> bool {
    plan.moves.iter().any(|moved| moved.to_string() == id)
}

struct Clusters {
    source: Vec<Value>,
    target: Vec<Value>,
    options: Options,
}

impl Clusters {
    fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut source = Vec::from(["Namespace/kube-system", "Namespace/a", "Namespace/b"].map(|id| object(id, "")));
        source.push(node("old"));
        source.extend(objects);

        let target = vec![
            object("Namespace/kube-system", "metadata: {uid: target}"),
            object("ServiceCIDR/kubernetes", "spec: {cidrs: [10.43.0.0/16]}"),
            object("IngressClass/mesh", "spec: {controller: mesh.dev/ingress}"),
            node("new"),
        ];
        Self { source, target, options: Options::default() }
    }

    fn only(mut self, namespace: &str) -> Self {
        self.options.namespaces = [namespace.to_owned()].into();
        self
    }

    fn plan(&self) -> Plan {
        crate::plan(&self.source, &self.target, &self.options)
    }

    /// Plans, and executes the stages up to `last`.
    fn run(&mut self, last: Stage) -> Plan {
        let plan = self.plan();
        assert!(!plan.is_blocked(), "{:#?}", plan.findings);

        for step in plan.steps.iter().filter(|step| step.stage <= last) {
            self.execute(&step.resource.id, &step.action);
        }
        plan
    }

    fn execute(&mut self, id: &ObjectId, action: &Action) {
        let index = self.target.iter().position(|object| ObjectId::of(object) == *id);

        match action {
            Action::Create(object) if index.is_none() => {
                assert!(meta::owner_references(object).is_empty(), "{id} would be collected");
                self.target.push(with(object.clone(), &format!("metadata: {{uid: 'new {id}'}}")));
            }
            Action::Patch(patch) | Action::PatchStatus(patch) => merge(&mut self.target[index.unwrap()], patch.clone()),
            Action::SetOwners(owners) => {
                let uids =
                    owners.iter().map(|owner| json!({ "uid": meta::uid(self.get(&owner.resource.to_string())) }));
                self.target[index.unwrap()]["metadata"]["ownerReferences"] = uids.collect();
            }
            _ => assert!(index.is_some(), "{id} does not exist"),
        }
    }

    /// Returns an object of the target, or null.
    fn get(&self, id: &str) -> &Value {
        self.target.iter().find(|object| ObjectId::of(object).to_string() == id).unwrap_or(&Value::Null)
    }
}
