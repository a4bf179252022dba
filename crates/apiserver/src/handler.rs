//! The entry point for HTTP requests: routes a request, runs the filter chain, dispatches it to its handler, and builds
//! the response.

use crate::credentials::expiry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::audit::Stage;
use auth::certificate::Certificate;
use auth::user::CertificateError;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use tracing::{Instrument, error};

use crate::aggregation::proxy;
use crate::filters::{self, Accepted, Rejection, authentication};
use crate::http::accept::{Encoding, Format};
use crate::http::body::{self, ReplyBody};
use crate::http::connection::{Handler, Peer};
use crate::http::tls;
use crate::node_client::admin::AdminCall;
use crate::request::admission_warnings::AdmissionWarnings;
use crate::request::audit_trail::AuditTrail;
use crate::request::conversions::Conversions;
use crate::request::head::{self, Head, Session};
use crate::request::route::Verb;
use crate::request::warnings::Warnings;
use crate::request::{self, Payload, Reply, User, content_type};
use crate::response::render::Renderer;
use crate::response::render::event::EventWriter;
use crate::response::{compress, error_response, header_value, indent, plain};
use crate::router::{Destination, Route};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::streams::{self, ResourceRequest};
use crate::{admin, audit, dashboard_sign_in, discovery, images, monitoring, resource_metrics};

mod large_writes;
mod span;

/// Maximum number of bytes of a denied request's body to discard, as in Go's server. A client that sends more is cut
/// off.
const MAX_DISCARD_BYTES: usize = 256 << 10;

/// Time limit for discarding that body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a request that follow its head.
struct RequestBody {
    body: Incoming,
    /// Resolves to the raw connection after an upgrade response.
    upgrade: Option<OnUpgrade>,
}

/// Handles HTTP requests. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpHandler(pub Arc<ServerState>);

impl Handler for HttpHandler {
    type Session = Session;

    /// Starts the session of a connection. Its client certificate is parsed here, once for all requests.
    fn connected(&self, peer: Peer) -> Session {
        let certificate = peer.certificates.first().map(|leaf| {
            // The holder of a CA's key can name any authority in a certificate, and a handshake can outlast its CA.
            let signer = tls::signer_of(&peer.certificates, &self.0.trust.roots.load());
            let authority_key_id =
                signer.ok_or_else(|| CertificateError::Malformed("no trusted CA signed it".into()))?;
            Ok(Certificate { authority_key_id, ..Certificate::read(leaf)? })
        });
        Session { certificate, client: peer.address.map(|address| address.ip()), permit: Some(peer.permit) }
    }

