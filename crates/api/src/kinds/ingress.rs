//! Ingress: routes external HTTP requests to Services. An ingress controller implements it.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/service-resources/ingress-v1/>.

mod validate;

use api_json::{Value, json};

use super::columns::{AGE, NAME, NONE, addresses};
use super::read::{items, text};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, Storage, Subresource, workload, writable,
};
use crate::meta;

/// Ingress of networking.k8s.io/v1.
pub static INGRESS: Kind = Kind::built_in(&BuiltIn {
    group: "networking.k8s.io",
    version: "v1",
    kind: "Ingress",
    list_kind: "IngressList",
    plural: "ingresses",
    singular: "ingress",
    short_names: &["ing"],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[Subresource::status("Ingress", TYPE, writable::STATUS_AND_METADATA)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "networking.k8s.io/ingresses", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        prepare_create,
        prepare_update: workload::prepare_update,
        validate: validate::ingress,
        validate_subresource: Some(validate::status),
        warnings,
        ..Hooks::NONE
    },
});

const TYPE: &str = "io.k8s.api.networking.v1.Ingress";

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Class", "The ingress class.", 0, |ingress, _| match text(ingress, "/spec/ingressClassName") {
        "" => NONE.into(),
        class => class.into(),
    }),
    Column::text("Hosts", "The hosts that the rules match.", 0, |ingress, _| hosts(ingress).into()),
    Column::text("Address", "The addresses of the load balancer.", 0, |ingress, _| address(ingress).into()),
    Column::text("Ports", "The exposed ports.", 0, |ingress, _| match items(ingress, "/spec/tls") {
        [] => "80".into(),
        _ => "80, 443".into(),
    }),
    AGE,
];

/// The annotation that named the class before `spec.ingressClassName` existed.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// Maximum number of hosts shown in a cell.
const HOSTS_SHOWN: usize = 3;

/// Maximum width of the Address cell, including the ellipsis.
const ADDRESS_SHOWN: usize = 16;

/// Formats hosts as kubectl does: the first three and the number of further rules.
fn hosts(ingress: &Value) -> String {
    let rules = items(ingress, "/spec/rules");
    // Each host is paired with the number of rules up to and including its own.
    let named = rules.iter().enumerate().map(|(index, rule)| (index + 1, text(rule, "/host")));
    let shown: Vec<(usize, &str)> = named.filter(|(_, host)| !host.is_empty()).take(HOSTS_SHOWN).collect();
    let list = shown.iter().map(|(_, host)| *host).collect::<Vec<_>>().join(",");
    match shown.last() {
        None => "*".to_owned(),
        Some((seen, _)) if shown.len() == HOSTS_SHOWN && rules.len() > *seen => {
            format!("{list} + {} more...", rules.len() - HOSTS_SHOWN)
        }
        Some(_) => list,
    }
}

fn address(ingress: &Value) -> String {
    let all = addresses(ingress).join(",");
    match all.char_indices().nth(ADDRESS_SHOWN) {
        None => all,
        Some(_) => format!("{}...", all.chars().take(ADDRESS_SHOWN - "...".len()).collect::<String>()),
    }
}

fn prepare_create(ingress: &mut Value, _: &Ctx) {
    workload::prepare_create(ingress, json!({ "loadBalancer": {} }));
}

fn warnings(ingress: &Value) -> Vec<String> {
    let has_annotation = meta::annotation(ingress, CLASS_ANNOTATION).is_some();
    let text = format!("annotation \"{CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead");
    has_annotation.then_some(text).into_iter().collect()
}

#[cfg(test)]
mod tests;
