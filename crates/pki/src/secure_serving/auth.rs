//! Authenticates and authorizes requests to the kubelet API and the metrics ports by delegating to the API server.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/kubelet-authn-authz/>.

use std::collections::HashMap;
use std::time::Duration;

use api::kinds::access_review::SUBJECT_ACCESS_REVIEW;
use api::kinds::token::TOKEN_REVIEW;
use api_client::Api;
use api_json::json;
use api_views::{SubjectAccessReview, TokenReview, UserInfo};
use apiserver::ApiError;
use apiserver::http::body::ReplyBody;
use apiserver::http::connection::Peer;
use apiserver::http::origin;
use http::{Method, Request, Response, StatusCode, header};
use node_base::handles::LocalNode;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use crate::certificate::Certificates;

/// How long a successful authorization is cached.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Maximum cached authorizations. The cache is cleared when it is full.
const CACHE_MAX: usize = 1024;

/// A permission that a credential was found to have.
#[derive(PartialEq, Eq, Hash)]
struct CacheKey {
    credential_digest: [u8; 32],
    verb: &'static str,
    attributes: Attributes,
}

/// What a request needs permission for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Attributes {
    /// A subresource of this node.
    Node(&'static str),
    /// A non-resource URL.
    Path(&'static str),
}

impl Attributes {
    /// Returns the permissions for a path of the kubelet API.
    pub fn of_kubelet_path(path: &str) -> Vec<Self> {
        subresources(path).iter().copied().map(Self::Node).collect()
    }
}

/// A delegating authenticator and authorizer.
pub struct DelegatingAuthorizer {
    api: Api,
    node: LocalNode,
    certificates: Certificates,
    /// When each cached authorization expires.
    cache: Mutex<HashMap<CacheKey, Instant>>,
}

impl DelegatingAuthorizer {
    /// Creates an authorizer that sends its reviews with the node's identity.
    pub fn new(api: Api, node: LocalNode, certificates: Certificates) -> Self {
        Self { api, node, certificates, cache: Mutex::default() }
    }

    /// Authorizes a request by client certificate or bearer token. Any of the `required` permissions is sufficient.
    /// The error is the response to send.
    pub async fn authorize<B>(
        &self,
        request: &Request<B>,
        required: &[Attributes],
        peer: &Peer,
    ) -> Result<(), Response<ReplyBody>> {
        let certificate = peer.certificates.first().map(|leaf| &leaf[..]);

        // As upstream does, fall back to the token if the certificate is invalid.
        let mut rejection = super::text(StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        for credential in credentials(request, certificate) {
            match self.authorize_credential(request, required, credential).await {
                Err(response) if response.status() == StatusCode::UNAUTHORIZED => rejection = response,
                result => return result.inspect(|()| peer.permit.mark_authenticated()),
            }
        }
        Err(rejection)
    }

    /// Authorizes a request by one credential, and caches a success. The error is the response to send: 401 for an
    /// invalid credential, 403 if it has none of the `required` permissions, or 500 if a review fails.
    async fn authorize_credential<B>(
        &self,
        request: &Request<B>,
        required: &[Attributes],
        credential: Credential<'_>,
    ) -> Result<(), Response<ReplyBody>> {
        let verb = verb(request.method());
        let credential_digest = credential.digest();
        let key = |attributes: &Attributes| CacheKey { credential_digest, verb, attributes: *attributes };

        let now = Instant::now();
        if required.iter().any(|attributes| self.is_cached(&key(attributes), now)) {
            return Ok(());
        }

        let internal_error = |error: ApiError| super::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        let unauthorized = || super::text(StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        let user = self.authenticate(credential).await.map_err(internal_error)?.ok_or_else(unauthorized)?;

        for attributes in required {
            if self.allows(&user, verb, *attributes).await.map_err(internal_error)? {
                self.cache_until(key(attributes), now + CACHE_TTL);
                return Ok(());
            }
        }

        let name = user.username();
        let denied = match required {
            [Attributes::Path(path)] => format!("path={path}"),
            _ => format!("resource=nodes, subresource(s)={:?}", subresources(request.uri().path())),
        };
        let why = format!("Forbidden (user={name}, verb={verb}, {denied})\n");
        Err(super::text(StatusCode::FORBIDDEN, why))
    }

    fn is_cached(&self, key: &CacheKey, now: Instant) -> bool {
        self.cache.lock().get(key).is_some_and(|expiry| now < *expiry)
    }

    fn cache_until(&self, key: CacheKey, expiry: Instant) {
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_MAX {
            cache.clear();
        }
        cache.insert(key, expiry);
    }

    /// Returns the credential's user, or `None` if the credential is not valid.
    async fn authenticate(&self, credential: Credential<'_>) -> Result<Option<UserInfo>, ApiError> {
        match credential {
            Credential::Token(token) => {
                let review = self.api.create(&TOKEN_REVIEW, "", &json!({ "spec": { "token": token } })).await?;
                let status = TokenReview::of(&review).status();
                Ok(status.authenticated().then(|| status.user().clone()))
            }
            Credential::Certificate(certificate) => match self.certificates.authenticate(certificate).await {
                Ok(user) => Ok(user.map(UserInfo::from)),
                Err(error) => Err(ApiError::unavailable(format!("failed to verify the client certificate: {error}"))),
            },
        }
    }

    async fn allows(&self, user: &UserInfo, verb: &str, attributes: Attributes) -> Result<bool, ApiError> {
        let (field, attributes) = match attributes {
            Attributes::Node(subresource) => (
                "resourceAttributes",
                json!({
                    "verb": verb,
                    "version": "v1",
                    "resource": "nodes",
                    "subresource": subresource,
                    "name": self.node.name,
                }),
            ),
            Attributes::Path(path) => ("nonResourceAttributes", json!({ "verb": verb, "path": path })),
        };
        let spec = json!({
            field: attributes,
            "user": user.username_opt(),
            "uid": user.uid_opt(),
            "groups": user.groups(),
            "extra": user.extra(),
        });

        let review = self.api.create(&SUBJECT_ACCESS_REVIEW, "", &json!({ "spec": spec })).await?;
        Ok(SubjectAccessReview::of(&review).status().allowed())
    }
}

/// A client's credential.
#[derive(Clone, Copy)]
enum Credential<'a> {
    Token(&'a str),
    /// TLS has verified that the client holds the key.
    Certificate(&'a [u8]),
}

impl Credential<'_> {
    fn digest(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, self.bytes()).as_ref());
        hash
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Token(token) => token.as_bytes(),
            Self::Certificate(certificate) => certificate,
        }
    }
}

