//! Request handlers of the kubelet API.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use api::meta;
use api_json::{Value, json};
use apiserver::ApiError;
use apiserver::http::body::ReplyBody;
use apiserver::http::query::{Query, decode};
use apiserver::streams::direct::{self, StreamKind};
use apiserver::streams::{Command, Exit, Kubelets, Process};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use kubelet_core::stats;
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{KubeletServer, files, journal};
use crate::kubelet::streams::NodeStreams;
use crate::monitoring::process;
use crate::secure_serving::{metrics_page, response_with, text};

/// Maximum buffered output of a command, in bytes. The same as in upstream's runtimes.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

/// Routes an authorized request.
pub(super) async fn handle(port: &KubeletServer, request: Request<Incoming>) -> Response<ReplyBody> {
    let path = request.uri().path().trim_matches('/').to_owned();
    let segments: Vec<String> = path.split('/').map(|one| decode(one, false)).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    if let ["exec" | "attach" | "portForward", ..] = segments[..] {
        return stream(port, &segments, request).unwrap_or_else(|error| error_response(&error));
    }
    if let (["run", rest @ ..], &Method::POST) = (&segments[..], request.method()) {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        return run(port, rest, &query).await.unwrap_or_else(|error| error_response(&error));
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    }
    let query = Query::parse(request.uri().query().unwrap_or_default());
    match segments[..] {
        ["healthz", ..] => health(port),
        ["pods"] => json_of(&pods(port.kubelet.pods.list().iter().map(|pod| (**pod).clone()).collect())),
        ["runningpods"] => running(port).await.unwrap_or_else(|error| internal_error(&error)),
        ["configz"] => json_of(&configuration(port)),
        ["metrics", "probes"] => metrics_page(port.kubelet.probes.lock().render()),
        ["metrics", "slis"] => metrics_page(port.health.slis()),
        ["metrics"] => metrics(port, |now| stats::kubelet_metrics(now) + &process::render(|_| {})).await,
        ["metrics", "resource"] => metrics(port, stats::resource).await,
        ["metrics", "cadvisor"] => metrics(port, stats::cadvisor).await,
        ["stats", "summary"] => measured(port, |now, before| stats::summary(now, Some(before))).await,
        ["stats", "usage"] => measured(port, stats::usage).await,
        ["containerLogs", namespace, name, container] => {
            log(port, namespace, name, container, &query).await.unwrap_or_else(|error| error_response(&error))
        }
        ["logs", ..] if port.kubelet.node_info().config.system_logs => {
            let path = decode(request.uri().path(), false);
            let below = path.trim_start_matches('/').strip_prefix("logs").unwrap_or_default();
            let (paths, below) = (&port.kubelet.paths, below.trim_start_matches('/'));
            logs(port, &[paths.collected.clone(), paths.logs.clone()], below, &query).await
        }
        ["logs", ..] => text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n".to_owned()),
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    }
}

