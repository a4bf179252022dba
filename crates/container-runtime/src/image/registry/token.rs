//! Obtains bearer tokens from a registry's authorization server.
//!
//! See <https://distribution.github.io/distribution/spec/auth/token/> and its OAuth 2 variant.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, header};
use http_client::{Origin, basic_auth};
use serde::Deserialize;
use url::{Url, form_urlencoded};

use super::challenge::Bearer;
use super::error::FetchError;
use super::transport::{HOPS_MAX, Transport, follow, is_same_server};
use super::{JSON_BYTES_MAX, JSON_TIMEOUT};
use crate::Credentials;
use image_format::go_json;

const CLIENT_ID: &str = "mesh";

pub(super) struct TokenRequest<'a> {
    pub(super) transport: &'a Transport,
    pub(super) challenge: Bearer,
    /// Additional headers for the authorization server.
    pub(super) headers: HeaderMap,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    token: String,
    access_token: String,
}

impl TokenRequest<'_> {
    /// Returns the `Authorization` header for the registry.
    pub(super) async fn fetch(&self, credentials: Option<&Credentials>) -> Result<HeaderValue, FetchError> {
        let (kind, result) = match credentials {
            Some(credentials) => ("oauth", self.sign_in(credentials).await),
            None => ("anonymous", self.send(self.get(None)?).await),
        };

        result.map_err(|cause| FetchError::Token { kind, cause: Box::new(cause) })
    }

    /// Requests a token with credentials. Servers implement GET, POST or both, and reject the other with various
    /// statuses, so a rejected request is repeated with the other method. If both fail, returns the first error.
    async fn sign_in(&self, credentials: &Credentials) -> Result<HeaderValue, FetchError> {
        let Credentials { username, password, identity_token } = credentials;
        let get = self.get(Some(basic_auth(username, password)))?;
        let [preferred, fallback] = match identity_token {
            Some(token) => [self.post(&[("grant_type", "refresh_token"), ("refresh_token", token)])?, get],
            None => [get, self.post(&[("grant_type", "password"), ("username", username), ("password", password)])?],
        };

        match self.send(preferred).await {
            Err(error) if error.is_rejection() => self.send(fallback).await.or(Err(error)),
            result => result,
        }
    }

    /// Builds a GET request for a token, with the challenge's service and scopes in the query.
    fn get(&self, authorization: Option<HeaderValue>) -> Result<Request<Bytes>, FetchError> {
        let Bearer { realm, service, scopes } = &self.challenge;
        let mut url = Url::parse(realm).map_err(|_| FetchError::Challenge("the token realm is not a URL"))?;
        if !service.is_empty() {
            url.query_pairs_mut().append_pair("service", service);
        }
        url.query_pairs_mut().extend_pairs(scopes.iter().map(|scope| ("scope", scope)));

        let mut request = Request::get(url.as_str()).body(Bytes::new())?;
        request.headers_mut().extend(self.headers.clone());
        if let Some(authorization) = authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }

        Ok(request)
    }

    /// Builds an OAuth 2 request for a token. `grant` holds the form fields with the grant type and the credentials.
    fn post(&self, grant: &[(&str, &str)]) -> Result<Request<Bytes>, FetchError> {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(grant)
            .append_pair("client_id", CLIENT_ID)
            .append_pair("service", &self.challenge.service)
            .append_pair("scope", &self.challenge.scopes.join(" "))
            .finish();

        let mut request = Request::post(&self.challenge.realm)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.into())?;
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }

    /// Sends a token request, follows redirects, and returns the token as an `Authorization` header value.
    async fn send(&self, mut request: Request<Bytes>) -> Result<HeaderValue, FetchError> {
        for _ in 0..HOPS_MAX {
            let response = self.transport.send(&request).await?;
            if response.status().is_success() {
                return parse_token(&response.into_body().read_within(JSON_BYTES_MAX, JSON_TIMEOUT).await?);
            }
            if !response.status().is_redirection() {
                return Err(FetchError::of_response(request.uri(), response).await);
            }

            // Another server gets an empty request, because both the headers and the form can hold credentials.
            let target = follow(request.uri(), &response, false)?;
            if !is_same_server(&Origin::of(request.uri())?, &Origin::of(&target)?) {
                request = Request::default();
            }
            *request.uri_mut() = target;
        }

        Err(FetchError::Protocol("too many redirects"))
    }
}

fn parse_token(body: &[u8]) -> Result<HeaderValue, FetchError> {
    let response: TokenResponse = go_json::from_slice(body).unwrap_or_default();
    let token = [response.access_token, response.token].into_iter().find(|token| !token.is_empty());
    let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());

    let mut value = value.ok_or(FetchError::Protocol("the response contains no token"))?;
    value.set_sensitive(true);
    Ok(value)
}