/// Returns a request's credentials in the order in which they are tried. A request without credentials is denied.
fn credentials<'a, B>(request: &'a Request<B>, certificate: Option<&'a [u8]>) -> Vec<Credential<'a>> {
    let mut credentials = Vec::new();

    // A browser also presents its certificate for requests that another site causes.
    if let Some(certificate) = certificate
        && !origin::is_cross_site(request.method(), request.uri(), request.headers())
    {
        credentials.push(Credential::Certificate(certificate));
    }
    if let Some(token) = bearer(request) {
        credentials.push(Credential::Token(token));
    }
    credentials
}

fn bearer<B>(request: &Request<B>) -> Option<&str> {
    let (scheme, token) = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "get",
    }
}

/// Returns the node subresources for a path. Permission for any of them is sufficient.
fn subresources(path: &str) -> &'static [&'static str] {
    match path.trim_start_matches('/').split('/').next().unwrap_or_default() {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        "healthz" => &["healthz", "proxy"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "configz" => &["configz", "proxy"],
        _ => &["proxy"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_paths_to_subresources() {
        let check = |path: &str, expect: &[&str]| assert_eq!(subresources(path), expect, "{path}");
        check("/metrics", &["metrics"]);
        check("/metrics/cadvisor", &["metrics"]);
        check("//metrics", &["metrics"]);
        check("/stats/summary", &["stats"]);
        check("/metricsx", &["proxy"]);
        check("/pods", &["pods", "proxy"]);
        check("/exec/n/p/c", &["proxy"]);
        check("/", &["proxy"]);
    }

    #[test]
    fn accepts_only_bearer_tokens() {
        let check = |header: Option<&str>, expect: Option<&str>| {
            let request = header.iter().fold(Request::builder(), |one, text| one.header("authorization", *text));
            assert_eq!(bearer(&request.body(()).unwrap()), expect, "{header:?}");
        };
        check(Some("Bearer abc"), Some("abc"));
        check(Some("bearer  abc "), Some("abc"));
        check(Some("Bearer "), None);
        check(Some("Basic abc"), None);
        check(None, None);
    }

    #[test]
    fn ignores_certificate_in_cross_site_request() {
        let check = |headers: &[(&str, &str)], certificate: Option<&str>, expect: &[&str]| {
            let request = Request::post("/run/n/p/c");
            let request =
                headers.iter().fold(request, |one, (name, value)| one.header(*name, *value)).body(()).unwrap();
            let found = credentials(&request, certificate.map(str::as_bytes));
            let found: Vec<_> = found.iter().map(|one| String::from_utf8_lossy(one.bytes())).collect();
            assert_eq!(found, expect, "{headers:?}");
        };
        let foreign = ("origin", "https://other.example");
        let token = ("authorization", "Bearer token");
        check(&[], None, &[]);
        check(&[token], Some("certificate"), &["certificate", "token"]);
        check(&[foreign], Some("certificate"), &[]);
        check(&[foreign, token], Some("certificate"), &["token"]);
    }
}
