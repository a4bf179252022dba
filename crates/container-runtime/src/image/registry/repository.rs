//! Requests a repository's content from its mirrors and its registry, following redirects and challenges.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header, request};
use http_client::{Body, Origin, basic_auth};
use image_format::reference::Reference;
use parking_lot::Mutex;
use tracing::{debug, info};

use super::challenge::{self, Challenge};
use super::error::{FetchError, redact};
use super::hosts::RegistryHost;
use super::token::TokenRequest;
use super::transport::{ATTEMPTS_MAX, HOPS_MAX, Transport, follow};
use super::{Identity, JSON_BYTES_MAX, JSON_TIMEOUT};
use crate::RegistrySources;

/// The accepted manifest and index media types.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, */*";

/// Maximum number of failed mirrors that an error names, because it ends up in an Event.
const NAMED_MIRRORS_MAX: usize = 3;

/// The subject of a request. A manifest is named by a tag or a digest.
#[derive(Clone, Copy)]
pub(super) enum Resource<'a> {
    Manifest(&'a str),
    ManifestHead(&'a str),
    Blob { digest: &'a str, offset: u64 },
}

impl<'a> Resource<'a> {
    /// Returns the digest by which the resource is requested, or `None` for a tag.
    pub(super) fn digest(self) -> Option<&'a str> {
        match self {
            Self::Manifest(name) | Self::ManifestHead(name) => name.contains(':').then_some(name),
            Self::Blob { digest, .. } => Some(digest),
        }
    }

    fn path(self) -> String {
        match self {
            Self::Manifest(name) | Self::ManifestHead(name) => format!("manifests/{name}"),
            Self::Blob { digest, .. } => format!("blobs/{digest}"),
        }
    }

    fn request(self, url: &Uri) -> request::Builder {
        let request = match self {
            Self::Manifest(_) => Request::get(url).header(header::ACCEPT, MANIFESTS),
            Self::ManifestHead(_) => Request::head(url).header(header::ACCEPT, MANIFESTS),
            Self::Blob { offset: 0, .. } => Request::get(url).header(header::ACCEPT, "*/*"),
            Self::Blob { offset, .. } => {
                Request::get(url).header(header::ACCEPT, "*/*").header(header::RANGE, format!("bytes={offset}-"))
            }
        };

        // Without this header, a server may compress the response.
        request.header(header::ACCEPT_ENCODING, "identity")
    }
}

pub(super) struct Repository {
    reference: Reference,
    /// Mirrors come first.
    hosts: Vec<Host>,
    /// The mirror that sent the latest successful response, unless that came from the registry.
    pub(super) serving_mirror: Mutex<Option<String>>,
}

struct Host {
    settings: RegistryHost,
    transport: Transport,
    /// Whether it is the previous host with other credentials, and so of use only if that has denied access.
    is_second_attempt: bool,
    /// The response to each server's last challenge. A redirect can lead to a server with its own tokens.
    authorizations: Mutex<HashMap<Origin, HeaderValue>>,
}

impl Repository {
    pub(super) fn new(reference: &Reference, identity: Identity<'_>, sources: &RegistrySources) -> io::Result<Self> {
        let mut configured = sources.hosts(reference)?.into_iter().peekable();
        let mut hosts = Vec::new();
        while let Some(mut settings) = configured.next() {
            let is_last = configured.peek().is_none();

            // A pod's Secret is for the registry. A mirror sees it only if the node's credentials are not enough.
            let is_second_attempt =
                matches!(identity, Identity::Given(_)) && settings.is_mirror && settings.credentials.is_some();
            if is_second_attempt {
                hosts.push(Host::new(settings.clone(), is_last)?);
            }

            settings.credentials = match identity {
                Identity::Anonymous => None,
                Identity::Node => settings.credentials,
                Identity::Given(credentials) => Some(credentials.clone()),
            };
            hosts.push(Host { is_second_attempt, ..Host::new(settings, is_last)? });
        }

        Ok(Self { reference: reference.clone(), hosts, serving_mirror: Mutex::default() })
    }

    /// Returns the repository's name on a host, which a mirror may have rewritten.
    fn name_on<'a>(&'a self, host: &'a Host) -> &'a str {
        host.settings.repository.as_deref().unwrap_or(self.reference.repository())
    }

    /// Returns the first successful response. If all hosts fail, returns the last error, which is normally the
    /// registry's own, together with those of the mirrors.
    pub(super) async fn request(&self, resource: Resource<'_>) -> Result<Response<Body>, FetchError> {
        let mut last_error = FetchError::NoHost;
        let mut failed_mirrors = Vec::new();
        for (index, host) in self.hosts.iter().enumerate() {
            let RegistryHost { base, is_mirror, pulls, resolves, .. } = &host.settings;
            let is_capable = if resource.digest().is_some() { pulls } else { resolves };
            if !is_capable || (host.is_second_attempt && !last_error.is_denial()) {
                continue;
            }

            // A mirror of several registries needs `ns` to know which one is meant.
            let query = if *is_mirror { format!("?ns={}", self.reference.registry()) } else { String::new() };
            let url = format!("{base}/{}/{}{query}", self.name_on(host), resource.path());
            match self.request_url(host, &url, resource).await {
                Ok(response) => {
                    *self.serving_mirror.lock() = is_mirror.then(|| host.name());
                    return Ok(response);
                }
                Err(error) => last_error = error,
            }

            // A registry can be its own mirror, which is how k3s selects plain HTTP. The last host's error then says
            // only that it has no TLS.
            let is_listed_as_mirror = *is_mirror || index + 1 < self.hosts.len();
            if is_listed_as_mirror && failed_mirrors.len() < NAMED_MIRRORS_MAX {
                failed_mirrors.push(format!("mirror {} failed: {last_error}", host.name()));
            }

            // No Event mentions the mirror if a later host succeeds. Layers would repeat the error of their manifest.
            if *is_mirror && matches!(resource, Resource::Manifest(_)) {
                info!(error = %last_error, image = %self.reference, "a registry mirror failed");
            } else {
                debug!(error = %last_error, host = base, "a registry host failed");
            }
        }

        if failed_mirrors.is_empty() {
            return Err(last_error);
        }
        Err(FetchError::WithMirrors { last: Box::new(last_error), mirrors: failed_mirrors.join("; ") })
    }

    /// Requests a layer from a URL in its descriptor, which is treated like a redirect from the registry.
    pub(super) async fn request_foreign(
        &self,
        url: &str,
        resource: Resource<'_>,
    ) -> Result<Response<Body>, FetchError> {
        self.request_url(self.hosts.last().ok_or(FetchError::NoHost)?, url, resource).await
    }

    /// Reads a JSON document. If the connection breaks, it starts again.
    pub(super) async fn read(&self, resource: Resource<'_>) -> Result<Bytes, FetchError> {
        let mut attempts = 1;
        loop {
            match self.request(resource).await?.into_body().read_within(JSON_BYTES_MAX, JSON_TIMEOUT).await {
                Err(error) if error.is_interruption() && attempts < ATTEMPTS_MAX => attempts += 1,
                result => return Ok(result?),
            }
        }
    }

    /// Requests a URL, follows redirects, and answers one authentication challenge per hop. The future is boxed,
    /// because it is large and its callers are nested.
    fn request_url<'a>(
        &'a self,
        host: &'a Host,
        url: &'a str,
        resource: Resource<'a>,
    ) -> BoxFuture<'a, Result<Response<Body>, FetchError>> {
        Box::pin(async move {
            let mut url: Uri = url.parse().map_err(http::Error::from)?;
            let mut was_challenged = false;

            for _ in 0..HOPS_MAX {
                let server = Origin::of(&url)?;
                let mut request = resource.request(&url).body(Bytes::new())?;
                request.headers_mut().extend(host.headers_for(&server));

                if let Some(authorization) = host.authorizations.lock().get(&server) {
                    request.headers_mut().insert(header::AUTHORIZATION, authorization.clone());
                }

                let response = host.transport.send(&request).await?;
                match response.status() {
                    status if status.is_success() => return Ok(response),
                    status if status.is_redirection() => {
                        url = follow(&url, &response, resource.digest().is_some())?;
                        // The target may send a challenge of its own.
                        was_challenged = false;
                    }
                    StatusCode::UNAUTHORIZED if !was_challenged => {
                        let authorization = self.authorize(host, &server, response.headers()).await?;
                        host.authorizations.lock().insert(server, authorization);
                        was_challenged = true;
                    }
                    _ => return Err(FetchError::of_response(&url, response).await),
                }
            }

            Err(FetchError::Protocol("too many redirects"))
        })
    }

    /// Responds to a challenge. A server other than the host can get only an anonymous token.
    async fn authorize(&self, host: &Host, server: &Origin, headers: &HeaderMap) -> Result<HeaderValue, FetchError> {
        let credentials = if host.transport.is_own(server) { host.settings.credentials.as_ref() } else { None };

        match (challenge::choose(headers), credentials) {
            (Some(Challenge::Bearer(mut challenge)), _) => {
                // Some registries leave the scope to the client.
                let scope = format!("repository:{}:pull", self.name_on(host));
                let lacks_own_scope = host.transport.is_own(server) && !challenge.scopes.contains(&scope);
                if challenge.scopes.is_empty() || lacks_own_scope {
                    challenge.scopes.push(scope);
                }

                let request = TokenRequest { transport: &host.transport, challenge, headers: host.headers_for(server) };
                request.fetch(credentials).await
            }
            (Some(Challenge::Basic), Some(credentials)) => Ok(basic_auth(&credentials.username, &credentials.password)),
            (Some(Challenge::Basic), None) if host.settings.credentials.is_some() => {
                Err(FetchError::Challenge("the registry redirects to another host, which does not get its credentials"))
            }
            (Some(Challenge::Basic), None) => Err(FetchError::Challenge("no basic auth credentials")),
            (None, _) => Err(FetchError::Challenge("the registry sent no supported challenge")),
        }
    }
}

impl Host {
    fn new(settings: RegistryHost, is_last: bool) -> io::Result<Self> {
        let transport = Transport::new(&settings, is_last)?;
        Ok(Self { settings, transport, is_second_attempt: false, authorizations: Mutex::default() })
    }

    /// Returns the host's URL for a message.
    fn name(&self) -> String {
        let url = self.settings.base.parse().map(|base| redact(&base)).unwrap_or_default();
        url.strip_suffix("/v2").unwrap_or(&url).to_owned()
    }

    /// Returns the headers from `hosts.toml`, which can hold credentials, if `server` may see them.
    fn headers_for(&self, server: &Origin) -> HeaderMap {
        if self.transport.is_own(server) { self.settings.headers.iter().cloned().collect() } else { HeaderMap::new() }
    }
}
