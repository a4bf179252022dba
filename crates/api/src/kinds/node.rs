//! Node. Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/node-v1/>.

use api_json::{Value, json};

mod validate;

use super::columns::{AGE, NAME, NONE, UNKNOWN};
use super::read::{carry_over, entries, is_true, items, text};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource,
    writable,
};
use crate::{address, condition};

/// The annotation that holds the ID of the cluster member behind a Node.
pub const MEMBER_ID: &str = "mesh.dev/node-id";

/// A Node label that only administrators set. If any node has it as `true`, only those store backups. `false` excludes
/// a node.
pub const BACKUP_TARGET: &str = "local.mesh.dev/backup-target";

/// The annotation on a Node that a cloud-controller-manager manages.
pub const CLOUD_PROVIDER: &str = "mesh.dev/cloud-provider";

/// Core v1 Node.
pub static NODE: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Node",
    list_kind: "NodeList",
    plural: "nodes",
    singular: "node",
    short_names: &["no"],
    categories: &[],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[Subresource::proxy("NodeProxyOptions"), STATUS],
    type_name: "io.k8s.api.core.v1.Node",
    storage: Some(Storage { prefix: "core/nodes", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[SelectableField {
        label: "spec.unschedulable",
        stored: "spec.unschedulable",
        pointers: &["/spec/unschedulable"],
        default: "false",
    }],
    indexes: OWNER_INDEXES,
    columns: &[
        NAME,
        Column::text("Status", "Whether the node is ready and schedulable.", 0, |object, _| status(object).into()),
        Column::text("Roles", "The roles from the node's labels.", 0, |object, _| roles(object).into()),
        AGE,
        Column::text("Version", "The kubelet version.", 0, |object, _| text(object, KUBELET_VERSION).into()),
        Column::text("Internal-IP", "First internal address.", 1, |object, _| address(object, "InternalIP").into()),
        Column::text("External-IP", "First external address.", 1, |object, _| address(object, "ExternalIP").into()),
        Column::text("OS-Image", "Operating system.", 1, |object, _| {
            or_unknown(text(object, "/status/nodeInfo/osImage"))
        }),
        Column::text("Kernel-Version", "Kernel.", 1, |object, _| {
            or_unknown(text(object, "/status/nodeInfo/kernelVersion"))
        }),
        Column::text("Container-Runtime", "Container runtime.", 1, |object, _| {
            or_unknown(text(object, "/status/nodeInfo/containerRuntimeVersion"))
        }),
    ],
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        validate: validate::node,
        validate_ratcheted: validate::alpha_annotations,
        validate_update: validate::update,
        warnings,
        warns_on_update: |_, _| true,
        ..Hooks::NONE
    },
});

fn warnings(node: &Value) -> Vec<String> {
    let deprecated = [
        ("configSource", "the feature is removed"),
        ("externalID", "this field is deprecated, and is unused by Kubernetes"),
    ];
    let present = deprecated.iter().filter(|(field, _)| node.pointer(&format!("/spec/{field}")).is_some());
    let mut messages: Vec<String> = present.map(|(field, why)| format!("spec.{field}: {why}")).collect();

    for (index, range) in items(node, "/spec/podCIDRs").iter().enumerate() {
        let non_canonical = address::non_canonical_cidr_warning(range.as_str().unwrap_or_default());
        messages.extend(non_canonical.map(|why| format!("spec.podCIDRs[{index}]: {why}")));
    }

    messages
}

const KUBELET_VERSION: &str = "/status/nodeInfo/kubeletVersion";

const STATUS: Subresource = Subresource {
    complete: drop_config,
    ..Subresource::status("Node", "io.k8s.api.core.v1.Node", writable::STATUS_AND_METADATA)
};

/// Prefix of labels that name a role.
const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

/// Label whose value names a role.
const ROLE_LABEL: &str = "kubernetes.io/role";

fn status(node: &Value) -> String {
    let word = match condition::of(node, "Ready").map(|ready| text(ready, "/status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    let cordon = if is_true(node, "/spec/unschedulable") { ",SchedulingDisabled" } else { "" };
    format!("{word}{cordon}")
}

fn roles(node: &Value) -> String {
    let mut roles: Vec<&str> = entries(node, "/metadata/labels").filter_map(role).collect();
    roles.sort_unstable();
    roles.dedup();
    if roles.is_empty() { NONE.to_owned() } else { roles.join(",") }
}

fn role<'a>((label, value): (&'a str, &'a Value)) -> Option<&'a str> {
    let named = label.strip_prefix(ROLE_PREFIX);
    let valued = (label == ROLE_LABEL).then(|| value.as_str().unwrap_or_default());
    named.or(valued).filter(|role| !role.is_empty())
}

fn address(node: &Value, kind: &str) -> String {
    let found = items(node, "/status/addresses").iter().find(|address| text(address, "/type") == kind);
    found.map_or(NONE, |address| text(address, "/address")).to_owned()
}

fn or_unknown(value: &str) -> Value {
    if value.is_empty() { UNKNOWN } else { value }.into()
}

/// Fills in `podCIDR` from `podCIDRs` or the reverse, and defaults `allocatable` to the capacity.
fn default(node: &mut Value) {
    if let (Some(capacity), None) = (node.pointer("/status/capacity"), node.pointer("/status/allocatable")) {
        node["status"]["allocatable"] = capacity.clone();
    }

    let first = items(node, "/spec/podCIDRs").first().cloned();
    let single = text(node, "/spec/podCIDR").to_owned();
    match (first, single.is_empty()) {
        (Some(first), true) => node["spec"]["podCIDR"] = first,
        (None, false) => node["spec"]["podCIDRs"] = json!([single]),
        _ => {}
    }
}

fn prepare_create(node: &mut Value, _: &Ctx) {
    drop_config(node, &Value::Null);
}

fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    drop_config(new, old);
}

/// Dynamic kubelet configuration was removed upstream. Drops its fields unless the stored Node already has them.
fn drop_config(new: &mut Value, old: &Value) {
    for (part, field) in [("spec", "configSource"), ("status", "config")] {
        let before = old.get(part).and_then(|part| part.get(field)).is_some_and(|field| !field.is_null());
        if let Some(part) = new.get_mut(part).and_then(Value::as_object_mut).filter(|_| !before) {
            part.remove(field);
        }
    }
}
