//! The server side of `mesh token`.

use actors::Node;
use actors::boot::token_record;
use anyhow::{Result, anyhow, bail, ensure};
use api_json::{Value, json};
use apiserver::credentials::issued::{Credential, CredentialKind};
use auth::certificate::key_id;
use membership_core::token::TokenRecord;
use membership_core::{features, keys, member, token};
use net_cluster::Token;
use node_base::handles::unix_now;
use pki::issuance;
use store::{Guard, Op};

use super::addresses::AddressView;
use super::caller::Caller;
use super::ping;
use super::secrets::{view_and_secrets, voter_secrets};

/// Creates a join token and returns the `mesh join` command line. With `worker`, the joining node may never vote.
pub(super) async fn create(node: &Node, caller: &Caller, ttl_seconds: i64, once: bool, worker: bool) -> Result<Value> {
    let (view, secrets) = view_and_secrets(node).await?;
    ensure!(
        !worker || features::level(&view) >= features::TRUST,
        "some members do not support worker tokens: upgrade every member to this release first"
    );

    let membership = node.local.data_dir.membership()?;
    let authority = membership.and_then(|membership| net_cluster::key::of_certificate(&membership.authority));
    ensure!(
        authority == Some(secrets.node.fingerprint()),
        "the node CA was rotated and this node is still renewing its certificate: try again in a moment"
    );

    let token = Token::create(&secrets.node.fingerprint(), &mut rand::rng());
    let record = TokenRecord { worker, ..token_record(&token, unix_now(), ttl_seconds, once) };
    let credential = Credential {
        id: record.id.clone(),
        hashes: Vec::new(),
        kind: CredentialKind::JoinToken,
        user: String::new(),
        issuer: caller.issuer(),
        not_before: record.created,
        expires: record.expires,
        authority: key_id(secrets.api.certificate()),
    };

    let key = keys::token(&record.id);
    let mut ops = issuance::record(&view, &secrets.authority_ids(), &credential)?;
    ops.push(member::put(key.clone(), &record));
    node.store.write(vec![Guard::Absent(key)], ops).await.map_err(|error| anyhow!(error))?;

    let members = ping::members(node);
    let is_live = |id| node.members.liveness.unreachable_for(id).is_none();
    let outside = AddressView::of(node.local.id(), &members).and_then(|view| view.join_address(is_live));
    let address = outside.or(node.local.config.addresses().first().copied());
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    Ok(json!(format!("mesh join {address} --token {token}")))
}

/// Lists the join tokens.
pub(super) async fn list(node: &Node) -> Result<Value> {
    voter_secrets(node).await?;
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    Ok(api_json::to_value(token::tokens(&view))?)
}

/// Revokes a join token.
pub(super) async fn revoke(node: &Node, id: &str) -> Result<Value> {
    voter_secrets(node).await?;

    let key = keys::token(id);
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    if view.get(&key).is_none() {
        bail!("token {id:?} not found: run `mesh token list` to list the tokens");
    }

    node.store.write(Vec::new(), vec![Op::Delete(key)]).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}
