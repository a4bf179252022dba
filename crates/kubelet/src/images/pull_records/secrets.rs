//! Reads registry credentials from image pull Secrets.

use api::kinds::secret::decoded;
use api_views::Secret;
use container_runtime::{PullSecrets, SecretsError};

use super::{Login, Owner};

/// Returns a Secret's credentials for an image, the most specific first.
pub(crate) fn logins_of(secret: &Secret, reference: &str) -> Result<Vec<Login>, SecretsError> {
    let data = |key| decoded(secret.as_value(), key).unwrap_or_default();
    let mut parsed = PullSecrets::default();
    match secret.type_() {
        "kubernetes.io/dockercfg" => parsed.add_legacy(&data(".dockercfg"))?,
        _ => parsed.add_config(&data(".dockerconfigjson"))?,
    }

    let owner = Owner::Secret(secret.metadata().uid().to_owned());
    Ok(parsed.find(reference).into_iter().map(|credentials| Login { credentials, owner: owner.clone() }).collect())
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::*;

    #[test]
    fn reads_both_secret_types() {
        let auths = json!({ "a.test": { "username": "u", "password": "p" } });

        for (kind, content) in [("dockerconfigjson", json!({ "auths": auths })), ("dockercfg", auths.clone())] {
            let mut secret = json!({ "metadata": { "uid": "1" }, "type": format!("kubernetes.io/{kind}") });
            assert!(logins_of(Secret::of(&secret), "a.test/app").is_err());

            secret["data"][format!(".{kind}")] = BASE64_STANDARD.encode(content.to_string()).into();
            let login = logins_of(Secret::of(&secret), "a.test/app").unwrap().remove(0);
            assert_eq!(login.credentials.username, "u");
            assert_eq!(login.owner, Owner::Secret("1".into()));
        }
    }
}
