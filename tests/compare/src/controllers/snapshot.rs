//! Brings a case's objects into a form that is equal on both sides if the controllers did the same.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Value, json};

use super::side::Objects;
use crate::difference::ABSENT;
use crate::json::{self, items, items_mut, remove, text};

/// Node ports above this one are allocated at random.
const LAST_STATIC_PORT: u64 = 30_085;

/// Fields that count writes, or in which one side keeps notes.
const IGNORED_FIELDS: &[&str] = &[
    "resourceVersion",
    "endpoints.kubernetes.io/last-change-trigger-time",
    "mesh.dev/daemon-failures",
    "mesh.dev/recent-failures",
];

/// Normalized objects by `KIND/NAME`. Objects whose names differ only in a generated part share an entry.
pub(super) type Snapshot = BTreeMap<String, Vec<Value>>;

/// One value that differs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    /// `KIND/NAME`.
    pub(super) object: String,
    /// The path of the field, or an empty string if the number of objects differs.
    pub(super) path: String,
    /// The values of the reference and of Mesh.
    pub(super) found: [String; 2],
}

/// Replaces random suffixes, template hashes and allocated Service addresses with `*`.
pub(super) fn mask_generated(text: &str) -> Cow<'_, str> {
    static GENERATED: LazyLock<Regex> = LazyLock::new(|| {
        let pattern = r"(?-u)\b([bcdfghjklmnpqrstvwxz2456789]{5,10}|10\.43\.[1-9][0-9]*\.[0-9]+)\b";
        Regex::new(pattern).expect("a valid expression")
    });
    GENERATED.replace_all(text, "*")
}

/// Normalizes objects of one case.
pub(super) struct Normalizer<'a> {
    live_uids: BTreeSet<&'a str>,
}

impl<'a> Normalizer<'a> {
    pub(super) fn new(objects: &'a Objects) -> Self {
        Self { live_uids: objects.values().map(|object| text(&object["metadata"]["uid"])).collect() }
    }

    pub(super) fn object(&self, object: &Value) -> Value {
        let mut object = object.clone();
        mask_by_kind(&mut object);
        self.value(&mut object);
        object
    }

    fn value(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.string(text),
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.value(item));
                items.sort_by_cached_key(Value::to_string);
            }
            Value::Object(fields) => fields.retain(|name, value| {
                match name.as_str() {
                    "nodePort" | "healthCheckNodePort" if value.as_u64() > Some(LAST_STATIC_PORT) => {
                        *value = "*".into()
                    }
                    "conditions" if value.is_array() => {
                        *value = items(value).iter().map(|one| (text(&one["type"]), one.clone())).collect();
                    }
                    _ => {}
                }
                self.value(value);

                let is_empty = value.is_null() || *value == json!([]) || *value == json!({});
                !is_empty && !IGNORED_FIELDS.contains(&name.as_str())
            }),
            _ => {}
        }
    }

    fn string(&self, text: &str) -> String {
        static UID_OR_TIME: LazyLock<Regex> = LazyLock::new(|| {
            let pattern = "(?<uid>[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+Z";
            Regex::new(pattern).expect("a valid expression")
        });

        let mask = |found: &Captures<'_>| match found.name("uid") {
            Some(uid) if self.live_uids.contains(uid.as_str()) => "LIVE",
            Some(_) => "GONE",
            None => "TIME",
        };
        mask_generated(&UID_OR_TIME.replace_all(text, mask)).into_owned()
    }
}

/// Masks the fields of one kind that depend on the server or on timing.
fn mask_by_kind(object: &mut Value) {
    // The number of writes depends on timing. A status must only be as current on one side as on the other.
    let generation = object["metadata"]["generation"].take();
    if let Some(status) = object.get_mut("status") {
        let mask = |part: &mut Value| {
            if let Some(observed) = part.get_mut("observedGeneration") {
                *observed = (*observed == generation).into();
            }
        };
        mask(status);
        items_mut(status, "conditions").iter_mut().for_each(mask);
    }

    match text(&object["kind"]) {
        "Endpoints" => {
            let subsets = object["subsets"].take();
            let is_truncated = object["metadata"]["annotations"]["endpoints.kubernetes.io/over-capacity"].is_string();

            for field in ["addresses", "notReadyAddresses"] {
                let all: Vec<Value> = items(&subsets).iter().flat_map(|subset| targets(subset, field)).collect();
                // Any addresses may be dropped.
                object[field] = if is_truncated { all.len().into() } else { all.into() };
            }
        }
        "EndpointSlice" => {
            let all = targets(object, "endpoints");
            object["endpoints"] = if all.is_empty() { json!(["none"]) } else { all.into() };
            remove(object, &["ports"]);
            remove(&mut object["metadata"], &["generateName"]);
        }
        // kube-apiserver hides this field in a read, but not in a watch.
        "Service" if object["spec"]["type"] == "ExternalName" => {
            remove(&mut object["spec"], &["internalTrafficPolicy"])
        }
        "ConfigMap" | "Secret" => {
            for field in ["ca.crt", "token"] {
                object["data"][field] = object["data"][field].is_string().then_some("*").into();
            }
        }
        // Kubernetes 1.34 keeps the start time of a suspended Job.
        "Job" if object["spec"]["suspend"] == true => remove(&mut object["status"], &["startTime"]),
        // Mesh's default tolerations are shorter.
        "Pod" => {
            for toleration in items_mut(&mut object["spec"], "tolerations") {
                if text(&toleration["key"]).starts_with("node.kubernetes.io/") {
                    remove(toleration, &["tolerationSeconds"]);
                }
            }
        }
        _ => {}
    }
}

