//! OpenAPI documents. Each is rendered on first request, cached as bytes and identified by its content hash.
//!
//! See <https://kubernetes.io/docs/concepts/overview/kubernetes-api/#openapi-v3>.

use std::sync::Arc;

use api_json::Value;
use api_openapi::openapi::{self, V2_PROTOBUF, V3_PROTOBUF};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::{header_value, plain};
use crate::state::ServerState;
use crate::state::catalog::Served;
use crate::state::documents::Document;
use crate::status::ApiError;
use crate::version::GIT_VERSION;

/// Returns the documents of this server and of the extension servers.
fn documents(shared: &ServerState) -> Vec<Arc<Document>> {
    let served = shared.catalogs.current();
    let mut all = shared.catalogs.v3.of(&served.catalog);
    all.extend(served.extensions.iter().filter_map(|offer| offer.document.clone()));
    all
}

/// `/openapi/v3`.
pub(super) fn index(shared: &ServerState) -> Value {
    openapi::index(documents(shared).iter().map(|d| (d.path.clone(), d.hash.clone())))
}

/// Serves `/openapi/v3/<path>`. With the current hash the response is immutable. An outdated hash redirects to the
/// current one.
pub(super) fn v3(shared: &ServerState, head: &Head, path: &str) -> Result<Response<ReplyBody>, ApiError> {
    let documents = documents(shared);
    let document = documents.iter().find(|document| document.path == path).ok_or_else(ApiError::no_such_path)?;

    let requested_hash = head.query.get("hash");
    if requested_hash.is_some_and(|hash| hash != document.hash) {
        let mut response = plain(301, "application/json", ReplyBody::Full(Bytes::new()));
        let location = format!("/openapi/v3/{path}?hash={}", document.hash);
        response.headers_mut().insert(header::LOCATION, header_value(&location));
        return Ok(response);
    }

    let mut response = document.respond(head, V3_PROTOBUF)?;
    if requested_hash.is_some() {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        response.headers_mut().insert(header::EXPIRES, header_value(&in_a_year(clock::now())));
    }
    Ok(response)
}

/// Returns the RFC 9110 date one year from now, which caches treat as never expiring.
fn in_a_year(now: Timestamp) -> String {
    let now = now.to_zoned_datetime(TimeZone::UTC);
    let then = now.checked_add(1.year()).unwrap_or(now);
    then.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

/// Serves `/openapi/v2` as JSON, or as protobuf for older clients.
pub(super) fn v2(served: &Served, head: &Head) -> Result<Response<ReplyBody>, ApiError> {
    let document = served.v2.get_or_init(|| {
        let kinds: Vec<_> = served.catalog.kinds().map(openapi::Resource::from).collect();
        let document = openapi::v2(&kinds, GIT_VERSION);
        Document::new(String::new(), &document)
    });

    document.respond(head, V2_PROTOBUF)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_expiry_one_year_ahead() {
        let check = |now: &str, expect: &str| assert_eq!(in_a_year(now.parse().unwrap()), expect);
        check("2026-12-18T23:00:00Z", "Sat, 18 Dec 2027 23:00:00 GMT");
        check("2028-02-29T01:02:03Z", "Wed, 28 Feb 2029 01:02:03 GMT");
    }
}
