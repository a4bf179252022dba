//! Ties each new credential to the caller who requested it (ADR 168).

use actors::Node;
use anyhow::{Context, Result, anyhow, ensure};
use api_json::Value;
use apiserver::credentials::issued::{Credential, CredentialKind, SessionOwner};
use apiserver::credentials::presented::PresentedCredential;
use apiserver::credentials::session_token::SessionToken;
use auth::certificate::{Certificate, key_id};
use auth::user::{AUTHENTICATED, MASTERS};
use node_base::handles::unix_now;
use node_base::secrets::{CERTIFICATE_VALIDITY, KubeconfigUser, Secrets};
use pki::{issuance, revocation};
use tracing::warn;

use super::caller::Caller;
use super::credentials;
use super::secrets::view_and_secrets;
use kubectl_mesh::command::revoke::certificates;

/// The shortest session that can be requested, as for a ServiceAccount token.
const SESSION_SECONDS_MIN: i64 = 600;

/// Maximum size of a bearer token that opens a session. The session's record contains the token.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Fails if an API client's credential has been revoked or rotated out since it was authenticated.
pub(super) async fn confirm_caller(node: &Node, caller: &Caller) -> Result<()> {
    let Some(credential) = &caller.credential else { return Ok(()) };

    let (view, secrets) = view_and_secrets(node).await?;
    let is_valid = credential.is_valid(&view, &secrets.authority_ids(), unix_now());
    ensure!(is_valid, "the kubeconfig's credentials are expired or revoked");
    Ok(())
}

/// Issues and records a kubeconfig.
pub(super) async fn kubeconfig(
    node: &Node,
    caller: &Caller,
    server: Option<String>,
    holder: KubeconfigUser,
) -> Result<Value> {
    let kubeconfig = credentials::kubeconfig(node, caller.forwarder.as_ref(), server, holder).await?;
    let der = certificates(kubeconfig.as_str().unwrap_or_default()).pop().context("invalid --server")?;
    let credential = Credential::of_certificate(&Certificate::read(&der)?, caller.issuer());

    if let Err(error) = record(node, &credential).await {
        // Root on a node needs a kubeconfig to examine a cluster that cannot write.
        if caller.credential.is_some() {
            return Err(error);
        }
        warn!(error = format!("{error:#}"), user = credential.user, "issued a kubeconfig without a record");
    }
    Ok(kubeconfig)
}

/// Opens a dashboard session that acts as the caller.
pub(super) async fn session(node: &Node, caller: &Caller, ttl_seconds: i64) -> Result<SessionToken> {
    ensure!(ttl_seconds >= SESSION_SECONDS_MIN, "--ttl must be at least 10m");
    ensure!(caller.impersonated.is_none(), "a dashboard session cannot be opened for an impersonated user");
    if let Some(PresentedCredential::Token { text, .. }) = caller.credential.as_deref() {
        ensure!(!text.is_empty(), "a dashboard session cannot be opened for an anonymous user");
        ensure!(
            text.len() <= TOKEN_BYTES_MAX,
            "the kubeconfig's token is longer than {TOKEN_BYTES_MAX} bytes: paste it into the dashboard's sign-in page"
        );
    }

    // A user's revocation is stored only for as long as a certificate can last.
    let seconds_max = node.local.config.api.max_token_seconds.min(CERTIFICATE_VALIDITY.as_secs());
    let (view, secrets) = view_and_secrets(node).await?;

    let mut user = caller.user.clone();
    if caller.credential.is_none() {
        user.groups = vec![MASTERS.into(), AUTHENTICATED.into()];
    }

    let token = SessionToken::random();
    let mut session = Credential {
        id: token.id(),
        hashes: vec![token.id()],
        user: user.name.clone(),
        issuer: caller.issuer(),
        not_before: revocation::session_start(&view, &user.name),
        expires: unix_now() + ttl_seconds.min(seconds_max.cast_signed()),
        authority: key_id(secrets.api.certificate()),
        kind: CredentialKind::Session(SessionOwner::User(user)),
    };
    if let Some(credential) = &caller.credential {
        session = credential.bind(session, &token).context("a dashboard session cannot open another one")?;
    }

    record(node, &session).await?;
    Ok(token)
}

async fn record(node: &Node, credential: &Credential) -> Result<()> {
    // The caller has just read the newest state. Without a quorum, a second such read would double its wait.
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    let key = node.cluster_key.borrow().clone().context("this node does not hold the cluster key")?;
    let ops = issuance::record(&view, &Secrets::open(&view, &key)?.authority_ids(), credential)?;

    let written = node.store.write(Vec::new(), ops).await;
    written.map_err(|error| anyhow!(error)).context("failed to record the credential")
}
