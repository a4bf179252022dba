//! The node's side of `mesh kubeconfig`, `mesh ui`, `mesh revoke` and `mesh rotate`: on voters, which hold the cluster's secrets.

use std::time::Duration;

use actors::context::Context;
use actors::pki::secrets::{CERTIFICATE_VALIDITY, Holder};
use actors::pki::{revocation, rotation, sign_in};
use anyhow::{Result, anyhow, ensure};
use membership::{Member, Role};
use serde_json::{Value, json};

use super::ping;
use super::secrets::voter;

/// Other nodes that a kubeconfig names: with its own as many as the largest quorum has.
const OTHERS: usize = 4;

/// Whom a kubeconfig is for; the administrator's user keeps its groups where no other user is named.
pub(super) fn holder(user: Option<String>, groups: Vec<String>, ttl_seconds: Option<i64>) -> Result<Holder> {
    let administrator = Holder::administrator();
    let validity = match ttl_seconds {
        Some(seconds) => Duration::from_secs(seconds.try_into()?),
        None => CERTIFICATE_VALIDITY,
    };
    ensure!(validity <= CERTIFICATE_VALIDITY, "--ttl: a certificate is good for 365d at most");
    Ok(match user {
        Some(user) => Holder { user, groups, validity },
        None => Holder { validity, ..administrator },
    })
}

/// A kubeconfig for this holder.
pub(super) async fn kubeconfig(context: &Context, server: Option<String>, holder: Holder) -> Result<Value> {
    let secrets = voter(context).await?;
    let (server, others) = match server {
        Some(server) => (server, Vec::new()),
        None => (here(context), others(context)),
    };
    let view = context.view().await.map_err(|error| anyhow!(error))?;
    let now = revocation::valid_from(&view, &holder.user, clock::system());
    Ok(json!(secrets.kubeconfig(&server, &others, &holder, now)?))
}

/// API endpoints of other members, by their names: voters first, since they answer themselves.
fn others(context: &Context) -> Vec<(String, String)> {
    let mut members = ping::members(context);
    members.retain(|member| member.id != context.id());
    members.sort_by_key(|member| (member.role != Role::Voter, member.name.clone()));
    let server = |member: Member| Some((member.name, format!("https://{}", member.api_addresses.first()?)));
    members.into_iter().filter_map(server).take(OTHERS).collect()
}

/// This node's API endpoint.
fn here(context: &Context) -> String {
    let address = context.config.api_addresses().first().map(ToString::to_string).unwrap_or_default();
    format!("https://{address}")
}

/// Where the dashboard is, with a token behind `#`: browsers send no server what is there.
pub(super) async fn dashboard(context: &Context, server: Option<String>, ttl_seconds: i64) -> Result<Value> {
    voter(context).await?;
    let token = sign_in::token(context, ttl_seconds).await?;
    let server = server.unwrap_or_else(|| here(context));
    Ok(json!(format!("{}/ui/#token={token}", server.trim_end_matches('/'))))
}

/// Ends all certificates of a user.
pub(super) async fn revoke_user(context: &Context, user: &str) -> Result<Value> {
    voter(context).await?;
    revocation::user(context, user).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}

/// Ends one; tells whose it was.
pub(super) async fn revoke_certificate(context: &Context, der: &[u8]) -> Result<Value> {
    voter(context).await?;
    Ok(json!(revocation::certificate(context, der).await.map_err(|error| anyhow!(error))?))
}

/// Puts new authorities beside the old.
pub(super) async fn begin(context: &Context) -> Result<Value> {
    voter(context).await?;
    rotation::begin(context).await?;
    Ok(Value::Null)
}

/// Why the old authorities are still needed.
pub(super) async fn needs(context: &Context) -> Result<Value> {
    voter(context).await?;
    Ok(json!(rotation::needs(context).await.map_err(|error| anyhow!(error))?))
}

/// Drops the old authorities.
pub(super) async fn finish(context: &Context, force: bool) -> Result<Value> {
    voter(context).await?;
    rotation::finish(context, force).await?;
    Ok(Value::Null)
}
