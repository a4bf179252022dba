//! HTTP in front of the pipeline: who asks, for what, within which limits; and the answer's headers and bytes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use auth::{Attributes, certificate::Certificate, user::ANONYMOUS};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{HeaderValue, Request, Response, header};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use tracing::error;

use crate::{
    aggregation::proxy,
    authorizer,
    credentials::client_certificates::Lease,
    dashboard, discovery,
    filters::authentication,
    flow_control::Place,
    http::{
        accept::{self, Encoding},
        body::{self, ReplyBody},
        connection::{Handler, Peer},
        query::Query,
    },
    monitoring,
    request::{
        self, Answer, Reply, User, attributes, content_type,
        conversions::Conversions,
        head::{self, Head, Session},
        remarks::Remarks,
        route::{self, Target, Verb},
    },
    resource_metrics,
    response::{
        compress, header_value, indent, plain, refusal,
        render::{Renderer, event::EventWriter},
    },
    state::{ServerState, catalog},
    status::ApiError,
    streams::{self, Asked},
};

mod large_writes;

/// Most of a refused body that is taken in: as much as Go's server does. Whoever sends more is cut off.
const DISMISSED_BYTES_MAX: usize = 256 << 10;

/// Longest that it is taken in.
const DISMISS_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers HTTP requests; cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpHandler(pub Arc<ServerState>);

impl Handler for HttpHandler {
    type Session = Session;

    fn connected(&self, peer: Peer) -> Session {
        let certificate = peer.certificates.first().map(|leaf| Certificate::read(leaf));
        Session { certificate, client: peer.address.map(|address| address.ip()) }
    }

