//! Image credential provider plugins: executables that return registry credentials, typically for cloud registries.
//!
//! With `tokenAttributes`, a plugin receives a token of the pod's ServiceAccount; see [`PullIdentity`].
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/kubelet-credential-provider/>.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use api_json::{Value, json};
use container_runtime::PullSecrets;
pub use identity::PullIdentity;
use identity::{AccountInfo, TokenAttributes};
use jiff::SignedDuration;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::images::pull_records::{Login, Owner};

mod identity;

/// The timeout of a plugin, as upstream.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum response size, in bytes.
const RESPONSE_MAX: u64 = 1 << 20;

/// Maximum number of cached responses. The cache is cleared when it is full.
const CACHE_MAX: usize = 1024;

/// Runs credential provider plugins and caches their responses.
#[derive(Debug)]
pub struct CredentialProviders {
    dir: PathBuf,
    cache: Mutex<BTreeMap<String, CachedResponse>>,
}

#[derive(Debug)]
struct CachedResponse {
    secrets: PullSecrets,
    expires_at: Instant,
}

/// `CredentialProviderConfig`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    providers: Vec<Provider>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Provider {
    name: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    api_version: String,
    args: Vec<String>,
    env: Vec<Variable>,
    token_attributes: Option<TokenAttributes>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Variable {
    name: String,
    value: String,
}

/// `CredentialProviderResponse`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ProviderResponse {
    cache_key_type: String,
    cache_duration: Option<String>,
    auth: Value,
}

