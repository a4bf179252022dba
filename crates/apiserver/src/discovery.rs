//! Non-resource endpoints: version, discovery, OpenAPI, health, metrics and token keys.

use std::net::IpAddr;
use std::sync::Arc;

use api::catalog::Catalog;
use api_json::{Value, json};
use http::{Method, Response};

use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::{indent, plain, render};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::version::{GIT_VERSION, MINOR};

mod convert;
pub mod groups;
pub mod openapi;

/// The paths listed at `/`.
const PATHS: [&str; 14] = [
    "/.well-known/openid-configuration",
    "/api",
    "/api/v1",
    "/apis",
    "/healthz",
    "/livez",
    "/livez/ping",
    "/metrics",
    "/metrics/slis",
    "/openapi/v2",
    "/openapi/v3",
    "/openid/v1/jwks",
    "/readyz",
    "/version",
];

/// Handles a non-resource request.
pub(crate) async fn handle(
    shared: &Arc<ServerState>,
    client: Option<IpAddr>,
    head: &Head,
) -> Result<Response<ReplyBody>, ApiError> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return Err(ApiError::no_such_path());
    }

    let segments: Vec<&str> = head.segments.iter().map(String::as_str).collect();
    let served = shared.catalogs.current();
    match segments.as_slice() {
        [] => document_response(head, &json!({ "paths": PATHS })).map(indent::always),
        ["version"] => document_response(head, &version(&served.catalog)).map(indent::always),
        ["healthz" | "livez" | "readyz", ..] => health(shared, head, &segments).await,
        ["metrics"] => Ok(metrics(shared.metrics.text(&shared.flow))),
        ["metrics", "slis"] => Ok(metrics(shared.health.slis())),
        ["api"] | ["apis"] if groups::aggregated_version(head).is_some() => {
            Ok(groups::aggregated(&served, head, segments[0]))
        }
        ["api"] => document_response(head, &groups::core_versions(&shared.config, client)),
        ["apis"] => document_response(head, &groups::groups(&served)),
        ["api", version] => document_or_not_found(head, groups::resources(&served, "", version)),
        ["apis", group] => document_or_not_found(head, groups::group(&served, group)),
        ["apis", group, version] => document_or_not_found(head, groups::resources(&served, group, version)),
        ["openapi", "v2"] => openapi::v2(&served, head),
        ["openapi", "v3"] => document_response(head, &openapi::index(shared)),
        ["openapi", "v3", path @ ..] => openapi::v3(shared, head, &path.join("/")),
        [".well-known", "openid-configuration"] => document_response(head, &shared.tokens.discovery(&shared.config)),
        ["openid", "v1", "jwks"] => jwks(shared),
        _ => Err(ApiError::no_such_path()),
    }
}

/// Encodes a document in the format that the client accepts. Documents without a kind, such as `/version`, have no
/// protobuf encoding.
fn document_response(head: &Head, document: &Value) -> Result<Response<ReplyBody>, ApiError> {
    let encoding = match head.encoding() {
        Encoding::Protobuf if document.get("kind").is_none() => Encoding::Json,
        encoding => encoding,
    };
    let body = ReplyBody::Full(render::encode(encoding, document));
    Ok(indent::maybe(head, plain(200, encoding.media_type(), body)))
}

fn document_or_not_found(head: &Head, document: Option<Value>) -> Result<Response<ReplyBody>, ApiError> {
    document_response(head, &document.ok_or_else(ApiError::no_such_path)?)
}

fn version(catalog: &Catalog) -> Value {
    // As upstream during an upgrade, a server that withholds its release's additions emulates the release before.
    let emulated = if catalog.has_additions() { MINOR } else { MINOR - 1 };
    json!({
        "major": "1", "minor": MINOR.to_string(), "emulationMajor": "1", "emulationMinor": emulated.to_string(),
        "minCompatibilityMajor": "1", "minCompatibilityMinor": (emulated - 1).to_string(),
        "gitVersion": GIT_VERSION, "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z", "goVersion": "", "compiler": "rustc",
        "platform": format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    })
}

fn metrics(text: String) -> Response<ReplyBody> {
    plain(200, "text/plain; version=0.0.4; charset=utf-8", text.into_bytes().into())
}

/// Serves `/healthz`, `/livez` or `/readyz`. A second path segment selects a single check.
async fn health(shared: &Arc<ServerState>, head: &Head, segments: &[&str]) -> Result<Response<ReplyBody>, ApiError> {
    let only = match segments {
        [_] => None,
        [_, check] => Some(*check),
        _ => return Err(ApiError::no_such_path()),
    };

    let excluded: Vec<&str> = head.query.all("exclude").collect();
    let report = shared.health.report(segments[0], only, &excluded).await.ok_or_else(ApiError::no_such_path)?;

    let text = match (report.ok, head.query.has("verbose") && only.is_none()) {
        (true, false) => "ok".to_owned(),
        _ => report.text + "\n",
    };
    let code = if report.ok { 200 } else { 500 };
    Ok(plain(code, "text/plain; charset=utf-8", text.into_bytes().into()))
}

fn jwks(shared: &Arc<ServerState>) -> Result<Response<ReplyBody>, ApiError> {
    let body = render::encode(Encoding::Json, &shared.tokens.jwks());
    Ok(plain(200, "application/jwk-set+json", ReplyBody::Full(body)))
}