/// Returns each combination of an address in `field` with a port. It does not matter how they are grouped.
fn targets(group: &Value, field: &str) -> Vec<Value> {
    let ports = match items(&group["ports"]) {
        [] => &[Value::Null],
        ports => ports,
    };
    let combine = |address| ports.iter().map(move |port| json!({"address": address, "port": port}));
    items(&group[field]).iter().flat_map(combine).collect()
}

pub(super) fn take(objects: &Objects) -> Snapshot {
    let normalizer = Normalizer::new(objects);
    let mut snapshot = Snapshot::new();
    for (key, object) in objects {
        snapshot.entry(mask_generated(key).into_owned()).or_default().push(normalizer.object(object));
    }

    for (key, group) in &mut snapshot {
        if key.starts_with("EndpointSlice/") {
            merge_slices(group);
        }
        group.sort_by_cached_key(|object| format!("{}{object}", object["spec"]));
    }
    snapshot
}

/// Merges the slices that differ only in their endpoints.
fn merge_slices(slices: &mut Vec<Value>) {
    let mut merged = BTreeMap::<String, (Value, Vec<Value>)>::new();
    for mut slice in slices.drain(..) {
        let endpoints = slice["endpoints"].take();
        merged.entry(slice.to_string()).or_insert((slice, Vec::new())).1.extend_from_slice(items(&endpoints));
    }
    for (mut slice, mut endpoints) in merged.into_values() {
        endpoints.sort_by_cached_key(Value::to_string);
        slice["endpoints"] = endpoints.into();
        slices.push(slice);
    }
}

pub(super) fn mismatches([reference, mesh]: &[Snapshot; 2]) -> Vec<Mismatch> {
    let mut all = Vec::new();
    for key in reference.keys().chain(mesh.keys()).collect::<BTreeSet<_>>() {
        let groups = [reference, mesh].map(|side| side.get(key).map_or(&[][..], Vec::as_slice));
        if groups[0].len() != groups[1].len() {
            let describe = |group: &[Value]| match group {
                [] => ABSENT.to_owned(),
                _ => format!("{} of {}", group.len(), Value::from(group)),
            };
            all.push(Mismatch { object: key.clone(), path: String::new(), found: groups.map(describe) });
            continue;
        }

        for (left, right) in groups[0].iter().zip(groups[1]) {
            let leaves = json::differences([left, right]).into_iter();
            all.extend(leaves.map(|(path, found)| Mismatch { object: key.clone(), path, found }));
        }
    }
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uid(digit: u8) -> String {
        format!("0000000{digit}-0000-0000-0000-000000000000")
    }

    /// Returns a ReplicaSet with the UID `own`, and a pod whose owner has the UID `owner`.
    fn snapshot(suffix: &str, own: u8, owner: u8) -> Snapshot {
        let pod = json!({"metadata": {
            "name": format!("web-{suffix}"), "resourceVersion": suffix, "ownerReferences": [{"uid": uid(owner)}],
            "creationTimestamp": format!("2026-01-01T00:00:0{own}Z"),
        }});
        let set = json!({"metadata": {"uid": uid(own), "generation": own}, "status": {"observedGeneration": own}});
        take(&[(format!("Pod/web-{suffix}"), pod.into()), ("ReplicaSet/web".into(), set.into())].into())
    }

    #[test]
    fn ignores_what_a_server_chooses_but_not_a_dangling_reference() {
        assert_eq!(mismatches(&[snapshot("bcdfg", 1, 1), snapshot("x2z45", 2, 2)]), []);

        let dangling = Mismatch {
            object: "Pod/web-*".into(),
            path: ".metadata.ownerReferences[0].uid".into(),
            found: ["\"LIVE\"".into(), "\"GONE\"".into()],
        };
        assert_eq!(mismatches(&[snapshot("bcdfg", 1, 1), snapshot("x2z45", 2, 3)]), [dangling]);
    }
}
