//! A minimal API client that reads its server and credentials from a kubeconfig, as kubectl does. See
//! <https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>.
//!
//! `proxy-url` and impersonation are not supported, and are rejected with an error that names them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Timeout for the TCP and TLS handshakes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an error response that is read, in bytes.
const ERROR_BODY_MAX: usize = 1 << 20;

/// An API server and the credentials for it.
pub(crate) struct Server {
    uri: Uri,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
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
        for (part, name) in [(&cluster, "proxy-url"), (&user, "as"), (&user, "username")] {
            ensure!(part[name].is_null(), "the kubeconfig uses {name:?}, which mesh does not support");
        }
        if let Some(exec) = user.get("exec") {
            user = credentials(exec)?;
        }
        let uri: Uri = cluster["server"].as_str().unwrap_or_default().parse().context("clusters.cluster.server")?;
        ensure!(uri.scheme_str() == Some("https"), "clusters.cluster.server: {uri} is not an https:// URL");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = cluster["tls-server-name"].as_str().unwrap_or(host).to_owned();
        let namespace = context["namespace"].as_str().filter(|name| !name.is_empty()).unwrap_or("default").to_owned();
        let token = match (user["token"].as_str(), user["tokenFile"].as_str()) {
            (_, Some(file)) => Some(std::fs::read_to_string(file).with_context(|| file.to_owned())?.trim().to_owned()),
            (token, None) => token.map(ToOwned::to_owned),
        };
        Ok(Self { tls: tls(&cluster, &user)?, name: name.try_into()?, uri, token, namespace })
    }

    /// Sends a GET request and returns the streaming response.
    pub(crate) async fn get(&self, path: &str) -> Result<Response<Incoming>> {
        self.send(Method::GET, path, 0, Empty::new()).await
    }

    /// Sends a request with a body of `size` bytes, and returns the streaming response.
    pub(crate) async fn send<B>(&self, method: Method, path: &str, size: u64, body: B) -> Result<Response<Incoming>>
    where
        B: Body<Data = bytes::Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let authority = self.uri.authority().map(ToString::to_string).unwrap_or_default();
        let connecting = async {
            let (host, port) = (self.uri.host().unwrap_or_default().trim_matches(['[', ']']), self.uri.port_u16());
            let stream = TcpStream::connect((host, port.unwrap_or(443))).await?;
            TlsConnector::from(self.tls.clone()).connect(self.name.clone(), stream).await
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await;
        let connected = connected.map_err(|_| anyhow!("no response within {CONNECT_TIMEOUT:?}"));
        let stream = connected.and_then(|connected| Ok(connected?)).with_context(|| {
            format!(
                "cannot connect to {authority} (every node serves the API: choose another with --context, or use \
             its kubeconfig)"
            )
        })?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let path = format!("{}{path}", self.uri.path().trim_end_matches('/'));
        let mut request = Request::builder().uri(path).header(header::HOST, &authority).header(header::ACCEPT, "*/*");
        if method != Method::GET {
            request = request.method(method).header(header::CONTENT_LENGTH, size);
        }
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = sender.send_request(request.body(body)?).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status();
        let body =
            Limited::new(response.into_body(), ERROR_BODY_MAX).collect().await.map_err(|error| anyhow!(error))?;
        let status: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        bail!(
            "{}",
            status["message"].as_str().map_or_else(|| format!("{authority} returned {code}"), ToOwned::to_owned)
        )
    }
}

/// Returns the contents of `<name>-data`, or of the file that `<name>` points to.
fn bytes(of: &Value, name: &str) -> Result<Option<Vec<u8>>> {
    if let Some(data) = of[format!("{name}-data")].as_str() {
        return Ok(Some(STANDARD.decode(data.trim()).with_context(|| format!("{name}-data"))?));
    }
    of[name].as_str().map(|file| std::fs::read(file).with_context(|| file.to_owned())).transpose()
}

fn tls(cluster: &Value, user: &Value) -> Result<Arc<ClientConfig>> {
    if cluster["insecure-skip-tls-verify"] == true {
        bail!(
            "the kubeconfig uses \"insecure-skip-tls-verify\", which mesh does not support: set \
         certificate-authority instead"
        );
    }
    let authority = bytes(cluster, "certificate-authority")?;
    let authority = authority.context("the kubeconfig has no certificate-authority for its cluster")?;
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&authority) {
        roots.add(certificate?)?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = tls.with_root_certificates(roots);
    Ok(Arc::new(match (bytes(user, "client-certificate")?, bytes(user, "client-key")?) {
        (Some(chain), Some(key)) => {
            let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>()?;
            tls.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&key)?)?
        }
        _ => tls.with_no_client_auth(),
    }))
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
        check(json!({ "proxy-url": "http://p" }), json!({}), "proxy-url");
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
