//! OpenAPI documents: rendered when first asked for, kept as bytes, told apart by the hash of their content.
//! Spec: <https://kubernetes.io/docs/concepts/overview/kubernetes-api/#openapi-v3>.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use api::{catalog::Catalog, kinds::Kind};
use api_types::openapi::{self, Protobuf, V2_PROTOBUF, V3_PROTOBUF};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use jiff::{Timestamp, ToSpan, tz::TimeZone};
use parking_lot::Mutex;
use serde_json::Value;

use super::{GIT_VERSION, hash, tagged};
use crate::{
    handler::{Head, header_value, plain},
    http::{
        accept::{Encoding, ranges},
        body::ReplyBody,
    },
    response::{compress, render},
    state::{ServerState, catalog::Served},
    status::ApiError,
};

/// A document in both forms, under the hash of the first.
#[derive(Debug)]
pub(crate) struct Document {
    path: String,
    json: Bytes,
    hash: String,
    /// Made when somebody asks for it: few do, and the documents of some operators have megabytes.
    protobuf: OnceLock<Bytes>,
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        (&self.path, &self.hash) == (&other.path, &other.hash)
    }
}

impl Document {
    pub(crate) fn new(path: String, document: &Value) -> Self {
        let json = render::encode(Encoding::Json, document);
        Self { path, hash: hash(&json), json, protobuf: OnceLock::new() }
    }

    fn protobuf(&self, protobuf: Protobuf) -> &Bytes {
        let encode = || (protobuf.encode)(&serde_json::from_slice(&self.json).unwrap_or_default()).into();
        self.protobuf.get_or_init(encode)
    }

    /// In the form that the client takes; the `Content-Type` goes with it.
    fn form(&self, head: &Head, protobuf: Protobuf) -> Result<(&'static str, &Bytes), ApiError> {
        let json = ("application/json", &self.json);
        let Some(accept) = head.text(header::ACCEPT).filter(|accept| !accept.is_empty()) else { return Ok(json) };
        let taken = ranges(accept).into_iter().find_map(|range| match range.encoding() {
            Some(Encoding::Json) => Some(json),
            _ => protobuf.accepted.contains(&range.media.as_str()).then(|| (protobuf.media, self.protobuf(protobuf))),
        });
        taken.ok_or_else(ApiError::not_acceptable)
    }
}

/// The document of each group version, kept while its kinds stay as they are.
#[derive(Debug, Default)]
pub(crate) struct Pieces(Mutex<HashMap<(&'static str, &'static str), Piece>>);

/// Kinds, and the document about them.
type Piece = (Vec<&'static Kind>, Arc<Document>);

impl Pieces {
    /// All of them, by group and version.
    fn of(&self, catalog: &Catalog) -> Vec<Arc<Document>> {
        let mut kinds: BTreeMap<_, Vec<&'static Kind>> = BTreeMap::new();
        catalog.kinds().for_each(|kind| kinds.entry((kind.group, kind.version)).or_default().push(kind));
        let mut known = self.0.lock();
        known.retain(|place, _| kinds.contains_key(place));
        let document = |(place, kinds): ((&'static str, &'static str), Vec<&'static Kind>)| {
            let same =
                |one: &Piece| one.0.len() == kinds.len() && one.0.iter().zip(&kinds).all(|(a, b)| std::ptr::eq(*a, *b));
            if let Some((_, document)) = known.get(&place).filter(|one| same(one)) {
                return document.clone();
            }
            let served: Vec<_> = kinds.iter().map(|kind| openapi::Resource::from(*kind)).collect();
            let path = openapi::path(place.0, place.1);
            let document = Arc::new(Document::new(path, &openapi::v3(&served, GIT_VERSION)));
            known.insert(place, (kinds, document.clone()));
            document
        };
        kinds.into_iter().map(document).collect()
    }
}

/// The one document of all kinds, and its compressed forms.
#[derive(Debug, Default)]
pub(crate) struct Whole {
    document: OnceLock<Document>,
    zipped: [OnceLock<Bytes>; 2],
}

/// Those of this server, and those of others that answer for a group.
fn documents(shared: &ServerState) -> Vec<Arc<Document>> {
    let served = shared.catalogs.now();
    let mut all = shared.catalogs.v3.of(&served.catalog);
    all.extend(served.offers.iter().filter_map(|offer| offer.document.clone()));
    all
}

/// `/openapi/v3`.
pub(super) fn index(shared: &ServerState) -> Value {
    openapi::index(documents(shared).iter().map(|d| (d.path.clone(), d.hash.clone())))
}

/// `/openapi/v3/<path>`, for ever under its hash; another hash leads to the present one.
pub(super) fn v3(shared: &ServerState, head: &Head, path: &str) -> Result<Response<ReplyBody>, ApiError> {
    let documents = documents(shared);
    let document = documents.iter().find(|d| d.path == path).ok_or_else(ApiError::no_such_path)?;
    let (media, bytes) = document.form(head, V3_PROTOBUF)?;
    let asked = head.query.get("hash");
    if asked.is_some_and(|hash| hash != document.hash) {
        let mut response = plain(301, media, ReplyBody::Full(Bytes::new()));
        let location = format!("/openapi/v3/{path}?hash={}", document.hash);
        response.headers_mut().insert(header::LOCATION, header_value(&location));
        return Ok(response);
    }
    let mut response = tagged(head, media, bytes.clone(), &document.hash);
    if asked.is_some() {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        response.headers_mut().insert(header::EXPIRES, header_value(&in_a_year(clock::now())));
    }
    Ok(response)
}

/// As RFC 9110 writes times: for ever, as far as caches go.
fn in_a_year(now: Timestamp) -> String {
    let now = now.to_zoned(TimeZone::UTC);
    let then = now.checked_add(1.year()).unwrap_or(now);
    then.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

/// `/openapi/v2`, in JSON or in the protobuf of older clients; the one document that is large enough to be kept compressed.
pub(super) fn v2(served: &Served, head: &Head) -> Result<Response<ReplyBody>, ApiError> {
    let document = served.v2.document.get_or_init(|| {
        let kinds: Vec<_> = served.catalog.kinds().map(openapi::Resource::from).collect();
        let document = openapi::v2(&kinds, GIT_VERSION);
        Document::new(String::new(), &document)
    });
    let (media, bytes) = document.form(head, V2_PROTOBUF)?;
    if !compress::wanted(head) {
        return Ok(tagged(head, media, bytes.clone(), &document.hash));
    }
    let zipped = served.v2.zipped[usize::from(media == V2_PROTOBUF.media)].get_or_init(|| compress::whole(bytes));
    Ok(compress::told(tagged(head, media, zipped.clone(), &document.hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_year_from_now_is_written_for_caches() {
        let check = |now: &str, expect: &str| assert_eq!(in_a_year(now.parse().unwrap()), expect);
        check("2026-12-18T23:00:00Z", "Sat, 18 Dec 2027 23:00:00 GMT");
        check("2028-02-29T01:02:03Z", "Wed, 28 Feb 2029 01:02:03 GMT");
    }
}
