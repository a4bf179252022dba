//! Request handlers of the kubelet API.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api_json::{Value, json};
use api_views::Pod;
use apiserver::ApiError;
use apiserver::http::body::ReplyBody;
use apiserver::http::query::{Query, decode};
use apiserver::streams::direct::{self, StreamKind};
use apiserver::streams::{Command, Exit, Kubelets, Process};
use container_runtime::Container;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use kubelet_core::stats;
use monitoring::process;
use pki::secure_serving::{metrics_page, response_with, text};
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{KubeletServer, files, journal};

/// Maximum buffered output of a command, in bytes. The same as in upstream's runtimes.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

/// Routes an authorized request.
pub(super) async fn handle(server: &KubeletServer, request: Request<Incoming>) -> Response<ReplyBody> {
    let path = request.uri().path().trim_matches('/').to_owned();
    let segments: Vec<String> = path.split('/').map(|segment| decode(segment, false)).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();

    if let ["exec" | "attach" | "portForward", ..] = segments[..] {
        return stream(server, &segments, request).unwrap_or_else(|error| error_response(&error));
    }
    if let (["run", rest @ ..], &Method::POST) = (&segments[..], request.method()) {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        return run(server, rest, &query).await.unwrap_or_else(|error| error_response(&error));
    }

    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    }

    let query = Query::parse(request.uri().query().unwrap_or_default());
    match segments[..] {
        ["healthz", ..] => health(server),
        ["pods"] => json_of(&pods(server.pods.list().iter().map(|pod| (**pod).clone()).collect())),
        ["runningpods"] => running(server).await.unwrap_or_else(|error| internal_error(&error)),
        ["configz"] => json_of(&configuration(server)),
        ["metrics", "probes"] => metrics_page(server.probes.lock().render()),
        ["metrics", "slis"] => metrics_page(server.health.slis()),
        ["metrics"] => metrics(server, |now| stats::kubelet_metrics(now) + &process::render(|_| {})).await,
        ["metrics", "resource"] => metrics(server, stats::resource).await,
        ["metrics", "cadvisor"] => metrics(server, stats::cadvisor).await,
        ["stats", "summary"] => measured(server, |now, before| stats::summary(now, Some(before))).await,
        ["stats", "usage"] => measured(server, stats::usage).await,
        ["containerLogs", namespace, name, container] => {
            log(server, namespace, name, container, &query).await.unwrap_or_else(|error| error_response(&error))
        }
        ["logs", ..] if server.node_info.get().config.system_logs => {
            let path = decode(request.uri().path(), false);
            let below = path.trim_start_matches('/').strip_prefix("logs").unwrap_or_default();
            let below = below.trim_start_matches('/');
            let paths = &server.paths;
            logs(server, &[paths.collected.clone(), paths.logs.clone()], below, &query).await
        }
        ["logs", ..] => text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n".to_owned()),
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    }
}

/// Serves the machine's system logs.
async fn logs(server: &KubeletServer, dirs: &[PathBuf], below: &str, query: &Query) -> Response<ReplyBody> {
    if server.node_info.get().config.system_log_query {
        match journal::serve(server, dirs, below, query).await {
            Ok(Some(response)) => return response,
            Ok(None) => {}
            Err(error) => return error_response(&error),
        }
    }
    files::serve(dirs, below).await
}

fn json_of(value: &Value) -> Response<ReplyBody> {
    response_with(StatusCode::OK, "application/json", value.to_string())
}

fn internal_error(error: &Error) -> Response<ReplyBody> {
    text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
}

fn error_response(error: &ApiError) -> Response<ReplyBody> {
    text(StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), format!("{error}\n"))
}

fn health(server: &KubeletServer) -> Response<ReplyBody> {
    let outage = server.cache.outage();
    server.health.observe("containerd", "healthz", outage.is_none());
    match outage {
        None => text(StatusCode::OK, "ok".to_owned()),
        Some(outage) => {
            let why = format!("[-]containerd failed: {}\nhealthz check failed\n", outage.why);
            text(StatusCode::INTERNAL_SERVER_ERROR, why)
        }
    }
}

async fn metrics(server: &KubeletServer, view: fn(&stats::NodeStats) -> String) -> Response<ReplyBody> {
    match server.stats.collect().await {
        Ok(now) => metrics_page(view(&now)),
        Err(error) => internal_error(&error),
    }
}

/// Responds with the JSON that `view` builds from the current sample and an earlier one.
async fn measured(
    server: &KubeletServer,
    view: fn(&stats::NodeStats, &stats::NodeStats) -> Value,
) -> Response<ReplyBody> {
    match server.stats.measure().await {
        Ok((now, before)) => json_of(&view(&now, &before)),
        Err(error) => internal_error(&error),
    }
}

fn pods(items: Vec<Value>) -> Value {
    json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items })
}

/// Lists the pods in the container runtime, including those already deleted from the API.
async fn running(server: &KubeletServer) -> Result<Response<ReplyBody>, Error> {
    let mut by_pod: BTreeMap<String, Vec<Container>> = BTreeMap::new();
    for container in server.runtime.containers().await? {
        by_pod.entry(container.pod.uid.clone()).or_default().push(container);
    }

    let mut items = Vec::new();
    for containers in by_pod.values() {
        let pod = &containers[0].pod;
        let metadata = json!({ "name": pod.name, "namespace": pod.namespace, "uid": pod.uid });
        let containers: Vec<Value> =
            containers.iter().map(|container| json!({ "name": container.name, "image": container.image })).collect();
        items.push(json!({ "metadata": metadata, "spec": { "containers": containers }, "status": {} }));
    }
    Ok(json_of(&pods(items)))
}

