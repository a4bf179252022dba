//! Masks the values that must differ between two servers: UIDs, current times, resource versions, allocated addresses
//! and ports, generated names, tokens and the identity of the user.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use crate::json::text;
use crate::server::MANAGER;

/// Generated inputs use times before 2020, so a later one comes from a server's clock.
static VARYING: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        r"20[2-9][0-9]-[0-9]{2}-[0-9]{2}T[0-9:.]{8,}Z",
        r"kube-api-access-[a-z0-9]{5}",
        r"eyJ[A-Za-z0-9_.-]{100,}",
    ];
    Regex::new(&patterns.join("|")).expect("a valid expression")
});

const MASK: &str = "<varies>";

/// Masks the varying parts of a string.
pub(crate) fn string(text: &str) -> String {
    VARYING.replace_all(text, MASK).into_owned()
}

/// Normalizes an object, a list or an AdmissionReview in place.
pub(crate) fn object(value: &mut Value) {
    match value {
        Value::String(text) if text.len() >= 20 => *text = string(text),
        Value::Array(items) => items.iter_mut().for_each(object),
        Value::Object(map) => {
            let subject = map.get("object").and_then(|object| object.get("metadata")).or_else(|| map.get("metadata"));
            if let Some(name) = subject.and_then(generated_name) {
                // A Job repeats its name in labels, and an AdmissionReview repeats the name of its object.
                map.values_mut().for_each(|value| mask_equal(value, &name));
            }
            if let Some(metadata) = map.get_mut("metadata").filter(|metadata| metadata.is_object()) {
                index_managed_fields(metadata);
            }
            if map.get("kind").is_some_and(|kind| kind == "CertificateSigningRequest")
                && let Some(Value::Object(spec)) = map.get_mut("spec")
            {
                spec.retain(|name, _| !["username", "uid", "groups", "extra"].contains(&name.as_str()));
            }
            // Mesh type-checks a policy when it is written. Upstream leaves that to its controller manager.
            if map.get("kind").is_some_and(|kind| kind == "ValidatingAdmissionPolicy")
                && let Some(Value::Object(status)) = map.get_mut("status")
            {
                status.retain(|name, _| !["observedGeneration", "typeChecking"].contains(&name.as_str()));
            }
            for (name, value) in map {
                match name.as_str() {
                    "resourceVersion" | "userInfo" if *value != "" => *value = MASK.into(),
                    "nodePort" | "healthCheckNodePort" if value.as_u64() >= Some(30_000) => *value = MASK.into(),
                    // These annotations hold JSON, whose keys may be in any order.
                    _ if name.starts_with("autoscaling.alpha.kubernetes.io/") => {
                        *value = serde_json::from_str(text(value)).unwrap_or_else(|_| value.clone());
                        object(value);
                    }
                    "clusterIP" | "clusterIPs" => mask_addresses(value),
                    _ => object(value),
                }
            }
        }
        _ => {}
    }
}

fn mask_addresses(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask_addresses),
        _ if text(value).parse::<std::net::IpAddr>().is_ok() => *value = MASK.into(),
        _ => {}
    }
}

fn generated_name(metadata: &Value) -> Option<String> {
    let name = text(&metadata["name"]);
    let prefix = text(&metadata["generateName"]);
    let prefix = prefix.get(..58).unwrap_or(prefix);
    (!prefix.is_empty() && name.strip_prefix(prefix)?.len() == 5).then(|| name.to_owned())
}

fn mask_equal(value: &mut Value, name: &str) {
    match value {
        Value::String(text) if text == name => MASK.clone_into(text),
        Value::Object(map) => map.values_mut().for_each(|value| mask_equal(value, name)),
        _ => {}
    }
}

/// Indexes the managed fields, whose order depends on time. Entries of the servers' own controllers are dropped.
fn index_managed_fields(metadata: &mut Value) {
    if let Some(Value::Array(entries)) = metadata.as_object_mut().and_then(|map| map.remove("managedFields")) {
        for entry in entries.into_iter().filter(|entry| text(&entry["manager"]).starts_with(MANAGER)) {
            let key = ["manager", "operation", "subresource"].map(|field| text(&entry[field])).join("/");
            metadata["managedFields"][key] = entry;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn normalized(mut value: Value) -> Value {
        object(&mut value);
        value
    }

    #[test]
    fn masks_what_a_server_chooses() {
        let service = |digit: u8, controller: &str| {
            normalized(json!({
                "metadata": {
                    "generateName": "a-", "name": format!("a-bcdf{digit}"), "resourceVersion": format!("{digit}"),
                    "uid": format!("0000000{digit}-0000-0000-0000-000000000000"),
                    "creationTimestamp": format!("2026-01-01T00:00:0{digit}Z"),
                    "managedFields": [{"manager": controller}, {"manager": "compare", "operation": "Update"}],
                },
                "spec": {"clusterIPs": [format!("10.43.0.{digit}")], "ports": [{"nodePort": 30_000 + u32::from(digit)}]},
            }))
        };
        assert_eq!(service(1, "kube-apiserver"), service(2, "mesh"));
        assert_eq!(service(1, "mesh")["metadata"]["managedFields"]["compare/Update/"]["manager"], "compare");
    }

    #[test]
    fn keeps_what_the_client_chose() {
        let object = json!({
            "metadata": {"name": "a", "generateName": "b", "resourceVersion": ""},
            "spec": {"clusterIP": "None", "nodePort": 0, "time": "2001-02-03T04:05:06Z"},
        });
        assert_eq!(normalized(object.clone()), object);
    }
}
