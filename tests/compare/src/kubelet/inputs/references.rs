//! Invents the ConfigMaps, Secrets and ServiceAccount that a pod refers to, with every key that it uses.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::json::{items, text};
use crate::kubelet::case::containers;

/// The ConfigMap that a controller creates in every namespace.
const ROOT_CA: &str = "kube-root-ca.crt";

pub(super) fn stand_ins(pod: &Value) -> Vec<Value> {
    let mut objects = Vec::new();

    for (kind, field, data) in [("ConfigMap", "configMap", "data"), ("Secret", "secret", "stringData")] {
        for (name, keys) in used_keys(pod, field) {
            let keys = keys.into_iter().chain(["key"]);
            let values: Value = keys.map(|key| (key, format!("value-of-{key}"))).collect();
            objects.push(json!({"kind": kind, "metadata": {"name": name}, data: values}));
        }
    }

    let accounts = ["serviceAccountName", "serviceAccount"].map(|field| text(&pod["spec"][field]));
    if let Some(name) = accounts.into_iter().find(|name| !["", "default"].contains(name)) {
        objects.push(json!({"kind": "ServiceAccount", "metadata": {"name": name}}));
    }

    objects
}

/// Returns the keys by object name. `field` is `configMap` or `secret`.
fn used_keys<'a>(pod: &'a Value, field: &str) -> BTreeMap<&'a str, Vec<&'a str>> {
    let containers = containers(pod);
    let of_containers = |list: &'static str| containers.iter().flat_map(move |container| items(&container.spec[list]));
    let mut keys = BTreeMap::<&str, Vec<&str>>::new();

    for variable in of_containers("env") {
        let reference = &variable["valueFrom"][format!("{field}KeyRef")];
        keys.entry(text(&reference["name"])).or_default().push(text(&reference["key"]));
    }
    for source in of_containers("envFrom") {
        keys.entry(text(&source[format!("{field}Ref")]["name"])).or_default();
    }

    for volume in items(&pod["spec"]["volumes"]) {
        for source in items(&volume["projected"]["sources"]).iter().chain([volume]) {
            let source = &source[field];
            let used = keys.entry(text(source.get("secretName").unwrap_or(&source["name"]))).or_default();
            used.extend(items(&source["items"]).iter().map(|item| text(&item["key"])));

            let mounts = of_containers("volumeMounts").filter(|mount| mount["name"] == volume["name"]);
            let sub_paths = mounts.map(|mount| text(&mount["subPath"]));
            used.extend(sub_paths.filter(|path| !path.is_empty() && !path.contains('/')));
        }
    }

    keys.retain(|name, _| !["", ROOT_CA].contains(name));
    keys
}
