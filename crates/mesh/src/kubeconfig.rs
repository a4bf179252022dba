//! A minimal API client that reads its server and credentials from a kubeconfig, as kubectl does. See
//! <https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>.
//!
//! Impersonation is not supported, and is rejected with an error that names it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response, Uri, header};
use http_client::{Body, Client, Error, Proxy, Route, Tls, Trust};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Timeout for the TCP and TLS handshakes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the response headers. It must cover the upload of a large layer over a thin link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Maximum size of an error response that is read, in bytes.
const ERROR_BODY_MAX: usize = 1 << 20;

/// An API server and the credentials for it.
pub(crate) struct Server {
    uri: Uri,
    tls: Tls,
    route: Route,
    token: Option<String>,
    /// The context's default namespace.
    pub(crate) namespace: String,
}

/// Returns the existing files that kubectl would read.
pub(crate) fn files() -> Vec<PathBuf> {
    let named = std::env::var_os("KUBECONFIG").filter(|named| !named.is_empty());
    let default_path = || std::env::home_dir().map(|home| home.join(".kube/config"));
    let all = named.map_or_else(
        || default_path().into_iter().collect(),
        |named| std::env::split_paths(&named).collect::<Vec<_>>(),
    );
    all.into_iter().filter(|file| file.is_file()).collect()
}

/// Merges kubeconfig files. The first definition wins, and relative paths are resolved against the file that contains
/// them.
pub(crate) fn read(files: &[PathBuf]) -> Result<Value> {
    let mut merged = json!({ "clusters": [], "users": [], "contexts": [] });
    for file in files {
        let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
        let mut one = parse(&text).with_context(|| file.display().to_string())?;
        let dir = file.parent().unwrap_or(Path::new("."));
        for list in ["clusters", "users", "contexts"] {
            let entries = one[list].as_array_mut().map(std::mem::take).unwrap_or_default();
            let entries = entries.into_iter().map(|entry| resolve_paths(entry, dir));
            merged[list].as_array_mut().into_iter().for_each(|all| all.extend(entries.clone()));
        }
        if merged["current-context"].as_str().is_none_or(str::is_empty) {
            merged["current-context"] = one["current-context"].take();
        }
    }
    Ok(merged)
}

/// Parses one kubeconfig.
pub(crate) fn parse(text: &str) -> Result<Value> {
    let config: Value = serde_saphyr::from_str(text).map_err(|error| anyhow!("invalid kubeconfig: {error}"))?;
    ensure!(config.is_object() || config.is_null(), "invalid kubeconfig: expected a mapping");
    Ok(config)
}

/// Resolves an entry's relative file paths against `dir`.
fn resolve_paths(mut entry: Value, dir: &Path) -> Value {
    for part in ["cluster", "user"] {
        for name in ["certificate-authority", "client-certificate", "client-key", "tokenFile"] {
            if let Some(file) = entry[part][name].as_str() {
                entry[part][name] = dir.join(file).display().to_string().into();
            }
        }
    }
    entry
}

impl Server {
    /// Returns the server of the given context, or of the current one.
    pub(crate) fn of(config: &Value, context: Option<&str>) -> Result<Self> {
        let context = context.or(config["current-context"].as_str()).unwrap_or_default();
        let find = |list: &str, part: &str, name: &str| -> Result<Value> {
            let entry = config[list].as_array().into_iter().flatten().find(|entry| entry["name"] == name);
            entry.map(|entry| entry[part].clone()).with_context(|| format!("the kubeconfig has no {part} {name:?}"))
        };
        let context = find("contexts", "context", context)?;
        let cluster = find("clusters", "cluster", context["cluster"].as_str().unwrap_or_default())?;
        let mut user = match context["user"].as_str() {
            Some(name) => find("users", "user", name)?,
            None => Value::Null,
        };
        for name in ["as", "username"] {
            ensure!(user[name].is_null(), "the kubeconfig uses {name:?}, which mesh does not support");
        }
        if let Some(exec) = user.get("exec") {
            user = credentials(exec)?;
        }
        let uri: Uri = cluster["server"].as_str().unwrap_or_default().parse().context("clusters.cluster.server")?;
        ensure!(uri.scheme_str() == Some("https"), "clusters.cluster.server: {uri} is not an https:// URL");
        let namespace = context["namespace"].as_str().filter(|name| !name.is_empty()).unwrap_or("default").to_owned();
        let token = match (user["token"].as_str(), user["tokenFile"].as_str()) {
            (_, Some(file)) => Some(std::fs::read_to_string(file).with_context(|| file.to_owned())?.trim().to_owned()),
            (token, None) => token.map(ToOwned::to_owned),
        };

        let route = match cluster["proxy-url"].as_str().filter(|url| !url.is_empty()) {
            Some(url) => Route::Through(Proxy::parse("clusters.cluster.proxy-url", url)?),
            None => Route::Environment,
        };

        Ok(Self { tls: tls(&cluster, &user)?, route, uri, token, namespace })
    }

    /// Ignores the proxy variables, for a server that is known to be on this machine.
    pub(crate) fn without_proxy(self) -> Self {
        Self { route: Route::Direct, ..self }
    }

    /// Sends a GET request and returns the streaming response.
    pub(crate) async fn get(&self, path: &str) -> Result<Response<Body>> {
        let request = self.request(path).body(Bytes::new())?;
        self.require_success(self.client().send(request).await).await
    }

