//! `GET pods/log`: a container's log as plain text or as WebSocket messages.
//!
//! See `PodLogOptions` in
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#get-read-log-of-the-specified-pod>.

use std::io;
use std::sync::Arc;

use api::field::{Errors, Path};
use api::gotext::quote;
use api::kinds::read::text;
use api::meta;
use api::status::Status;
use api_json::Value;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::{Response, StatusCode};
use jiff::{SignedDuration, Timestamp};

use super::messages::{self, Form};
use super::{ResourceRequest, container, upgrade};
use crate::http::body::ReplyBody;
use crate::http::query::Query;
use crate::node_client::kubelet::{Kubelets, Log, LogOptions, PodTarget, StreamError};
use crate::request::head;
use crate::response::plain;
use crate::state::ServerState;
use crate::status::ApiError;

/// Valid values of `stream`.
const STREAMS: [&str; 3] = ["All", "Stdout", "Stderr"];

/// Handles a log request.
pub(super) async fn handle(
    shared: &Arc<ServerState>,
    req: ResourceRequest<'_>,
) -> Result<Response<ReplyBody>, ApiError> {
    let query = &req.head.query;
    let options = options(query, &req.target.name, clock::now())?;

    let pod = container::pod(shared, &req.target).await?;
    let destination = container::find(&pod, query.get("container"))?;
    if destination.node.is_empty() {
        return Ok(empty());
    }

    let negotiated = head::is_websocket(req.head).then(|| upgrade::negotiate(req.head, messages::PROTOCOLS, &[]));
    let negotiated = negotiated.transpose()?;
    let streams = &shared.streams;
    let permit = Arc::clone(&streams.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let kubelets = streams.kubelets()?;

    let log = open(&*kubelets, &pod, &destination, options, query.flag("previous")).await?;
    // The closure owns the permit, so it is held for as long as the client reads.
    let log = fail_when(req.lifetime.clone().ended().boxed(), log).map(move |part| {
        let _permit = &permit;
        part
    });

    match negotiated {
        None => Ok(plain(200, "text/plain", ReplyBody::Relayed(log.boxed()))),
        Some((transport, response)) => {
            let upgrade = req.upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
            tokio::spawn(messages::send(upgrade, Form::of(&transport), log.boxed()));
            Ok(response)
        }
    }
}

/// Ends a log with an error once `interrupted` resolves. A clean end would tell the client that it is complete.
fn fail_when(interrupted: BoxFuture<'static, ()>, log: Log) -> Log {
    let parts = stream::unfold(Some(log.take_until(interrupted)), |log| async move {
        let mut log = log?;
        match log.next().await {
            Some(part) => Some((part, Some(log))),
            None => {
                log.take_result()?;
                Some((Err(io::Error::other("the server is stopping, or the credential is no longer valid")), None))
            }
        }
    });
    parts.boxed()
}

/// Opens the log of the current container, or of the previous one if `wants_previous` is set.
async fn open(
    kubelets: &dyn Kubelets,
    pod: &Value,
    destination: &PodTarget,
    mut options: LogOptions,
    wants_previous: bool,
) -> Result<Log, ApiError> {
    if wants_previous {
        options.container_id = Some(previous_container_id(pod, &destination.container)?);
    }
    kubelets.logs(destination, &options).await.map_err(|error| match error {
        StreamError::NotStarted => not_started_error(pod, &destination.container),
        // No `Retry-After`, because an unreachable node is unlikely to return that soon.
        StreamError::Unreachable(_) => Status::service_unavailable(error.to_string()).into(),
        other => ApiError::internal(other),
    })
}

/// Returns a log as plain text, for a client that the caller has already authorized.
pub(super) async fn text_of(
    kubelets: &dyn Kubelets,
    pod: &Value,
    container: &str,
    query: &Query,
) -> Result<Response<ReplyBody>, ApiError> {
    let options = options(query, text(pod, "/metadata/name"), clock::now())?;
    let destination = container::find(pod, Some(container))?;
    let log = open(kubelets, pod, &destination, options, query.flag("previous")).await?;
    Ok(plain(200, "text/plain", ReplyBody::Relayed(log)))
}

/// Returns the response for an unscheduled pod, which has no log.
fn empty() -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::from(Vec::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Parses and validates the log options.
fn options(query: &Query, pod: &str, now: Timestamp) -> Result<LogOptions, ApiError> {
    let mut errors = Errors::new();
    let mut parse_at_least = |name: &'static str, least: i64, message: &str| {
        let Some(number) = query.get(name).map(number).transpose()? else { return Ok(None) };
        if number < least {
            errors.invalid(&Path::new(name), number, message);
        }
        Ok::<_, ApiError>(Some(number))
    };
    let tail = parse_at_least("tailLines", 0, "must be greater than or equal to 0")?;
    let limit = parse_at_least("limitBytes", 1, "must be greater than 0")?;
    let since_seconds = parse_at_least("sinceSeconds", 1, "must be greater than 0")?;

    let since_time = query.get("sinceTime").filter(|text| !["", "null"].contains(text)).map(time).transpose()?;
    if since_seconds.is_some() && since_time.is_some() {
        errors.forbidden(&Path::new(""), "at most one of `sinceTime` or `sinceSeconds` may be specified");
    }

    let stream = query.get("stream").filter(|stream| *stream != "All");
    if let Some(stream) = stream.filter(|stream| !STREAMS.contains(stream)) {
        errors.not_supported(&Path::new("stream"), stream, &STREAMS);
    }
    if stream.is_some() && tail.is_some() {
        errors.forbidden(&Path::new(""), "`tailLines` and specific `stream` are mutually exclusive for now");
    }

    if !errors.is_empty() {
        return Err(ApiError::invalid("", "PodLogOptions", pod, &errors));
    }

    let ago = since_seconds.map(|seconds| now.saturating_sub(SignedDuration::from_secs(seconds)));
    Ok(LogOptions {
        container_id: None,
        follow: query.flag("follow"),
        tail: tail.and_then(|tail| u64::try_from(tail).ok()),
        since: since_time.or(ago.and_then(Result::ok)),
        timestamps: query.flag("timestamps"),
        limit_bytes: limit.and_then(|limit| u64::try_from(limit).ok()),
        stream: stream.map(str::to_owned),
    })
}

/// Parses an integer, with Go's error message.
fn number(text: &str) -> Result<i64, ApiError> {
    let why = || ApiError::bad_request(format!("strconv.ParseInt: parsing {}: invalid syntax", quote(text)));
    text.parse().map_err(|_| why())
}

fn time(text: &str) -> Result<Timestamp, ApiError> {
    const FORMAT: &str = "2006-01-02T15:04:05Z07:00";
    meta::parse_time(text).ok_or_else(|| {
        let text = quote(text);
        ApiError::bad_request(format!("parsing time {text} as \"{FORMAT}\": cannot parse {text} as \"{FORMAT}\""))
    })
}

/// Returns the ID of the previous instance of the container.
fn previous_container_id(pod: &Value, container: &str) -> Result<String, ApiError> {
    let status = container::status(pod, container).ok_or_else(|| unavailable(pod, container))?;
    match text(status, "/lastState/terminated/containerID") {
        "" => {
            let name = text(pod, "/metadata/name");
            Err(ApiError::bad_request(format!("previous terminated container {container:?} in pod {name:?} not found")))
        }
        id => Ok(id.to_owned()),
    }
}

/// Returns the error that explains why a container has no log yet.
fn not_started_error(pod: &Value, container: &str) -> ApiError {
    let Some(status) = container::status(pod, container) else { return unavailable(pod, container) };
    let what = format!("container {container:?} in pod {:?}", text(pod, "/metadata/name"));
    ApiError::bad_request(match text(status, "/state/waiting/reason") {
        "" if status.pointer("/state/terminated").is_some() => format!("{what} is terminated"),
        "" => format!("{what} is waiting to start - no logs yet"),
        "ErrImagePull" => format!("{what} is waiting to start: image can't be pulled"),
        "ImagePullBackOff" => format!("{what} is waiting to start: trying and failing to pull image"),
        reason => format!("{what} is waiting to start: {reason}"),
    })
}

fn unavailable(pod: &Value, container: &str) -> ApiError {
    let name = text(pod, "/metadata/name");
    ApiError::bad_request(format!("container {container:?} in pod {name:?} is not available"))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(query: &str, expect: Result<LogOptions, &str>) {
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().expect("a time");
        let found = options(&Query::parse(query), "p", now).map_err(|error| error.to_string());
        assert_eq!(found, expect.map_err(str::to_owned), "{query}");
    }

    #[test]
    fn parses_options_and_rejects_invalid_ones() {
        let default = LogOptions::default;
        check("", Ok(default()));
        check("follow=true&tailLines=0", Ok(LogOptions { follow: true, tail: Some(0), ..default() }));
        let since = "2026-01-01T00:00:00Z".parse().ok();
        check("sinceSeconds=60&timestamps=true", Ok(LogOptions { since, timestamps: true, ..default() }));
        check(
            "sinceTime=2026-01-01T00:00:00Z&limitBytes=7",
            Ok(LogOptions { since, limit_bytes: Some(7), ..default() }),
        );
        check("stream=Stderr", Ok(LogOptions { stream: Some("Stderr".into()), ..default() }));
        check("stream=All&tailLines=1", Ok(LogOptions { tail: Some(1), ..default() }));
        let low = "PodLogOptions \"p\" is invalid: tailLines: Invalid value: -1: must be greater than or equal to 0";
        check("tailLines=-1", Err(low));
        check("tailLines=x", Err("strconv.ParseInt: parsing \"x\": invalid syntax"));
        let format = "2006-01-02T15:04:05Z07:00";
        let late = format!("parsing time \"now\" as \"{format}\": cannot parse \"now\" as \"{format}\"");
        check("sinceTime=now", Err(&late));
        let zero = "PodLogOptions \"p\" is invalid: limitBytes: Invalid value: 0: must be greater than 0";
        check("limitBytes=0", Err(zero));
    }

    #[tokio::test]
    async fn interrupted_log_ends_with_an_error() {
        let log = || stream::iter([Ok("a".into())]).boxed();
        let outcomes = async |log: Log| log.map(|part| part.is_ok()).collect::<Vec<_>>().await;

        assert_eq!(outcomes(fail_when(std::future::pending().boxed(), log())).await, [true]);
        assert_eq!(outcomes(fail_when(std::future::ready(()).boxed(), log())).await, [false]);
    }

    fn why(state: Value, expect: &str) {
        let status = json!({ "name": "c", "state": state });
        let pod = json!({ "metadata": { "name": "p" }, "status": { "containerStatuses": [status] } });
        assert_eq!(not_started_error(&pod, "c").to_string(), expect);
    }

    #[test]
    fn reports_why_container_has_not_started() {
        let waits = |reason: &str| json!({ "waiting": { "reason": reason } });
        let what = "container \"c\" in pod \"p\" is";
        why(waits("ContainerCreating"), &format!("{what} waiting to start: ContainerCreating"));
        why(waits("ErrImagePull"), &format!("{what} waiting to start: image can't be pulled"));
        why(waits("ImagePullBackOff"), &format!("{what} waiting to start: trying and failing to pull image"));
        why(json!({}), &format!("{what} waiting to start - no logs yet"));
        why(json!({ "terminated": {} }), &format!("{what} terminated"));
        let pod = json!({ "metadata": { "name": "p" } });
        assert_eq!(not_started_error(&pod, "c").to_string(), format!("{what} not available"));
        assert_eq!(previous_container_id(&pod, "c").expect_err("none").to_string(), format!("{what} not available"));
    }
}
