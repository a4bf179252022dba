//! Loads a user's token and client certificate, from the kubeconfig or from a credential plugin.

use std::io::IsTerminal;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use jiff::{SignedDuration, Timestamp};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::Error;
use crate::config::{data, non_empty, read_file};

/// How long the content of a token file is used, as in client-go.
const TOKEN_FILE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

/// Credentials are renewed this long before they expire, so that they are still valid when the request arrives.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_secs(10);

#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) identity: Option<Arc<CertifiedKey>>,
    expires_at: Option<Timestamp>,
}

impl Credentials {
    pub(crate) fn load(user: &Value, cluster: &Value) -> Result<Self, Error> {
        if let Some(field) = ["as", "username"].into_iter().find(|field| !user[*field].is_null()) {
            return Err(Error::Unsupported(field));
        }

        if !user["exec"].is_null() {
            return Self::from_plugin(&user["exec"], cluster);
        }

        let identity = identity(data(user, "client-certificate")?.as_deref(), data(user, "client-key")?.as_deref())?;
        if !user["auth-provider"].is_null() {
            let authorization = Some(bearer(id_token(&user["auth-provider"])?)?);
            return Ok(Self { authorization, identity, expires_at: None });
        }

        let Some(file) = non_empty(&user["tokenFile"]) else {
            let authorization = non_empty(&user["token"]).map(bearer).transpose()?;
            return Ok(Self { authorization, identity, expires_at: None });
        };

        let bytes = read_file(Path::new(file))?;
        let token = api_yaml::encoding::decode(&bytes).map_err(|cause| Error::invalid(file, cause))?;
        Ok(Self {
            authorization: Some(bearer(&token)?),
            identity,
            expires_at: Some(clock::now() + TOKEN_FILE_LIFETIME),
        })
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expires_at.is_some_and(|expires_at| expires_at <= clock::now() + EXPIRY_MARGIN)
    }

    /// See <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>.
    /// There is no timeout, because the plugin may wait for the user to sign in.
    fn from_plugin(exec: &Value, cluster: &Value) -> Result<Self, Error> {
        let program =
            non_empty(&exec["command"]).ok_or_else(|| Error::invalid("users.user.exec.command", "missing"))?;

        let output = plugin_command(program, exec, cluster)?
            .output()
            .map_err(|cause| Error::invalid(format!("cannot run the credential plugin {program}"), cause))?;
        if !output.status.success() {
            return Err(Error::invalid(format!("the credential plugin {program} failed"), output.status));
        }

        let subject = format!("invalid output from the credential plugin {program}");
        let output: Value = serde_json::from_slice(&output.stdout).map_err(|cause| Error::invalid(&subject, cause))?;
        let field = |name: &str| non_empty(&output["status"][name]);
        let pem = |name: &str| field(name).map(str::as_bytes);

        let authorization = field("token").map(bearer).transpose()?;
        let identity = identity(pem("clientCertificateData"), pem("clientKeyData"))?;
        if authorization.is_none() && identity.is_none() {
            return Err(Error::invalid(subject, "it has neither a token nor a certificate"));
        }

        let expires_at = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose();
        Ok(Self { authorization, identity, expires_at: expires_at.map_err(|cause| Error::invalid(subject, cause))? })
    }
}

fn plugin_command(program: &str, exec: &Value, cluster: &Value) -> Result<Command, Error> {
    let is_interactive = exec["interactiveMode"] != "Never" && std::io::stdin().is_terminal();
    let mut spec = json!({ "interactive": is_interactive });
    if exec["provideClusterInfo"] == true {
        spec["cluster"] = json!({
            "server": cluster["server"],
            "tls-server-name": cluster["tls-server-name"],
            "certificate-authority-data": data(cluster, "certificate-authority")?.map(|pem| STANDARD.encode(pem)),
        });
    }
    let info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": spec });

    let mut command = Command::new(program);
    command.args(exec["args"].as_array().into_iter().flatten().filter_map(Value::as_str));
    for variable in exec["env"].as_array().into_iter().flatten() {
        command.env(variable["name"].as_str().unwrap_or_default(), variable["value"].as_str().unwrap_or_default());
    }

    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() }).stderr(Stdio::inherit());
    Ok(command)
}

/// Returns the token that kubectl's `oidc` provider last saved. Only kubectl refreshes it, because a provider may accept
/// each refresh token only once, and the next one would have to be written to the kubeconfig.
fn id_token(provider: &Value) -> Result<&str, Error> {
    if provider["name"] != "oidc" {
        return Err(Error::Unsupported("auth-provider"));
    }

    non_empty(&provider["config"]["id-token"])
        .ok_or_else(|| Error::invalid("auth-provider", "it has no id-token: run `kubectl auth whoami` to get one"))
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
    let mut header = header.map_err(|_| Error::invalid("token", "it contains a control character"))?;
    header.set_sensitive(true);
    Ok(header)
}

fn identity(chain: Option<&[u8]>, key: Option<&[u8]>) -> Result<Option<Arc<CertifiedKey>>, Error> {
    let Some(chain) = chain else { return Ok(None) };
    let key = key.ok_or_else(|| Error::invalid("client-key", "required with client-certificate"))?;

    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.map_err(|cause| Error::invalid("client-certificate", cause))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|cause| Error::invalid("client-key", cause))?;

    let identity =
        tls_compat::certified_key(chain, key).map_err(|cause| Error::invalid("client-certificate", cause))?;
    Ok(Some(Arc::new(identity)))
}