/// Serves the machine's system logs.
async fn logs(port: &KubeletServer, dirs: &[PathBuf], below: &str, query: &Query) -> Response<ReplyBody> {
    if port.kubelet.node_info().config.system_log_query {
        match journal::serve(port, dirs, below, query).await {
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

fn health(port: &KubeletServer) -> Response<ReplyBody> {
    let outage = port.kubelet.cache.outage();
    port.health.observe("containerd", "healthz", outage.is_none());
    match outage {
        None => text(StatusCode::OK, "ok".to_owned()),
        Some(outage) => {
            let why = format!("[-]containerd failed: {}\nhealthz check failed\n", outage.why);
            text(StatusCode::INTERNAL_SERVER_ERROR, why)
        }
    }
}

async fn metrics(port: &KubeletServer, view: fn(&stats::NodeStats) -> String) -> Response<ReplyBody> {
    match port.stats.collect().await {
        Ok(now) => metrics_page(view(&now)),
        Err(error) => internal_error(&error),
    }
}

async fn measured(
    port: &KubeletServer,
    view: fn(&stats::NodeStats, &stats::NodeStats) -> Value,
) -> Response<ReplyBody> {
    match port.stats.measure().await {
        Ok((now, before)) => json_of(&view(&now, &before)),
        Err(error) => internal_error(&error),
    }
}

fn pods(items: Vec<Value>) -> Value {
    json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items })
}

/// Lists the pods in the container runtime, including those already deleted from the API.
async fn running(port: &KubeletServer) -> Result<Response<ReplyBody>, Error> {
    let containers = port.kubelet.runtime.containers().await?;
    let uids: BTreeSet<&str> = containers.iter().map(|one| one.pod.uid.as_str()).collect();
    let of_pod = |uid: &&str| {
        let own: Vec<_> = containers.iter().filter(|one| one.pod.uid == **uid).collect();
        let listed: Vec<Value> = own.iter().map(|one| json!({ "name": one.name, "image": one.image })).collect();
        let pod = own.first().map(|one| json!({ "name": one.pod.name, "namespace": one.pod.namespace, "uid": uid }));
        json!({ "metadata": pod, "spec": { "containers": listed }, "status": {} })
    };
    Ok(json_of(&pods(uids.iter().map(of_pod).collect())))
}

/// Returns the kubelet settings that have an upstream name.
fn configuration(port: &KubeletServer) -> Value {
    let node_info = port.kubelet.node_info();
    let (config, known) = (&node_info.config, port.kubelet.membership.borrow().clone().unwrap_or_default());
    json!({ "kubeletconfig": {
        "port": port.kubelet.port, "maxPods": kubelet::host_info::PODS_MAX, "podPidsLimit": node_info.pids_max,
        "clusterDomain": known.domain, "clusterDNS": known.dns,
        "seccompDefault": config.seccomp_default, "allowedUnsafeSysctls": config.allowed_unsafe_sysctls,
        "imageGCHighThresholdPercent": config.images.high, "imageGCLowThresholdPercent": config.images.low,
    } })
}

/// Returns a pod of this node.
fn pod(port: &KubeletServer, namespace: &str, name: &str) -> Result<Arc<Value>, ApiError> {
    let missing = || ApiError::not_found(&api::kinds::pod::POD, name);
    port.kubelet.pods.get(namespace, name).ok_or_else(missing)
}

async fn log(
    port: &KubeletServer,
    namespace: &str,
    name: &str,
    container: &str,
    query: &Query,
) -> Result<Response<ReplyBody>, ApiError> {
    let pod = pod(port, namespace, name)?;
    direct::log(&NodeStreams::new(port.context.clone()), &pod, container, query).await
}

/// Handles `exec/NAMESPACE/POD[/UID]/CONTAINER`, the same for `attach`, and `portForward/NAMESPACE/POD[/UID]`.
fn stream(
    port: &KubeletServer,
    segments: &[&str],
    request: Request<Incoming>,
) -> Result<Response<ReplyBody>, ApiError> {
    let is_forward = segments[0] == "portForward";
    let (namespace, name, uid, container) = match (segments, is_forward) {
        ([_, namespace, name], true) => (namespace, name, None, ""),
        ([_, namespace, name, uid], true) => (namespace, name, Some(uid), ""),
        ([_, namespace, name, container], false) => (namespace, name, None, *container),
        ([_, namespace, name, uid, container], false) => (namespace, name, Some(uid), *container),
        _ => return Err(ApiError::bad_request("the path does not name a pod's container")),
    };
    let pod = pod(port, namespace, name)?;
    if uid.is_some_and(|uid| *uid != meta::uid(&pod)) {
        return Err(ApiError::not_found(&api::kinds::pod::POD, name));
    }
    let command = command(&Query::parse(request.uri().query().unwrap_or_default()));
    let stream_kind = match segments[0] {
        "exec" => StreamKind::Exec(command),
        "attach" => StreamKind::Attach(command),
        _ => StreamKind::Forward,
    };
    let permit = port.stream_permits.clone().try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let kubelets: Arc<dyn Kubelets> = Arc::new(NodeStreams::new(port.context.clone()));
    direct::connect(kubelets, direct::resolve_target(&pod, container)?, stream_kind, request.into_parts().0, permit)
}

/// Handles `run/NAMESPACE/POD[/UID]/CONTAINER?cmd=...`, returning stdout followed by stderr. The command is split at
/// spaces, as upstream does.
async fn run(port: &KubeletServer, names: &[&str], query: &Query) -> Result<Response<ReplyBody>, ApiError> {
    let (namespace, name, uid, container) = match names {
        [namespace, name, container] => (namespace, name, None, container),
        [namespace, name, uid, container] => (namespace, name, Some(uid), container),
        _ => return Err(ApiError::bad_request("the path does not name a pod's container")),
    };
    let pod = pod(port, namespace, name)?;
    if uid.is_some_and(|uid| *uid != meta::uid(&pod)) {
        return Err(ApiError::not_found(&api::kinds::pod::POD, name));
    }
    let _permit = port.stream_permits.try_acquire().map_err(|_| ApiError::too_many_requests())?;
    let argv: Vec<String> = query.get("cmd").unwrap_or_default().split(' ').map(str::to_owned).collect();
    let command = Command { command: argv.clone(), stdout: true, stderr: true, ..Command::default() };
    let nodes = NodeStreams::new(port.context.clone());
    let failed = |why: String| ApiError::internal(why);
    let process = nodes.exec(&direct::resolve_target(&pod, container)?, &command).await;
    let Process { stdout, stderr, exit, .. } = process.map_err(|error| failed(error.to_string()))?;
    let (output, errors, exit) = tokio::join!(printed(stdout), printed(stderr), exit);
    let printed = [output, errors].concat();
    match exit {
        Exit::Code(0) => {
            Ok(response_with(StatusCode::OK, "application/json", String::from_utf8_lossy(&printed).into_owned()))
        }
        Exit::Code(code) => {
            let printed = String::from_utf8_lossy(&printed);
            Err(failed(format!("command '{}' exited with {code}: {printed}", argv.join(" "))))
        }
        Exit::Failed(why) => Err(failed(why)),
    }
}

/// Reads up to [`MAX_OUTPUT_BYTES`], and discards the rest so that the command can exit.
async fn printed(from: Option<Box<dyn AsyncRead + Send + Unpin>>) -> Vec<u8> {
    let (Some(mut from), mut bytes) = (from, Vec::new()) else { return Vec::new() };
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
