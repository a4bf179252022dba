//! Enforces mountable secrets: if a ServiceAccount opts in, its pods may only reference the secrets that it lists.
//!
//! See <https://kubernetes.io/docs/concepts/security/service-accounts/#enforce-mountable-secrets>.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

/// The annotation with which a ServiceAccount opts in.
const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// The container lists of a new pod, each with the name used in error messages.
pub(crate) const NEW: &[(&str, &str)] =
    &[("/spec/initContainers", "init container"), ("/spec/containers", "container")];

/// The container list that can grow after the pod is created.
pub(crate) const EPHEMERAL: &[(&str, &str)] = &[("/spec/ephemeralContainers", "ephemeral container")];

/// Checks that the pod references only secrets that its ServiceAccount lists.
///
/// # Errors
/// Upstream's message for the first secret that is not listed.
pub(crate) fn check(account: &Value, pod: &Value, containers: &[(&str, &str)]) -> Result<(), String> {
    if !matches!(meta::annotation(account, ANNOTATION), Some("1" | "t" | "T" | "true" | "TRUE" | "True")) {
        return Ok(());
    }
    let by = meta::name(account);
    let listed = |list: &str, name: &str| items(account, list).iter().any(|one| text(one, "/name") == name);
    let allowed = |who: &str, name: &str| match name.is_empty() || listed("/secrets", name) {
        true => Ok(()),
        false => Err(format!(
            "{who} secret.secretName=\"{name}\" is not allowed because service account {by} does not reference that secret"
        )),
    };
    for (list, what) in containers {
        for container in items(pod, list) {
            let own = text(container, "/name");
            for variable in items(container, "/env") {
                let who = format!("{what} {own} with envVar {} referencing", text(variable, "/name"));
                allowed(&who, text(variable, "/valueFrom/secretKeyRef/name"))?;
            }
            for source in items(container, "/envFrom") {
                allowed(&format!("{what} {own} with envFrom referencing"), text(source, "/secretRef/name"))?;
            }
        }
    }
    if containers == EPHEMERAL {
        return Ok(());
    }
    items(pod, "/spec/volumes")
        .iter()
        .try_for_each(|volume| allowed("volume with", text(volume, "/secret/secretName")))?;
    let pulls = items(pod, "/spec/imagePullSecrets").iter().map(|secret| text(secret, "/name")).enumerate();
    match pulls.into_iter().find(|(_, name)| !listed("/imagePullSecrets", name)) {
        None => Ok(()),
        Some((at, name)) => Err(format!(
            "imagePullSecrets[{at}].name=\"{name}\" is not allowed because service account {by} does not reference that imagePullSecret"
        )),
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn enforces_mountable_secrets_when_annotated() {
        let account = |enforce: &str| {
            json!({ "metadata": { "name": "sa", "annotations": { ANNOTATION: enforce } },
            "secrets": [{ "name": "own" }], "imagePullSecrets": [{ "name": "pull" }] })
        };
        let check = |enforce: &str, spec: Value, expect: &str| {
            let message = check(&account(enforce), &json!({ "spec": spec }), NEW).err().unwrap_or_default();
            assert_eq!(message, expect);
        };
        let volume = |name: &str| json!({ "volumes": [{ "secret": { "secretName": name } }, { "emptyDir": {} }] });
        check("true", volume("own"), "");
        check("false", volume("other"), "");
        let why = "is not allowed because service account sa does not reference that secret";
        check("true", volume("other"), &format!("volume with secret.secretName=\"other\" {why}"));
        let variable = json!({ "name": "V", "valueFrom": { "secretKeyRef": { "name": "other" } } });
        let with = |list: &str, container: Value| json!({ list: [container] });
        let message = format!("container c with envVar V referencing secret.secretName=\"other\" {why}");
        check("1", with("containers", json!({ "name": "c", "env": [{ "name": "W" }, variable] })), &message);
        let message = format!("init container i with envFrom referencing secret.secretName=\"other\" {why}");
        check(
            "T",
            with("initContainers", json!({ "name": "i", "envFrom": [{ "secretRef": { "name": "other" } }] })),
            &message,
        );
        let pull = "imagePullSecrets[1].name=\"x\" is not allowed because service account sa does not reference that imagePullSecret";
        check("true", json!({ "imagePullSecrets": [{ "name": "pull" }, { "name": "x" }] }), pull);
    }
}