    fn answer(
        self: Arc<Self>,
        session: Arc<Session>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<ReplyBody>> {
        let shared = Arc::clone(&self.0);
        async move { answer(&shared, &session, request).await }.boxed()
    }

    fn on_panic(&self) -> Response<ReplyBody> {
        error!("a request's handler panicked");
        let error = ApiError::internal("this request apparently caused a panic in the server");
        refusal(Encoding::Json, &error)
    }
}

async fn answer(shared: &Arc<ServerState>, session: &Session, request: Request<Incoming>) -> Response<ReplyBody> {
    let started = Instant::now();
    let (mut parts, body) = request.into_parts();
    let upgrade = parts.extensions.remove::<OnUpgrade>();
    let mut head = Head::of(parts);
    if let Some(file) = dashboard::answer(&head) {
        return file;
    }
    let audit = head.headers.get("audit-id").filter(|id| id.len() <= 64).cloned();
    let remote = shared.aggregation.of(&head.segments);
    let follows = remote.is_none() && route::follows(&mut head.segments);
    let is_usage = remote.is_none() && resource_metrics::is_here(&head.segments);
    let mut target = if remote.is_some() || is_usage { None } else { target(shared, session, &head).await };
    if follows {
        target = target.map(|target| target.followed(&mut head.query));
    }
    let verb = target.as_ref().and_then(|t| t.verb(&head.method, &head.query));
    let answered = match remote {
        Some(remote) => {
            let lease = shared.lease(session.certificate());
            Box::pin(proxy::answer(shared, session, &head, &remote, (body, upgrade), lease)).await
        }
        None if is_usage => Box::pin(resource_metrics::answer(shared, session, &head)).await,
        None => answered(shared, session, &head, (target.as_ref(), verb), (body, upgrade)).await,
    };
    let mut response = answered.unwrap_or_else(|error| indent::maybe(&head, refusal(head.encoding(), &error)));
    let id = audit.unwrap_or_else(|| header_value(&crate::object::uid()));
    response.headers_mut().insert("audit-id", id);
    shared.metrics.observe(target.as_ref(), verb, response.status().as_u16(), started.elapsed());
    response
}

/// What a request is about. For a kind that is unknown the newest definitions are looked at, if somebody asks who is known.
async fn target(shared: &Arc<ServerState>, session: &Session, head: &Head) -> Option<Target> {
    let found = catalog::target(shared, &head.segments);
    if found.is_some() || !catalog::may_be_new(&head.segments) {
        return found;
    }
    Box::pin(newest_target(shared, session, head)).await
}

async fn newest_target(shared: &Arc<ServerState>, session: &Session, head: &Head) -> Option<Target> {
    let nobody = User::default();
    let user = authentication::user(shared, session, head, &Attributes::path(&nobody, "get", &head.path)).await.ok()?;
    if user.name == ANONYMOUS {
        return None;
    }
    catalog::newest_target(shared, &head.segments).await
}

/// Nobody waits for a stranger's bytes: who asks, and whether he may, is found out before anything else is looked at.
async fn answered(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    (target, verb): (Option<&Target>, Option<Verb>),
    (body, upgrade): (Incoming, Option<OnUpgrade>),
) -> Result<Response<ReplyBody>, ApiError> {
    let lease = shared.lease(session.certificate());
    if monitoring::serves(&head.segments) {
        return Box::pin(monitoring::answer(shared, session, head, (body, upgrade), lease)).await;
    }
    let user = match authorized(shared, session, head, target, verb).await {
        Ok(user) => user,
        Err(error) => {
            dismiss(body);
            return Err(error);
        }
    };
    let (Some(target), Some(verb)) = (target, verb) else {
        let asked = Attributes::path(&user, "get", &head.path);
        let _place = shared.flow.place(&asked, true, shared.config.request_timeout()).await?;
        return discovery::answer(shared, session.client, head).await;
    };
    let target = target.clone();
    match streams::is_stream(&target) {
        // Logs, commands, forwarded ports and proxied requests of pods: they last as long as the client wants.
        true => Box::pin(streams::answer(shared, Asked { user, verb, target, head, body, upgrade, lease })).await,
        false => {
            let follows = verb == Verb::Watch && head::is_websocket(head);
            let answer = object(shared, (user, lease), head, (target, verb), body).await?;
            if follows { streams::events::answer(shared, head, upgrade, answer) } else { Ok(answer) }
        }
    }
}

/// Discards the body of a denied request in the background, so that the client can read the response.
pub(crate) fn dismiss(body: Incoming) {
    tokio::spawn(tokio::time::timeout(DISMISS_TIMEOUT, body::forget(body, DISMISSED_BYTES_MAX)));
}

/// Who asks, if he may do what he asks for.
async fn authorized(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    target: Option<&Target>,
    verb: Option<Verb>,
) -> Result<Arc<User>, ApiError> {
    let nobody = User::default();
    let Some(target) = target else {
        let method = head.method.as_str().to_ascii_lowercase();
        let user = authentication::user(shared, session, head, &Attributes::path(&nobody, &method, &head.path)).await?;
        authorizer::path(shared, &user, &method, &head.path).await?;
        return Ok(user);
    };
    let user = authentication::user(shared, session, head, &attributes::attributes(&nobody, verb, target, &head.query))
        .await?;
    let Some(verb) = verb.filter(|verb| target.serves(*verb)) else {
        // A 405 would tell an anonymous caller which resources exist.
        if user.name == ANONYMOUS {
            authorizer::request(shared, &attributes::attributes(&user, verb, target, &head.query)).await?;
        }
        return Err(ApiError::method_not_allowed());
    };
    authorizer::target(shared, &user, verb, target, &head.query).await?;
    Ok(user)
}

/// An object or a collection, for one who may have it.
async fn object(
    shared: &Arc<ServerState>,
    (user, lease): (Arc<User>, Lease),
    head: &Head,
    (target, verb): (Target, Verb),
    body: Incoming,
) -> Result<Response<ReplyBody>, ApiError> {
    let format = accept::negotiate(head.text(header::ACCEPT), target.has_tables(), target.kind.hooks.custom.is_none());
    let format = format.ok_or_else(ApiError::not_acceptable)?;
    if verb == Verb::Watch && format.encoding.stream_media_type().is_none() {
        return Err(ApiError::no_such_stream());
    }
    let _place = place(shared, &user, verb, &target, &head.query).await?;
    let body_type = content_type::body_type(verb, head.text(header::CONTENT_TYPE))?;
    let body = match verb.reads() {
        true => Bytes::new(),
        false => body::read(body, shared.config.body_timeout()).await?,
    };
    let now = clock::now();
    let renderer = Renderer::new(&shared.cache, target.kind, format, &head.query, now)?;
    let user_agent = head.text(header::USER_AGENT).unwrap_or_default().to_owned();
    let query = head.query.clone();
    let (term, remarks, conversions) = (None, Remarks::default(), Conversions::of(target.kind));
    let request = request::Request {
        user,
        verb,
        target,
        query,
        body,
        body_type,
        user_agent,
        term,
        now,
        remarks,
        lease,
        conversions,
    };
    let reply = tokio::time::timeout(shared.config.request_timeout(), large_writes::answer(shared, request));
    let reply = reply.await.map_err(|_| ApiError::timeout())??;
    Ok(compress::maybe(head, indent::maybe(head, written(shared, renderer, reply))))
}

/// A place among the requests in flight; watches need none.
async fn place(
    shared: &ServerState,
    user: &User,
    verb: Verb,
    target: &Target,
    query: &Query,
) -> Result<Option<Place>, ApiError> {
    if verb == Verb::Watch {
        return Ok(None);
    }
    let asked = attributes::attributes(user, Some(verb), target, query);
    shared.flow.place(&asked, verb.reads(), shared.config.request_timeout()).await.map(Some)
}

fn written(shared: &Arc<ServerState>, renderer: Renderer, reply: Reply) -> Response<ReplyBody> {
    let encoding = renderer.format.encoding;
    let (media, body) = match reply.answer {
        Answer::Object(object) => (encoding.media_type(), ReplyBody::Full(renderer.object(&object))),
        Answer::List(items) => (encoding.media_type(), renderer.list(items)),
        Answer::Watch(feed) => {
            let state = (feed, EventWriter::new(renderer), shared.metrics.watching());
            let stream = stream::unfold(state, |(mut feed, mut writer, open)| async move {
                let changes = feed.next().await?;
                Some((writer.write(&changes), (feed, writer, open)))
            });
            let media = encoding.stream_media_type().unwrap_or(encoding.media_type());
            (media, ReplyBody::Stream(stream.boxed()))
        }
    };
    let mut response = plain(reply.code, media, body);
    for warning in reply.warnings {
        response.headers_mut().append(header::WARNING, warning_value(&warning));
    }
    response
}

/// `299 - "text"`.
fn warning_value(text: &str) -> HeaderValue {
    let printable: String = text.chars().filter(|c| !c.is_control()).collect();
    let escaped = printable.replace('\\', "\\\\").replace('"', "\\\"");
    HeaderValue::from_bytes(format!("299 - \"{escaped}\"").as_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static("299 - \"?\""))
}
