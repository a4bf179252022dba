//! The server side of `mesh revoke`.

use actors::Node;
use admin_protocol::IssuedAction;
use admin_protocol::responses::{IssuedCredential, RevocationReport};
use anyhow::{Result, anyhow, bail};
use api_json::{Value, json};
use apiserver::credentials::issued::{self, Credential, CredentialKind};
use auth::certificate::Certificate;
use node_base::audit::LOCAL_USER_PREFIX;
use node_base::handles::unix_now;
use pki::revocation;
use store::View;

use super::secrets::{view_and_secrets, voter_secrets};

/// How often to search for credentials that were issued while their issuer was being revoked.
const ROUNDS_MAX: usize = 16;

/// Selects credentials from all records.
type Selector<'a> = dyn Fn(&[Credential]) -> Vec<&Credential> + Sync + 'a;

/// Revokes all client certificates and dashboard sessions of a user.
pub(super) async fn user(node: &Node, user: &str, action: Option<IssuedAction>) -> Result<Value> {
    let (view, _) = view_and_secrets(node).await?;
    revocation::user(&node.store, user).await.map_err(|error| anyhow!(error))?;

    // That revocation goes by date, so it misses what a voter with a faster clock has just issued.
    revoke_all(node, &|all| all.iter().filter(|credential| is_held_by(credential, user)).collect()).await?;

    let mut report =
        follow_up(node, user, &|all| issued::descendants(all, |issuer| issuer.user == user), action).await?;
    if !is_known(&view, user) {
        report.is_unknown = !has_other_credentials(&issued::all(&view), user, action);
        report.warnings.push(format!(
            "no certificate of {user:?} is on record: check the spelling. Certificates from 0.3.0 or earlier have no \
             record, and this command does not revoke ServiceAccount or single sign-on tokens"
        ));
    }
    Ok(if action.is_some() { api_json::to_value(report)? } else { Value::Null })
}

/// Revokes one certificate and its dashboard sessions.
pub(super) async fn certificate(node: &Node, der: &[u8], action: Option<IssuedAction>) -> Result<Value> {
    let secrets = voter_secrets(node).await?;
    let certificate = Certificate::read(der)?;
    revocation::certificate(&node.store, &certificate).await.map_err(|error| anyhow!(error))?;

    let ids = certificate.ids();
    let user = &certificate.user.name;
    let select: &Selector<'_> =
        &|all| issued::descendants(all, |issuer| issuer.hashes.iter().any(|id| ids.contains(id)));

    let mut report = follow_up(node, user, select, action).await?;
    if !secrets.authority_ids().contains(&certificate.authority_key_id) {
        report.is_unknown = true;
        report
            .warnings
            .push(format!("no current CA of this cluster issued the certificate of {user:?}: check the file"));
    }
    Ok(if action.is_some() { api_json::to_value(report)? } else { json!(user) })
}

fn is_held_by(credential: &Credential, user: &str) -> bool {
    credential.kind != CredentialKind::JoinToken && credential.user == user
}

/// Returns whether the records know a user: a local account as an issuer, and any other user by a certificate.
fn is_known(view: &View, user: &str) -> bool {
    let all = issued::all(view);
    if user.starts_with(LOCAL_USER_PREFIX) {
        return all.iter().any(|credential| credential.issuer.user == user);
    }
    all.iter().any(|credential| credential.kind == CredentialKind::Certificate && credential.user == user)
}

/// Returns whether a revocation covers anything of a user without certificates, such as a ServiceAccount.
fn has_other_credentials(all: &[Credential], user: &str, action: Option<IssuedAction>) -> bool {
    let revokes_issued = action == Some(IssuedAction::Revoke);
    all.iter().any(|credential| is_held_by(credential, user) || revokes_issued && credential.issuer.user == user)
}

/// Lists or revokes what was issued, and handles the credentials of older releases.
async fn follow_up(
    node: &Node,
    user: &str,
    select: &Selector<'_>,
    action: Option<IssuedAction>,
) -> Result<RevocationReport> {
    let issued = match action {
        Some(IssuedAction::Revoke) => revoke_all(node, select).await?,
        Some(IssuedAction::List) | None => still_valid(node, select).await?,
    };

    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    let mut warnings = Vec::new();
    match revocation::shared_sessions(&node.api, &view).await {
        Ok(false) => {}
        Ok(true) => warnings.push("dashboard links from 0.3.0 or earlier have no owner, so all were revoked".into()),
        Err(error) => {
            bail!("revoked, but failed to delete the dashboard's ServiceAccount kube-system/mesh-ui: {error}")
        }
    }

    Ok(RevocationReport {
        user: user.into(),
        issued: issued.into_iter().map(describe).collect(),
        warnings,
        is_unknown: false,
    })
}

/// Revokes the selected credentials until none is valid, and returns them.
async fn revoke_all(node: &Node, select: &Selector<'_>) -> Result<Vec<Credential>> {
    let mut revoked = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let valid = still_valid(node, select).await?;
        if valid.is_empty() {
            return Ok(revoked);
        }

        revocation::credentials(&node.store, &valid).await.map_err(|error| anyhow!(error))?;
        revoked.extend(valid);
    }

    bail!("new credentials are being issued as fast as they are revoked: see docs/security/lost-machine.md")
}

async fn still_valid(node: &Node, select: &Selector<'_>) -> Result<Vec<Credential>> {
    let (view, secrets) = view_and_secrets(node).await?;
    let trusted = secrets.authority_ids();
    let now = unix_now();

    let all = issued::all(&view);
    Ok(select(&all).into_iter().filter(|credential| credential.is_valid(&view, &trusted, now)).cloned().collect())
}

fn describe(credential: Credential) -> IssuedCredential {
    let kind = match credential.kind {
        CredentialKind::Certificate => "certificate",
        CredentialKind::JoinToken => "join-token",
        CredentialKind::Session(_) => "session",
    };
    IssuedCredential {
        kind: kind.into(),
        id: credential.hashes.into_iter().next().unwrap_or(credential.id),
        user: credential.user,
        issued_by: credential.issuer.user,
        expires: credential.expires,
    }
}
