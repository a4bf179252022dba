//! Enforces mountable secrets: if a ServiceAccount opts in, its pods may only reference the secrets that it lists.
//!
//! See <https://kubernetes.io/docs/concepts/security/service-accounts/#enforce-mountable-secrets>.

use api::meta;
use api_views::{Container, Pod, ServiceAccount};

/// The annotation with which a ServiceAccount opts in.
const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// A reference to a secret that the ServiceAccount does not list. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnlistedSecret {
    #[error(
        "{referrer} secret.secretName=\"{name}\" is not allowed because service account {account} does not reference \
         that secret"
    )]
    Mounted { referrer: String, name: String, account: String },
    #[error(
        "imagePullSecrets[{index}].name=\"{name}\" is not allowed because service account {account} does not \
         reference that imagePullSecret"
    )]
    ImagePull { index: usize, name: String, account: String },
}

/// Checks that a new pod references only secrets that its ServiceAccount lists.
pub(super) fn check_new_pod(account: &ServiceAccount, pod: &Pod) -> Result<(), UnlistedSecret> {
    if !is_enforced(account) {
        return Ok(());
    }

    let spec = pod.spec();
    for container in spec.init_containers() {
        check_container(account, "init container", container)?;
    }
    for container in spec.containers() {
        check_container(account, "container", container)?;
    }
    for volume in spec.volumes() {
        check_secret(account, "volume with".to_owned(), volume.secret().secret_name())?;
    }

    for (index, secret) in spec.image_pull_secrets().iter().enumerate() {
        if !account.image_pull_secrets().iter().any(|listed| listed.name() == secret.name()) {
            let account = account.metadata().name().to_owned();
            return Err(UnlistedSecret::ImagePull { index, name: secret.name().to_owned(), account });
        }
    }
    Ok(())
}

/// Checks the containers that can be added after the pod is created.
pub(super) fn check_ephemeral_containers(account: &ServiceAccount, pod: &Pod) -> Result<(), UnlistedSecret> {
    if !is_enforced(account) {
        return Ok(());
    }

    for container in pod.spec().ephemeral_containers() {
        check_container(account, "ephemeral container", Container::of(container.as_value()))?;
    }
    Ok(())
}

fn is_enforced(account: &ServiceAccount) -> bool {
    matches!(meta::annotation(account.as_value(), ANNOTATION), Some("1" | "t" | "T" | "true" | "TRUE" | "True"))
}

/// `noun` is the type of the container, for the error message.
fn check_container(account: &ServiceAccount, noun: &str, container: &Container) -> Result<(), UnlistedSecret> {
    for variable in container.env() {
        let referrer = format!("{noun} {} with envVar {} referencing", container.name(), variable.name());
        check_secret(account, referrer, variable.value_from().secret_key_ref().name())?;
    }

    for source in container.env_from() {
        let referrer = format!("{noun} {} with envFrom referencing", container.name());
        check_secret(account, referrer, source.secret_ref().name())?;
    }
    Ok(())
}

fn check_secret(account: &ServiceAccount, referrer: String, name: &str) -> Result<(), UnlistedSecret> {
    if name.is_empty() || account.secrets().iter().any(|listed| listed.name() == name) {
        return Ok(());
    }
    Err(UnlistedSecret::Mounted { referrer, name: name.to_owned(), account: account.metadata().name().to_owned() })
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    #[test]
    fn enforces_mountable_secrets_when_annotated() {
        let account = |enforce: &str| {
            json!({ "metadata": { "name": "sa", "annotations": { ANNOTATION: enforce } },
            "secrets": [{ "name": "own" }], "imagePullSecrets": [{ "name": "pull" }] })
        };
        let check = |enforce: &str, spec: Value, expect: &str| {
            let result = check_new_pod(&account(enforce).into(), &json!({ "spec": spec }).into());
            let message = result.err().map(|error| error.to_string()).unwrap_or_default();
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