impl CredentialProviders {
    /// Uses the plugins in `dir`, which may not exist.
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, cache: Mutex::default() }
    }

    /// Returns the credentials for an image from all matching plugins. A failing plugin is skipped.
    pub async fn credentials(&self, reference: &str, pull_identity: &PullIdentity<'_>) -> Vec<Login> {
        let config = match self.config().await {
            Ok(config) => config,
            Err(error) => {
                warn!(dir = %self.dir.display(), %error, "cannot read the credential provider configuration");
                return Vec::new();
            }
        };

        let mut logins = Vec::new();
        for provider in config.providers.iter().filter(|provider| provider.is_for(reference)) {
            match self.secrets(provider, reference, pull_identity).await {
                Ok((secrets, owner)) => {
                    let matching = secrets.find(reference).into_iter();
                    logins.extend(matching.map(|credentials| Login { credentials, owner: owner.clone() }));
                }
                Err(error) => {
                    warn!(program = provider.name, image = reference, %error, "the credential provider failed")
                }
            }
        }

        logins
    }

    async fn config(&self) -> io::Result<Config> {
        match tokio::fs::read_to_string(self.dir.join("config.yaml")).await {
            Ok(text) => serde_saphyr::from_str(&text).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Config::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns one provider's credentials for an image, from the cache or by running the provider, and whose they are:
    /// the node's or a ServiceAccount's.
    async fn secrets(
        &self,
        provider: &Provider,
        reference: &str,
        pull_identity: &PullIdentity<'_>,
    ) -> io::Result<(PullSecrets, Owner)> {
        let mut request = provider.request(reference);
        let mut caller = provider.name.clone();
        let mut owner = Owner::Node;
        let mut token_attributes = None;

        if let Some(attributes) = &provider.token_attributes {
            match pull_identity.account_info(attributes).await? {
                AccountInfo::NoAccount if attributes.require_service_account == Some(true) => {
                    return Ok((PullSecrets::default(), owner));
                }
                AccountInfo::NoAccount => {}
                AccountInfo::Account { uid, key, annotations } => {
                    owner = Owner::ServiceAccount(uid);
                    caller = format!("{caller} {key}");
                    request["serviceAccountAnnotations"] = json!(annotations);
                    token_attributes = Some(attributes);
                }
            }
        }

        let keys = CacheKeys::new(&caller, reference);
        if let Some(secrets) = self.cached(&keys) {
            return Ok((secrets, owner));
        }

        if let Some(attributes) = token_attributes {
            request["serviceAccountToken"] =
                pull_identity.token(&attributes.service_account_token_audience).await?.into();
        }
        let invoked = timeout(TIMEOUT, provider.invoke(&self.dir, &request)).await;
        // The first `?` is for the timeout, and the second for the provider's own failure.
        let response = invoked.map_err(|_| io::Error::other(format!("no response within {TIMEOUT:?}")))??;

        let mut secrets = PullSecrets::default();
        secrets.add_config(json!({ "auths": response.auth }).to_string().as_bytes()).map_err(io::Error::other)?;

        // Credentials that are tied to one token are not cached.
        let is_reusable = token_attributes.is_none_or(|attributes| attributes.cache_type == "ServiceAccount");
        if is_reusable
            && let Some(ttl) = provider.cache_duration(&response)
            && let Some(key) = keys.select(&response.cache_key_type)
        {
            self.store(key, secrets.clone(), ttl);
        }

        Ok((secrets, owner))
    }

    /// Returns the most specific response that has not expired.
    fn cached(&self, keys: &CacheKeys) -> Option<PullSecrets> {
        let cache = self.cache.lock();
        for key in [&keys.image, &keys.registry, &keys.global] {
            if let Some(response) = cache.get(key)
                && Instant::now() < response.expires_at
            {
                return Some(response.secrets.clone());
            }
        }

        None
    }

    fn store(&self, key: String, secrets: PullSecrets, ttl: Duration) {
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_MAX {
            cache.clear();
        }

        cache.insert(key, CachedResponse { secrets, expires_at: Instant::now() + ttl });
    }
}

/// A request's cache key for each `cacheKeyType`.
struct CacheKeys {
    image: String,
    registry: String,
    global: String,
}

impl CacheKeys {
    /// Returns the keys under which a response for an image may be cached. `caller` names the provider, and the
    /// ServiceAccount if the provider receives one.
    fn new(caller: &str, reference: &str) -> Self {
        let registry = reference.split('/').next().unwrap_or_default();
        Self {
            image: format!("{caller} image {reference}"),
            registry: format!("{caller} registry {registry}"),
            global: caller.to_owned(),
        }
    }

    fn select(self, key_type: &str) -> Option<String> {
        match key_type {
            "Image" => Some(self.image),
            "Registry" => Some(self.registry),
            "Global" => Some(self.global),
            _ => None,
        }
    }
}

impl Provider {
    /// Returns whether `matchImages` matches, using the same patterns as pull secrets.
    fn is_for(&self, reference: &str) -> bool {
        let placeholder = json!({ "username": "anybody" });
        let auths: BTreeMap<&str, &Value> =
            self.match_images.iter().map(|pattern| (pattern.as_str(), &placeholder)).collect();

        let mut patterns = PullSecrets::default();
        let read = patterns.add_config(json!({ "auths": auths }).to_string().as_bytes());
        read.is_ok() && !patterns.find(reference).is_empty()
    }

    /// Returns how long a response may be cached, or `None` if it must not be.
    fn cache_duration(&self, response: &ProviderResponse) -> Option<Duration> {
        let text = response.cache_duration.as_deref().unwrap_or(&self.default_cache_duration);
        let ttl: SignedDuration = text.parse().ok()?;
        Duration::try_from(ttl).ok().filter(|ttl| !ttl.is_zero())
    }

    fn request(&self, reference: &str) -> Value {
        json!({ "apiVersion": self.api_version, "kind": "CredentialProviderRequest", "image": reference })
    }

    /// Runs the provider's executable with `request` on its stdin, and parses its stdout.
    async fn invoke(&self, dir: &Path, request: &Value) -> io::Result<ProviderResponse> {
        if Path::new(&self.name).file_name().is_none_or(|name| name != self.name.as_str()) {
            return Err(io::Error::other("the provider name is not a plain file name"));
        }

        let mut command = Command::new(dir.join("bin").join(&self.name));
        command
            .args(&self.args)
            .envs(self.env.iter().map(|variable| (&variable.name, &variable.value)))
            .kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // A plugin may respond without reading its input.
            let _ = stdin.write_all(request.to_string().as_bytes()).await;
        }

        let mut response = Vec::new();
        if let Some(stdout) = child.stdout.take() {
            stdout.take(RESPONSE_MAX).read_to_end(&mut response).await?;
        }

        let status = child.wait().await?;
        if !status.success() {
            return Err(io::Error::other(format!("the provider failed with {status}")));
        }
        serde_json::from_slice(&response).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use api::kinds::pod::POD;
    use api::kinds::service_account::SERVICE_ACCOUNT;
    use api::meta;
    use api_client_testing::Cluster;
    use container_runtime::PodRef;

    use super::*;

    const CONFIG: &str = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n\
        - { name: cloud, matchImages: ['*.cloud.test'], defaultCacheDuration: 1h, apiVersion: credentialprovider.kubelet.k8s.io/v1,\n\
        \x20   args: [get], env: [{ name: WHO, value: mesh }] }\n- { name: ../escape, matchImages: [other.test] }\n";

    /// Echoes the requested image as the password, and counts its invocations.
    const PROGRAM: &str = r#"#!/bin/sh
echo x >> "$(dirname "$0")/count"
image=$(sed 's/.*"image":"\([^"]*\)".*/\1/')
echo "{\"cacheKeyType\":\"Registry\",\"auth\":{\"*.cloud.test\":{\"username\":\"$WHO-$1\",\"password\":\"$image\"}}}"
"#;

    /// Echoes the whole request as the password.
    const ECHO: &str = r#"#!/bin/sh
echo "{\"cacheKeyType\":\"Global\",\"auth\":{\"*.test\":{\"username\":\"u\",\"password\":\"$(sed 's/"//g')\"}}}"
"#;

    #[tokio::test]
    async fn provider_gets_token_if_configured() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("bin")).unwrap();
        let program = dir.path().join("bin/cloud");
        fs::write(&program, ECHO).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let cluster = Cluster::start().await;
        let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": { "name": "sa", "namespace": "default", "annotations": { "role": "r", "other": "o" } } });
        cluster.create(&SERVICE_ACCOUNT, "default", &account).await;
        // A node can request tokens only for its own pods' accounts and the audiences that they name.
        let token = json!({ "serviceAccountToken": { "path": "t", "audience": "aud" } });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p", "namespace": "default" }, "spec": {
            "nodeName": "n1", "serviceAccountName": "sa", "automountServiceAccountToken": false,
            "containers": [{ "name": "c", "image": "a.test/app" }],
            "volumes": [{ "name": "v", "projected": { "sources": [token] } }],
        } });
        let made = cluster.create(&POD, "default", &pod).await;
        let pod = PodRef { uid: meta::uid(&made).into(), namespace: "default".into(), name: "p".into() };
        let api = cluster.local_api();
        let invoke = async |attributes: &str, service_account: &str| {
            let config = format!(
                "providers: [{{ name: cloud, matchImages: [a.test], defaultCacheDuration: 1h, tokenAttributes: {{ {attributes} }} }}]"
            );
            fs::write(dir.path().join("config.yaml"), config).unwrap();
            let pull_identity = PullIdentity { api: &api, pod: &pod, service_account };
            let found = CredentialProviders::new(dir.path().to_owned()).credentials("a.test/app", &pull_identity).await;
            assert!(found.iter().all(|login| (login.owner == Owner::Node) == service_account.is_empty()));
            found.first().map(|one| one.credentials.password.clone())
        };
        // The provider is not called without a service account or a token.
        let required = "serviceAccountTokenAudience: aud, cacheType: ServiceAccount, requireServiceAccount: true";
        assert_eq!(invoke(required, "").await, None);
        assert_eq!(invoke(&format!("{required}, requiredServiceAccountAnnotationKeys: [none]"), "sa").await, None);
        let request_text = invoke(&format!("{required}, requiredServiceAccountAnnotationKeys: [role]"), "sa")
            .await
            .expect("the provider is called");
        assert!(
            request_text.contains("serviceAccountToken:ey")
                && request_text.contains("serviceAccountAnnotations:{role:r}"),
            "{request_text}"
        );
        let optional = "serviceAccountTokenAudience: aud, cacheType: Token, requireServiceAccount: false";
        let bare = invoke(optional, "").await.expect("the provider is called");
        assert!(bare.contains("a.test/app") && !bare.contains("serviceAccount"), "{bare}");
    }

    #[tokio::test]
    async fn provider_response_is_cached_per_registry() {
        let dir = tempfile::tempdir().unwrap();
        let providers = CredentialProviders::new(dir.path().to_owned());
        let cluster = Cluster::start().await;
        let pod = PodRef::default();
        let pull_identity = PullIdentity { api: &cluster.local_api(), pod: &pod, service_account: "" };
        assert!(
            providers.credentials("a.cloud.test/app:1", &pull_identity).await.is_empty(),
            "no providers are configured"
        );
        fs::create_dir(dir.path().join("bin")).unwrap();
        fs::write(dir.path().join("config.yaml"), CONFIG).unwrap();
        let program = dir.path().join("bin/cloud");
        fs::write(&program, PROGRAM).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        for (image, expect) in [
            ("a.cloud.test/app:1", Some("a.cloud.test/app:1")),
            ("a.cloud.test/other:1", Some("a.cloud.test/app:1")),
            ("b.cloud.test/app:1", Some("b.cloud.test/app:1")),
            ("cloud.test/app:1", None),
            ("other.test/app:1", None),
        ] {
            let found = providers.credentials(image, &pull_identity).await;
            let found: Vec<_> = found
                .iter()
                .map(|one| (one.credentials.username.as_str(), one.credentials.password.as_str()))
                .collect();
            assert_eq!(found, expect.map(|password| ("mesh-get", password)).into_iter().collect::<Vec<_>>(), "{image}");
        }
        assert_eq!(fs::read_to_string(dir.path().join("bin/count")).unwrap().lines().count(), 2);
    }
}