    fn handle(
        self: Arc<Self>,
        session: Arc<Session>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<ReplyBody>> {
        let shared = Arc::clone(&self.0);
        async move { handle(&shared, &session, request).await }.boxed()
    }

    fn on_panic(&self) -> Response<ReplyBody> {
        error!("request handler panicked");
        let error = ApiError::internal("this request apparently caused a panic in the server");
        error_response(Encoding::Json, &error)
    }
}

/// Serves one request, and records it in the audit log and the metrics. Errors become Status responses.
async fn handle(shared: &Arc<ServerState>, session: &Session, request: Request<Incoming>) -> Response<ReplyBody> {
    let started = Instant::now();
    let (mut parts, body) = request.into_parts();
    let upgrade = parts.extensions.remove::<OnUpgrade>();
    let mut head = Head::of(parts);

    if head.path == dashboard_sign_in::PATH {
        let mut response = Box::pin(dashboard_sign_in::handle(shared, session, &head, body)).await;
        response.headers_mut().insert("audit-id", header_value(&head.audit_id));
        return response;
    }

    if let Some(dashboard) = shared.dashboard.get()
        && let Some(response) = dashboard(&head.method, &head.path, &head.headers)
    {
        return response.map(ReplyBody::Full);
    }

    let mut route = Route::of(shared, &mut head);
    let warnings = Warnings::default();
    let mut trail = AuditTrail::default();
    let span = span::for_request(&route.destination.attributes(&User::default(), &head));
    let outcome =
        dispatch(shared, session, &mut head, &mut route, RequestBody { body, upgrade }, &warnings, &mut trail)
            .instrument(span)
            .await;

    match &outcome {
        Ok(response) => audit::record_code(&trail, response.status().as_u16()),
        Err(error) => audit::record_error(&trail, error),
    }
    if route.destination.is_long_running() {
        trail.record(Stage::ResponseStarted);
    }

    let mut response = outcome.unwrap_or_else(|error| indent::maybe(&head, error_response(head.encoding(), &error)));
    if let Some(certificate) = session.certificate() {
        let now = clock::unix_seconds();
        shared.metrics.observe_certificate(certificate.not_after - now);
        warnings.add(expiry::warning(certificate, now));
    }
    for warning in warnings.take() {
        response.headers_mut().append(header::WARNING, warning_value(&warning));
    }
    response.headers_mut().insert("audit-id", header_value(&head.audit_id));
    if let Some(schema) = &route.flow_schema {
        response.headers_mut().extend(schema.response_headers.iter().cloned());
    }

    let (target, verb) = match &route.destination {
        Destination::Resource { target, verb, .. } => (Some(target), *verb),
        _ => (None, None),
    };
    shared.metrics.observe(target, verb, response.status().as_u16(), started.elapsed());
    response
}

/// Runs the filters, and then the handler of the request's destination. Authentication and authorization come first, so
/// that the server never waits for an unauthorized body.
async fn dispatch(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &mut Head,
    route: &mut Route,
    unread: RequestBody,
    warnings: &Warnings,
    audit: &mut AuditTrail,
) -> Result<Response<ReplyBody>, ApiError> {
    let RequestBody { body, upgrade } = unread;
    // Taken before authentication, so that a rotation in between still ends the request.
    let token_authority = shared.trust.token_authority.load_full();
    let Accepted { caller, user, seats, timeout } = match filters::run(shared, session, head, route, audit).await {
        Ok(accepted) => accepted,
        Err(Rejection::Throttled(error)) => return Err(error),
        Err(Rejection::Denied(error)) => {
            if !matches!(route.destination, Destination::Aggregated { .. } | Destination::ResourceMetrics { .. }) {
                discard_body(body);
            }
            return Err(error);
        }
    };

    head.query.check_complete()?;

    let head = &*head;
    let audit = &*audit;
    let credential = Arc::new(authentication::presented(session, head, &caller, &token_authority));
    let lifetime = authentication::lifetime(shared, credential.clone()).holding(audit.guard());

    match &route.destination {
        Destination::NonResource => discovery::handle(shared, session.client, head).await,
        Destination::Aggregated { remote, .. } => {
            Box::pin(proxy::handle(shared, &user, head, remote, body, upgrade, lifetime)).await
        }
        Destination::ResourceMetrics { info, format } => {
            Box::pin(resource_metrics::handle(shared, head, info, *format)).await
        }
        Destination::Monitoring(_) => {
            let deadline = seats.queued_at + timeout;
            let serving = Box::pin(monitoring::handle(shared, user, head, body, upgrade, lifetime));
            tokio::time::timeout_at(deadline, serving).await.map_err(|_| ApiError::timeout())?
        }
        Destination::Admin(operation) => {
            let body = body::read(body, shared.config.body_timeout()).await?;
            let call = AdminCall {
                operation: *operation,
                user: User::clone(&caller),
                impersonated: (user != caller).then(|| User::clone(&user)),
                credential,
                address: session.client,
                body,
            };
            Box::pin(admin::handle(shared, call, lifetime)).await
        }
        Destination::Images { operation, info } => {
            Box::pin(images::handle(shared, &user, lifetime, head, operation, info, body)).await
        }
        Destination::Resource { target, verb, format } => {
            let target = target.clone();
            let verb = verb.ok_or_else(ApiError::method_not_allowed)?;
            let mut request = ResourceRequest { user, verb, target, head, body, upgrade, lifetime, warnings, audit };

            // Pod logs, exec, port forwarding and proxying last as long as the client wants.
            if streams::is_stream(&request.target) {
                return Box::pin(streams::handle(shared, request)).await;
            }

            let is_websocket_watch = verb == Verb::Watch && head::is_websocket(head);
            let upgrade = request.upgrade.take();
            let response = handle_resource(shared, request, *format, timeout).await?;
            if is_websocket_watch { streams::events::handle(shared, head, upgrade, response) } else { Ok(response) }
        }
    }
}

/// Discards the body of a denied request in the background, so that the client can read the response.
fn discard_body(body: Incoming) {
    tokio::spawn(tokio::time::timeout(DISCARD_TIMEOUT, body::discard(body, MAX_DISCARD_BYTES)));
}

/// Handles an authorized request on an object or collection.
async fn handle_resource(
    shared: &Arc<ServerState>,
    request: ResourceRequest<'_>,
    format: Option<Format>,
    timeout: Duration,
) -> Result<Response<ReplyBody>, ApiError> {
    let ResourceRequest { user, verb, target, head, body, lifetime, warnings, audit, .. } = request;
    let format = format.ok_or_else(ApiError::not_acceptable)?;
    if verb == Verb::Watch && format.encoding.stream_media_type().is_none() {
        return Err(ApiError::no_such_stream());
    }

    let body_type = content_type::body_type(verb, head.text(header::CONTENT_TYPE))?;
    let body = match verb.reads() {
        true => Bytes::new(),
        false => body::read(body, shared.config.body_timeout()).await?,
    };

    // A client can delay its body until after a revocation.
    if !verb.reads() && lifetime.is_withdrawn().await {
        return Err(ApiError::unauthorized());
    }

    let now = clock::now();
    let renderer = Renderer::new(&shared.cache, &target.kind, format, &head.query, now)?;
    let user_agent = head.text(header::USER_AGENT).unwrap_or_default().to_owned();
    let query = head.query.clone();
    let conversions = Conversions::of(&target.kind);
    let request = request::Request {
        user,
        verb,
        target,
        query,
        body: request::Body::Encoded(body),
        body_type,
        user_agent,
        term: None,
        now,
        warnings: warnings.clone(),
        admission_warnings: AdmissionWarnings::default(),
        lifetime,
        conversions,
        audit: audit.clone(),
    };

    let reply = tokio::time::timeout(timeout, large_writes::handle(shared, request));
    let mut reply = reply.await.map_err(|_| ApiError::timeout())??;
    warnings.add(std::mem::take(&mut reply.warnings));
    Ok(compress::maybe(head, indent::maybe(head, render_reply(shared, renderer, reply))))
}

fn render_reply(shared: &Arc<ServerState>, renderer: Renderer, reply: Reply) -> Response<ReplyBody> {
    let encoding = renderer.format.encoding;
    let (media, body) = match reply.payload {
        Payload::Object(object) => (encoding.media_type(), ReplyBody::Full(renderer.object(&object))),
        Payload::List(items) => (encoding.media_type(), renderer.list(items)),
        Payload::Watch(feed) => {
            // The guard travels with the stream, so the watch is counted until the client has gone.
            let state = (feed, EventWriter::new(renderer), shared.metrics.track_watch());
            let stream = stream::unfold(state, |(mut feed, mut writer, guard)| async move {
                let changes = feed.next().await?;
                Some((writer.write(&changes), (feed, writer, guard)))
            });
            let media = encoding.stream_media_type().unwrap_or(encoding.media_type());
            (media, ReplyBody::Stream(stream.boxed()))
        }
    };
    plain(reply.code, media, body)
}

/// Formats a `Warning` header value: `299 - "text"`.
fn warning_value(text: &str) -> HeaderValue {
    let printable: String = text.chars().filter(|c| !c.is_control()).collect();
    let escaped = printable.replace('\\', "\\\\").replace('"', "\\\"");
    HeaderValue::from_bytes(format!("299 - \"{escaped}\"").as_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static("299 - \"?\""))
}