    /// Sends a request with a body of `size` bytes, and returns the streaming response.
    pub(crate) async fn send<B>(&self, method: Method, path: &str, size: u64, body: B) -> Result<Response<Body>>
    where
        B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let request = self.request(path).method(method).header(header::CONTENT_LENGTH, size).body(body)?;
        self.require_success(self.client().send_once(request).await).await
    }

    fn client(&self) -> Client {
        Client::new(self.tls.clone(), self.route.clone())
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_timeout(RESPONSE_TIMEOUT)
    }

    fn request(&self, path: &str) -> http::request::Builder {
        let url = format!("{}{path}", self.uri.to_string().trim_end_matches('/'));
        let request = Request::get(url).header(header::ACCEPT, "*/*");

        match &self.token {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        }
    }

    async fn require_success(&self, response: Result<Response<Body>, Error>) -> Result<Response<Body>> {
        let authority = self.uri.authority().map(ToString::to_string).unwrap_or_default();
        let response = response.map_err(|error| match error {
            Error::Http(_) => anyhow!(error),
            _ => anyhow!(error).context(format!(
                "cannot connect to {authority} (every node serves the API: choose another with --context, or use \
                 its kubeconfig)"
            )),
        })?;

        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }

        let body = response.into_body().read(ERROR_BODY_MAX).await?;
        let status: Value = serde_json::from_slice(&body).unwrap_or_default();
        match status["message"].as_str() {
            Some(message) => bail!("{message}"),
            None => bail!("{authority} returned {code}"),
        }
    }
}

/// Returns the contents of `<name>-data`, or of the file that `<name>` points to.
fn bytes(of: &Value, name: &str) -> Result<Option<Vec<u8>>> {
    if let Some(data) = of[format!("{name}-data")].as_str() {
        return Ok(Some(STANDARD.decode(data.trim()).with_context(|| format!("{name}-data"))?));
    }
    of[name].as_str().map(|file| std::fs::read(file).with_context(|| file.to_owned())).transpose()
}

fn tls(cluster: &Value, user: &Value) -> Result<Tls> {
    if cluster["insecure-skip-tls-verify"] == true {
        bail!(
            "the kubeconfig uses \"insecure-skip-tls-verify\", which mesh does not support: set \
         certificate-authority instead"
        );
    }

    let trust = match bytes(cluster, "certificate-authority")? {
        Some(bundle) => Trust::only(&bundle)?,
        None => Trust::System,
    };

    let identity = match (bytes(user, "client-certificate")?, bytes(user, "client-key")?) {
        (Some(chain), Some(key)) => {
            let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>()?;
            Some(Arc::new(tls_compat::certified_key(chain, PrivateKeyDer::from_pem_slice(&key)?)?))
        }
        _ => None,
    };

    Ok(Tls { trust, identity, server_name: cluster["tls-server-name"].as_str().map(str::to_owned) })
}

/// Runs an exec credential plugin. See
/// <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>.
fn credentials(exec: &Value) -> Result<Value> {
    let program = exec["command"].as_str().context("users.user.exec.command is missing")?;
    let mut command = Command::new(program);
    command.args(exec["args"].as_array().into_iter().flatten().filter_map(Value::as_str));
    for variable in exec["env"].as_array().into_iter().flatten() {
        command.env(variable["name"].as_str().unwrap_or_default(), variable["value"].as_str().unwrap_or_default());
    }
    let info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": { "interactive": false } });
    command.env("KUBERNETES_EXEC_INFO", info.to_string()).stderr(std::process::Stdio::inherit());
    let output = command.output().with_context(|| format!("cannot run the credential plugin {program}"))?;
    ensure!(output.status.success(), "the credential plugin {program} failed: {}", output.status);
    let output: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("invalid output from the credential plugin {program}"))?;
    let pem = |name: &str| output["status"][name].as_str().map(|pem| STANDARD.encode(pem));
    Ok(json!({
        "token": output["status"]["token"],
        "client-certificate-data": pem("clientCertificateData"),
        "client-key-data": pem("clientKeyData"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_files_and_first_definition_wins() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            let file = dir.path().join(name);
            std::fs::write(&file, text).expect("writes");
            file
        };
        let one =
            write("one", "clusters: [{name: a, cluster: {server: 'https://h:1', certificate-authority: ca.pem}}]\n");
        let two = write("two", "current-context: x\ncontexts: [{name: x, context: {cluster: a, namespace: n}}]\n");
        let config = read(&[one, two]).expect("a configuration");
        assert_eq!(config["current-context"], "x");
        let authority = config["clusters"][0]["cluster"]["certificate-authority"].as_str().expect("a file");
        assert!(Path::new(authority).is_absolute(), "{authority}");
        let error = Server::of(&config, None).err().expect("no such file").to_string();
        assert!(error.ends_with("ca.pem"), "{error}");
        let error = Server::of(&config, Some("y")).err().expect("no such context").to_string();
        assert_eq!(error, "the kubeconfig has no context \"y\"");
    }

    #[test]
    fn rejects_unsupported_fields_by_name() {
        let check = |cluster: Value, user: Value, expect: &str| {
            let config = json!({
                "current-context": "x",
                "contexts": [{ "name": "x", "context": { "cluster": "c", "user": "u" } }],
                "clusters": [{ "name": "c", "cluster": cluster }],
                "users": [{ "name": "u", "user": user }],
            });
            let error = Server::of(&config, None).err().expect("refused").to_string();
            assert!(error.contains(expect), "{error}");
        };
        check(json!({ "server": "https://h", "proxy-url": "ftp://p" }), json!({}), "proxy-url");
        check(json!({ "server": "http://h" }), json!({}), "not an https://");
        check(
            json!({ "server": "https://h", "insecure-skip-tls-verify": true }),
            json!({}),
            "insecure-skip-tls-verify",
        );
        check(
            json!({ "server": "https://h" }),
            json!({ "exec": { "command": "/no/such" } }),
            "cannot run the credential plugin /no/such",
        );
    }
}
