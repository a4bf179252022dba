//! External authentication: sends a request's headers to a server such as oauth2-proxy or Authelia, which allows the
//! request by responding with 2xx.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use ingress_routes::options::ExternalAuth;
use ingress_routes::{Backend, RouteRequest};

use super::access::{Denial, Grant};
use super::exchange::OutboundRequest;
use super::{BackendRequest, ErrorResponse, redirect};
use crate::upstreams::Preference;
use crate::{body, headers};

const FAILED: ErrorResponse =
    ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the authentication server failed or is unreachable");

impl BackendRequest<'_> {
    pub(super) async fn ask_server(
        &self,
        auth: &ExternalAuth,
        request: &Request<Incoming>,
        grant: &mut Grant,
    ) -> Result<(), Denial> {
        let (backend, sent) = self.auth_request(auth, request, grant).ok_or(FAILED)?;
        let mut response = self.exchange(&backend, sent).await.map_err(|_| FAILED)?;
        let values = |name: &str| response.headers().get_all(name).iter().cloned().collect::<Vec<_>>();
        if response.status().is_success() {
            for name in auth.response_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok()) {
                values(name.as_str()).into_iter().for_each(|value| _ = grant.headers.append(&name, value));
            }
            if !auth.relays_denial {
                (grant.cookies, grant.always_sets_cookies) = (values("set-cookie"), auth.always_sets_cookie);
            }
            return Ok(());
        }
        let mut denial: Response<body::Body> = match (response.status(), &auth.sign_in) {
            (StatusCode::SWITCHING_PROTOCOLS, _) => FAILED.into(),
            _ if auth.relays_denial => {
                headers::strip(response.headers_mut());
                return Err(Box::new(response.map(|body| body.map_err(Into::into).boxed_unsync())));
            }
            (StatusCode::UNAUTHORIZED, Some(sign_in)) => redirect::to(302, &self.expand(sign_in, request)),
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
                ErrorResponse(status, "access is denied").into()
            }
            _ => return Err(FAILED.into()),
        };
        for name in [header::SET_COOKIE, header::WWW_AUTHENTICATE] {
            values(name.as_str()).into_iter().for_each(|value| _ = denial.headers_mut().append(&name, value));
        }
        Err(denial.into())
    }

    fn auth_request(
        &self,
        auth: &ExternalAuth,
        request: &Request<Incoming>,
        grant: &Grant,
    ) -> Option<(Backend, OutboundRequest)> {
        let url: Uri = self.expand(&auth.url, request).parse().ok()?;
        let (mut head, ()) = Request::new(()).into_parts();
        head.method = auth.method.parse().unwrap_or(Method::GET);
        head.headers = self.auth_headers(auth, request, grant)?;
        let backend = auth.backend.clone().or_else(|| self.own_route(&url, &head.method, &head.headers))?;
        let host = HeaderValue::from_str(url.authority()?.as_str()).ok()?;
        head.uri = url;
        let (body, preference) = (body::empty(), Preference::RoundRobin);
        Some((
            backend,
            OutboundRequest { head, body, host, trailers: false, upgrade: None, preference, progress: None },
        ))
    }

    /// Describes the request with the headers of both ingress-nginx and Traefik, so that the client can forge neither.
    fn auth_headers(&self, auth: &ExternalAuth, request: &Request<Incoming>, grant: &Grant) -> Option<HeaderMap> {
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let url = format!("{}://{}{target}", self.origin.scheme(), self.authority.to_str().ok()?);
        let method = request.method().as_str();
        let described = [
            ("x-original-url", &*url),
            ("x-original-uri", target),
            ("x-original-method", method),
            ("x-forwarded-uri", target),
            ("x-forwarded-method", method),
            ("x-auth-request-redirect", target),
            ("x-sent-from", "nginx-ingress-controller"),
            // The server must authorize the host that was routed, whatever an earlier proxy reports.
            ("x-forwarded-host", self.authority.to_str().ok()?),
            ("content-length", ""),
            ("expect", ""),
        ];
        let described =
            described.map(|(name, value)| Some((HeaderName::from_static(name), HeaderValue::from_str(value).ok()?)));
        let mut all = request.headers().clone();
        headers::strip(&mut all);
        headers::set_forwarded(&mut all, self.origin, &self.authority);
        grant.apply(&mut all);
        // The server needs the credentials even if it replaces them for the backend.
        for name in [header::AUTHORIZATION, header::COOKIE] {
            all.remove(&name);
            request.headers().get_all(&name).iter().for_each(|value| _ = all.append(&name, value.clone()));
        }
        headers::replace(&mut all, &described.into_iter().collect::<Option<_>>()?);
        headers::replace(&mut all, &self.expand_headers(&auth.request_headers, request));
        Some(all)
    }

    /// Finds the server among the routes of the request's own host, without a lookup in DNS that the client could steer.
    fn own_route(&self, url: &Uri, method: &Method, headers: &HeaderMap) -> Option<Backend> {
        let (port, path, query) = (self.client.port, url.path(), url.query().unwrap_or_default());
        let found =
            self.state.table.load().find(&RouteRequest { port, host: self.host, path, query, method, headers })?;
        // If the server's own Ingress is missing, the path leads to the protected application, which would respond with 200.
        let is_public =
            found.rule.object.options.access.external.is_none() && found.rule.object.options.access.basic.is_none();
        found
            .rule
            .choose(|total| rand::random_range(0..total))
            .filter(|_| is_public && found.host == self.found.host)
            .cloned()
    }
}
