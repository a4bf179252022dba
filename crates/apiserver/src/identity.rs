//! Authenticates bearer tokens that Mesh did not issue: with an OpenID Connect provider, or with the token webhook.

pub(crate) mod provider;

use std::sync::Arc;
use std::time::Duration;

use api_json::{Value, json};
use auth::User;
use auth::oidc::Jwt;
use auth::webhook::Connection;
use tokio::sync::Semaphore;

use crate::egress::webhook;
use crate::state::ServerState;
use crate::state::access::Authentication;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the webhook's acceptance of a token is cached, as upstream.
const ACCEPTED_TTL: Duration = Duration::from_secs(120);

/// How long its rejection is cached.
const REJECTED_TTL: Duration = Duration::from_secs(10);

/// Limits concurrent webhook calls, which anyone can cause by sending random tokens.
static WEBHOOK_CALLS: Semaphore = Semaphore::const_new(64);

/// A token's user and the requested audiences that it is valid for, or the reason that it is rejected.
pub(crate) type Review = Result<(User, Vec<String>), String>;

/// Reviews a token for `audiences`, or for the API if there are none. Returns `None` if no authenticator is configured for it.
pub(crate) async fn review(shared: &Arc<ServerState>, token: &str, audiences: &[String]) -> Option<Review> {
    let settings = shared.access.authentication.get(shared).await?;
    let jwt = Jwt::parse(token);
    let issuer = jwt.as_ref().map(Jwt::issuer).unwrap_or_default();

    // A ServiceAccount token that was rejected here may still be valid for another audience, so it must not leave the cluster.
    if issuer == shared.config.service_account_issuer || issuer == "kubernetes/serviceaccount" {
        return None;
    }

    let audiences = if audiences.is_empty() { shared.tokens.audiences() } else { audiences };
    match (settings.providers.iter().find(|provider| provider.issuer.url == issuer), &jwt) {
        (Some(provider), Some(jwt)) => {
            let user = provider::authenticate(shared, provider, token, jwt).await;
            Some(user.and_then(|user| Ok((user, common_audiences(audiences, shared.tokens.audiences())?))))
        }
        (None, Some(_)) if settings.webhook.is_none() && !settings.providers.is_empty() => {
            Some(Err(format!("the token's issuer {issuer:?} is not exactly the URL of a configured one")))
        }
        _ => Some(call_webhook(shared, &settings, settings.webhook.as_ref()?, token, audiences).await),
    }
}

/// Returns the requested audiences that are also valid. Fails if there are none.
fn common_audiences(requested: &[String], valid: &[String]) -> Result<Vec<String>, String> {
    let common: Vec<String> = requested.iter().filter(|audience| valid.contains(audience)).cloned().collect();
    if common.is_empty() { Err(format!("the token is not valid for the audiences {requested:?}")) } else { Ok(common) }
}

/// Sends a TokenReview to the token webhook, unless its verdict on this token and these audiences is cached.
async fn call_webhook(
    shared: &ServerState,
    settings: &Authentication,
    connection: &Connection,
    token: &str,
    audiences: &[String],
) -> Review {
    let spec = json!({ "token": token, "audiences": audiences });
    let request = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec }).to_string();

    if let Some(cached) = settings.reviews.get(&request) {
        return cached;
    }

    let calling = async {
        let _permit = WEBHOOK_CALLS.acquire().await;
        webhook::post(shared, connection, request.clone().into(), WEBHOOK_TIMEOUT).await.and_then(webhook::successful)
    };
    let response = tokio::time::timeout(WEBHOOK_TIMEOUT, calling).await.unwrap_or_else(|_| Err("timed out".to_owned()));
    let response = response.and_then(|body| serde_json::from_slice::<Value>(&body).map_err(|error| error.to_string()));
    let response = response.map_err(|why| format!("failed to call the token webhook: {why}"))?;

    let review = read_status(&response["status"], audiences, shared.tokens.audiences());
    // A failed call has returned above, so only the webhook's own verdicts are cached.
    settings.reviews.insert(&request, review.clone(), if review.is_ok() { ACCEPTED_TTL } else { REJECTED_TTL });
    review
}

/// Parses the status of the webhook's TokenReview. If it lists no audiences, the token is valid only for
/// `api_audiences`.
fn read_status(status: &Value, requested: &[String], api_audiences: &[String]) -> Review {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let texts = |value: &Value| value.as_array().into_iter().flatten().map(text).collect::<Vec<_>>();

    let info = &status["user"];
    if status["authenticated"] != true || text(&info["username"]).is_empty() {
        return Err(format!("the token webhook rejected the token: {:.256}", text(&status["error"])));
    }

    let extra = info["extra"].as_object().into_iter().flatten().map(|(key, values)| (key.to_string(), texts(values)));
    let name = text(&info["username"]);
    let uid = text(&info["uid"]);
    let mut user = User { name, uid, groups: texts(&info["groups"]), extra: extra.collect() };
    user.authenticated();

    let audiences = texts(&status["audiences"]);
    Ok((user, common_audiences(requested, if audiences.is_empty() { api_audiences } else { &audiences })?))
}
