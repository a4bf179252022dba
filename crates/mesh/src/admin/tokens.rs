//! The node's side of `mesh token`.

use actors::boot::token_record;
use actors::context::{Context, unix_now};
use anyhow::{Result, anyhow, bail, ensure};
use membership::token::TokenRecord;
use membership::{features, keys, member, token};
use net_cluster::Token;
use serde_json::{Value, json};
use store::{Guard, Op};

use super::secrets::voter;

/// The line that the next machine runs. `worker`: that machine is to get no right to vote.
pub(super) async fn create(context: &Context, ttl_seconds: i64, once: bool, worker: bool) -> Result<Value> {
    let secrets = voter(context).await?;
    let view = context.view().await.map_err(|error| anyhow!(error))?;
    ensure!(
        !worker || features::level(&view) >= features::TRUST,
        "not all members know of tokens for workers: run this release on each of them first"
    );
    let known = context.home.membership()?;
    ensure!(
        known.and_then(|known| net_cluster::key::of_certificate(&known.authority)) == Some(secrets.node.fingerprint()),
        "the authority of nodes was replaced, and this node is getting its new certificate: run this again in a moment"
    );
    let token = Token::create(&secrets.node.fingerprint(), &mut rand::rng());
    let record = TokenRecord { worker, ..token_record(&token, unix_now(), ttl_seconds, once) };
    let key = keys::token(&record.id);
    let written = context.write(vec![Guard::Absent(key.clone())], vec![member::put(key, &record)]).await;
    written.map_err(|error| anyhow!(error))?;
    let address = context.config.addresses().first().map(ToString::to_string).unwrap_or_default();
    Ok(json!(format!("mesh join {address} --token {token}")))
}

/// All of them.
pub(super) async fn list(context: &Context) -> Result<Value> {
    voter(context).await?;
    let view = context.view().await.map_err(|error| anyhow!(error))?;
    Ok(serde_json::to_value(token::tokens(&view))?)
}

/// Ends one.
pub(super) async fn revoke(context: &Context, id: &str) -> Result<Value> {
    voter(context).await?;
    let key = keys::token(id);
    let view = context.view().await.map_err(|error| anyhow!(error))?;
    if view.get(&key).is_none() {
        bail!("there is no token {id:?}: `mesh token list` shows them");
    }
    context.write(Vec::new(), vec![Op::Delete(key)]).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}
