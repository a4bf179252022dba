//! The deprecated AppArmor annotation, which is converted to `securityContext.appArmorProfile` on a new pod.

use std::collections::BTreeMap;

use api_json::{Value, json};

use crate::kinds::read::{child, text};

/// The prefix of the annotation. The container's name follows.
pub(super) const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Returns the profile that an annotation's value names, if it is valid.
pub(super) fn profile(annotation: &str) -> Option<Value> {
    match annotation {
        "runtime/default" => Some(json!({ "type": "RuntimeDefault" })),
        "unconfined" => Some(json!({ "type": "Unconfined" })),
        _ => {
            let name = annotation.strip_prefix("localhost/").filter(|name| !name.is_empty() && name.trim() == *name)?;
            Some(json!({ "type": "Localhost", "localhostProfile": name }))
        }
    }
}

/// Sets the profile of each container that has only the annotation, unless the pod's profile is the same.
pub(super) fn convert_annotations(pod: &mut Value) {
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let profiles = annotations
        .filter_map(|(key, value)| Some((key.strip_prefix(ANNOTATION)?.to_owned(), profile(value.as_str()?)?)));
    let mut profiles: BTreeMap<String, Value> = profiles.collect();
    profiles.retain(|_, profile| *profile != pod["spec"]["securityContext"]["appArmorProfile"]);

    if profiles.is_empty() || text(pod, "/spec/os/name") == "windows" {
        return;
    }

    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(profile) = profiles.remove(text(container, "/name"))
                && let Some(context) = child(container, "securityContext")
            {
                context.entry("appArmorProfile").or_insert(profile);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_an_annotation_unless_a_field_covers_it() {
        let unconfined = json!({ "type": "Unconfined" });
        let local = json!({ "type": "Localhost", "localhostProfile": "a" });
        let cases = [
            ("localhost/a", &Value::Null, &Value::Null, &local),
            ("localhost/a", &unconfined, &Value::Null, &local),
            ("localhost/a", &Value::Null, &unconfined, &unconfined),
            ("unconfined", &unconfined, &Value::Null, &Value::Null),
            ("localhost/", &Value::Null, &Value::Null, &Value::Null),
        ];
        for (annotation, of_pod, own, expected) in cases {
            let context =
                |profile: &Value| if profile.is_null() { json!({}) } else { json!({ "appArmorProfile": profile }) };
            let spec = json!({ "securityContext": context(of_pod), "containers": [{ "name": "a", "securityContext": context(own) }] });
            let mut pod =
                json!({ "metadata": { "annotations": { (format!("{ANNOTATION}a")): annotation } }, "spec": spec });
            convert_annotations(&mut pod);
            assert_eq!(pod["spec"]["containers"][0]["securityContext"]["appArmorProfile"], *expected, "{pod}");
        }
    }
}
