//! Matches `imagePullSecrets` to registries.
//!
//! See <https://kubernetes.io/docs/concepts/containers/images/#config-json>.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::Deserialize;

use super::Credentials;
use crate::containerd::full;
use image_format::go_json;

/// Docker Hub's canonical name and its historical aliases.
const DOCKER: &str = "docker.io";
const DOCKER_NAMES: &[&str] = &["docker.io", "index.docker.io", "registry-1.docker.io"];

/// An invalid pull secret. The error never includes its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretsError {
    /// The JSON has the wrong format.
    #[error("the image pull secret is not a docker configuration")]
    Form,
}

/// Credentials by registry, from any number of Secrets.
#[derive(Clone, Debug, Default)]
pub struct PullSecrets {
    entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    host: String,
    path: String,
    credentials: Credentials,
}

#[derive(Deserialize)]
struct Config {
    auths: BTreeMap<String, Auth>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Auth {
    username: String,
    password: String,
    auth: String,
    identitytoken: String,
}

impl PullSecrets {
    /// Adds the `.dockerconfigjson` value of a `kubernetes.io/dockerconfigjson` Secret.
    ///
    /// # Errors
    /// Fails if it is malformed.
    pub fn add_config(&mut self, json: &[u8]) -> Result<(), SecretsError> {
        let config: Config = go_json::from_slice(json).map_err(|_| SecretsError::Form)?;
        self.extend(config.auths);
        Ok(())
    }

    /// Adds the `.dockercfg` value of a `kubernetes.io/dockercfg` Secret.
    ///
    /// # Errors
    /// Fails if it is malformed.
    pub fn add_legacy(&mut self, json: &[u8]) -> Result<(), SecretsError> {
        self.extend(go_json::from_slice(json).map_err(|_| SecretsError::Form)?);
        Ok(())
    }

    fn extend(&mut self, auths: BTreeMap<String, Auth>) {
        self.entries.extend(auths.into_iter().filter_map(|(registry, auth)| entry(&registry, auth)));
    }

    /// Returns the credentials that match an image, most specific first.
    #[must_use]
    pub fn find(&self, reference: &str) -> Vec<Credentials> {
        let Ok(full_ref) = full(reference) else { return Vec::new() };
        let (host, path) = full_ref.split_once('/').unwrap_or((&full_ref, ""));

        let is_match = |entry: &&Entry| host_matches(&entry.host, host) && path_matches(&entry.path, path);
        let mut matching: Vec<&Entry> = self.entries.iter().filter(is_match).collect();

        // As upstream, sort in reverse so that longer names come first. The sort is stable, so earlier Secrets win
        // ties.
        matching.sort_by_key(|entry| std::cmp::Reverse((&entry.host, &entry.path)));
        matching.into_iter().map(|entry| entry.credentials.clone()).collect()
    }
}

/// Converts one entry of a Docker configuration's `auths`. Returns `None` if it holds no credentials.
fn entry(registry: &str, auth: Auth) -> Option<Entry> {
    let bare = registry.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let host = if DOCKER_NAMES.contains(&host) { DOCKER } else { host };

    // Docker Hub's legacy names include an API version.
    let path = path.strip_prefix("v1/").or_else(|| path.strip_prefix("v2/")).unwrap_or(path);

    // The `base64` command wraps long tokens, and some tools omit the padding.
    let encoded = auth.auth.replace(['\r', '\n', '='], "");
    let decoded = STANDARD_NO_PAD.decode(encoded).ok().and_then(|text| String::from_utf8(text).ok());
    let (username, password) = match decoded.as_deref().and_then(|text| text.split_once(':')) {
        Some((username, password)) => (username.to_owned(), password.trim_end_matches('\0').to_owned()),
        None => (auth.username, auth.password),
    };

    let identity_token = Some(auth.identitytoken).filter(|token| !token.is_empty());
    if username.is_empty() && password.is_empty() && identity_token.is_none() {
        return None;
    }

    let credentials = Credentials { username, password, identity_token };
    Some(Entry { host: host.to_owned(), path: path.to_owned(), credentials })
}

/// Matches a host against a pattern, where `*` matches all or part of one label.
fn host_matches(pattern: &str, host: &str) -> bool {
    let (pattern, pattern_port) = pattern.split_once(':').unwrap_or((pattern, ""));
    let (host, port) = host.split_once(':').unwrap_or((host, ""));
    if pattern_port != port || pattern.split('.').count() != host.split('.').count() {
        return false;
    }

    pattern.split('.').zip(host.split('.')).all(|(pattern, label)| label_matches(pattern, label))
}

fn label_matches(pattern: &str, label: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == label,
        Some((before, after)) => {
            label.len() >= before.len() + after.len() && label.starts_with(before) && label.ends_with(after)
        }
    }
}

/// Matches by plain prefix, ignoring component boundaries, like upstream's keyring.
fn path_matches(pattern: &str, path: &str) -> bool {
    path.starts_with(pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"{"auths":{
        "https://index.docker.io/v1/":{"auth":"aHViOnNlY3JldA=="},
        "reg.test:5000":{"username":"all","password":"x"},
        "reg.test:5000/team":{"username":"team","password":"y"},
        "*.cloud.test":{"username":"cloud","password":"z"},
        "token.test":{"identitytoken":"t"},
        "odd.test":{"Auth":"aHViOn\nNlY3JldA","username":null},
        "null.test":null,
        "empty.test":{}
    }}"#;

    fn check(reference: &str, expected: &[&str]) {
        let mut secrets = PullSecrets::default();
        secrets.add_config(CONFIG.as_bytes()).expect("the configuration is valid");

        let found: Vec<String> = secrets.find(reference).into_iter().map(|found| found.username).collect();
        assert_eq!(found, expected, "{reference}");
    }

    #[test]
    fn most_specific_credentials_come_first() {
        check("busybox", &["hub"]);
        check("reg.test:5000/app", &["all"]);
        check("reg.test:5000/team/app:1", &["team", "all"]);
        check("reg.test:5000/teammates/app:1", &["team", "all"]);
        check("reg.test:5001/app", &[]);
        check("eu.cloud.test/app", &["cloud"]);
        check("a.eu.cloud.test/app", &[]);
        check("token.test/app", &[""]);
        check("odd.test/app", &["hub"]);
        check("empty.test/app", &[]);
        check("Not A Reference", &[]);
    }

    #[test]
    fn rejects_invalid_secret_without_leaking_it() {
        let mut secrets = PullSecrets::default();
        for wrong in ["", "{}", "[]", r#"{"auths":[]}"#] {
            assert_eq!(secrets.add_config(wrong.as_bytes()), Err(SecretsError::Form), "{wrong}");
        }

        secrets.add_legacy(br#"{"a.test":{"auth":"dTpzZWNyZXQ="}}"#).expect("the legacy format is valid");
        let shown = format!("{secrets:?} {:?}", secrets.find("a.test/x"));
        assert!(!shown.contains("secret"), "{shown}");
    }
}
