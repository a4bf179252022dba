//! The server's part of the dashboard's single sign-on: the authorization code flow with PKCE (RFC 7636).
//!
//! The page may connect only to this server, so the server redeems the code for it. The endpoint is public, because
//! its caller is not signed in yet. It grants nothing itself: the token that it returns is verified on every request.

use std::sync::Arc;
use std::time::Duration;

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use go_compat::url::escape;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::Semaphore;
use tracing::debug;

use crate::audit;
use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::identity::{self, provider};
use crate::request::head::{Head, Session};
use crate::response::{error_response, plain};
use crate::state::ServerState;
use crate::state::access::DashboardClient;
use crate::status::ApiError;

/// `GET` returns where to send the browser, or an empty object if sign-on is off. `POST` redeems a code.
pub(crate) const PATH: &str = "/ui/oidc";

const MAX_BODY_BYTES: usize = 16 << 10;

const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the requests that anonymous clients can make this server send to the provider.
static CALLS: Semaphore = Semaphore::const_new(8);

/// Serves [`PATH`]. Every `POST` is audited as a sign-in attempt.
pub(crate) async fn handle(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    body: Incoming,
) -> Response<ReplyBody> {
    let settings = shared.access.authentication.get(shared).await;
    let result = match (&head.method, settings.as_ref().and_then(|settings| settings.dashboard.as_ref())) {
        (&Method::GET, None) => Ok(json!({})),
        (&Method::GET, Some(client)) => describe(shared, client).await,
        (&Method::POST, Some(client)) => redeem(shared, client, body).await,
        _ => Err(ApiError::no_such_path()),
    };

    if head.method == Method::POST {
        record_attempt(shared, session, &result).await;
    }

    match result {
        Ok(value) => plain(200, "application/json", value.to_string().into_bytes().into()),
        Err(error) => error_response(Encoding::Json, &error),
    }
}

/// Audits the redemption of a code, as the user whom the cluster sees in the token.
async fn record_attempt(shared: &Arc<ServerState>, session: &Session, result: &Result<Value, ApiError>) {
    let user = match result {
        Ok(response) => match identity::review(shared, response["token"].as_str().unwrap_or_default(), &[]).await {
            Some(Ok((user, _))) => Ok(user),
            _ => Err(ApiError::unauthorized()),
        },
        Err(error) => Err(error.clone()),
    };

    audit::sign_in::record(shared, session, "oidc", user.as_ref()).await;
}

/// Logs why the provider could not be called, and returns a generic error. The details can name internal hosts.
fn unreachable(error: String) -> ApiError {
    debug!(error, "dashboard sign-in failed");
    ApiError::unavailable("the identity provider is unreachable")
}

/// Returns the HTTPS URL that the provider's discovery document has in the field `name`.
async fn endpoint(shared: &ServerState, client: &DashboardClient, name: &str) -> Result<String, ApiError> {
    let published = provider::published(shared, &client.provider).await.map_err(unreachable)?;
    let url = published.metadata[name].as_str().filter(|url| url.starts_with("https://"));
    url.map(str::to_owned).ok_or_else(|| ApiError::unavailable(format!("the identity provider has no https {name}")))
}

async fn describe(shared: &ServerState, client: &DashboardClient) -> Result<Value, ApiError> {
    let url = endpoint(shared, client, "authorization_endpoint").await?;
    Ok(json!({ "authorizationEndpoint": url, "clientId": client.id, "scope": client.scopes }))
}

/// Exchanges the authorization code in the body for an ID token at the provider.
async fn redeem(shared: &ServerState, client: &DashboardClient, body: Incoming) -> Result<Value, ApiError> {
    let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
    let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
    let sent: Value = serde_json::from_slice(&body).unwrap_or_default();

    let mut form = format!("grant_type=authorization_code&client_id={}", escape(&client.id));
    // Requiring the verifier keeps a stolen code of another application from being redeemed with the client secret.
    for name in ["code", "code_verifier", "redirect_uri"] {
        let value = sent[name].as_str().filter(|value| !value.is_empty());
        let value = value.ok_or_else(|| ApiError::bad_request(format!("{name} is required")))?;
        form.push_str(&format!("&{name}={}", escape(value)));
    }

    let mut request = Request::post("/").header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    if let Some(secret) = &client.secret {
        let credentials = STANDARD.encode(format!("{}:{}", escape(&client.id), escape(secret)));
        request = request.header(header::AUTHORIZATION, format!("Basic {credentials}"));
    }
    let request = request.body(form.into()).map_err(ApiError::internal)?;

    let _permit = CALLS.try_acquire().map_err(|_| ApiError::too_many_requests())?;
    let url = endpoint(shared, client, "token_endpoint").await?;
    let (status, response) = provider::call(shared, &client.provider, &url, request).await.map_err(unreachable)?;

    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    let token = response["id_token"].as_str().ok_or_else(|| {
        let why = response["error_description"].as_str().or(response["error"].as_str()).unwrap_or(status.as_str());
        ApiError::bad_request(format!("the identity provider returned no ID token: {why:.256}"))
    })?;
    Ok(json!({ "token": token }))
}