/// Returns the kubelet settings that have an upstream name.
fn configuration(server: &KubeletServer) -> Value {
    let node_info = server.node_info.get();
    let config = &node_info.config;
    let membership = server.membership.borrow().clone().unwrap_or_default();

    json!({
        "kubeletconfig": {
            "port": server.port,
            "maxPods": kubelet::host_info::PODS_MAX,
            "podPidsLimit": node_info.pids_max,
            "clusterDomain": membership.domain,
            "clusterDNS": membership.dns,
            "seccompDefault": config.seccomp_default,
            "allowedUnsafeSysctls": config.allowed_unsafe_sysctls,
            "imageGCHighThresholdPercent": config.images.high,
            "imageGCLowThresholdPercent": config.images.low,
        },
    })
}

/// The part of a request's path that names a pod of this node.
struct PodPath<'a> {
    namespace: &'a str,
    name: &'a str,
    uid: Option<&'a str>,
    /// Empty for port forwarding.
    container: &'a str,
}

impl<'a> PodPath<'a> {
    /// Parses `NAMESPACE/POD[/UID]`.
    fn of_pod(segments: &[&'a str]) -> Result<Self, ApiError> {
        match *segments {
            [namespace, name] => Ok(Self { namespace, name, uid: None, container: "" }),
            [namespace, name, uid] => Ok(Self { namespace, name, uid: Some(uid), container: "" }),
            _ => Err(malformed_path()),
        }
    }

    /// Parses `NAMESPACE/POD[/UID]/CONTAINER`.
    fn of_container(segments: &[&'a str]) -> Result<Self, ApiError> {
        let (container, pod) = segments.split_last().ok_or_else(malformed_path)?;
        Ok(Self { container, ..Self::of_pod(pod)? })
    }

    fn find_pod(&self, server: &KubeletServer) -> Result<Pod, ApiError> {
        match server.pods.get(self.namespace, self.name).map(Pod::from) {
            Some(pod) if self.uid.is_none_or(|uid| uid == pod.metadata().uid()) => Ok(pod),
            _ => Err(ApiError::not_found(&api::kinds::pod::POD, self.name)),
        }
    }
}

fn malformed_path() -> ApiError {
    ApiError::bad_request("the path does not name a pod's container")
}

async fn log(
    server: &KubeletServer,
    namespace: &str,
    name: &str,
    container: &str,
    query: &Query,
) -> Result<Response<ReplyBody>, ApiError> {
    let pod = PodPath { namespace, name, uid: None, container }.find_pod(server)?;
    direct::log(&server.node_streams, pod.as_value(), container, query).await
}

/// Handles `exec/NAMESPACE/POD[/UID]/CONTAINER`, the same for `attach`, and `portForward/NAMESPACE/POD[/UID]`.
fn stream(
    server: &KubeletServer,
    segments: &[&str],
    request: Request<Incoming>,
) -> Result<Response<ReplyBody>, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    query.check_complete()?;

    let command = command(&query);
    let names = &segments[1..];
    let (stream_kind, path) = match segments[0] {
        "exec" => (StreamKind::Exec(command), PodPath::of_container(names)?),
        "attach" => (StreamKind::Attach(command), PodPath::of_container(names)?),
        _ => (StreamKind::Forward, PodPath::of_pod(names)?),
    };

    let pod = path.find_pod(server)?;
    let permit = server.stream_permits.clone().try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let target = direct::resolve_target(pod.as_value(), path.container)?;

    let (head, _) = request.into_parts();
    direct::connect(Arc::new(server.node_streams.clone()), target, stream_kind, head, permit)
}

/// Handles `run/NAMESPACE/POD[/UID]/CONTAINER?cmd=...`, returning stdout followed by stderr. The command is split at
/// spaces, as upstream does.
async fn run(server: &KubeletServer, names: &[&str], query: &Query) -> Result<Response<ReplyBody>, ApiError> {
    let path = PodPath::of_container(names)?;
    let pod = path.find_pod(server)?;
    let _permit = server.stream_permits.try_acquire().map_err(|_| ApiError::too_many_requests())?;
    let target = direct::resolve_target(pod.as_value(), path.container)?;

    let argv: Vec<String> = query.get("cmd").unwrap_or_default().split(' ').map(str::to_owned).collect();
    let command = Command { command: argv.clone(), stdout: true, stderr: true, ..Command::default() };
    let process = server.node_streams.exec(&target, &command).await;
    let Process { stdout, stderr, exit, .. } = process.map_err(|error| ApiError::internal(error.to_string()))?;

    let (stdout, stderr, exit) = tokio::join!(read_output(stdout), read_output(stderr), exit);
    let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    match exit {
        Exit::Code(0) => Ok(response_with(StatusCode::OK, "application/json", output)),
        Exit::Code(code) => {
            Err(ApiError::internal(format!("command '{}' exited with {code}: {output}", argv.join(" "))))
        }
        Exit::Failed(why) => Err(ApiError::internal(why)),
    }
}

/// Reads up to [`MAX_OUTPUT_BYTES`], and discards the rest so that the command can exit.
async fn read_output(from: Option<Box<dyn AsyncRead + Send + Unpin>>) -> Vec<u8> {
    let Some(mut from) = from else { return Vec::new() };
    let mut bytes = Vec::new();

    // After a read error, return what was read so far.
    let _ = (&mut from).take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await;
    let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    bytes
}

/// Parses exec options. The kubelet API names the streams differently from the API server.
fn command(query: &Query) -> Command {
    let tty = query.flag("tty");
    Command {
        command: query.all("command").map(str::to_owned).collect(),
        stdin: query.flag("input"),
        stdout: query.flag("output"),
        stderr: query.flag("error") && !tty,
        tty,
    }
}
