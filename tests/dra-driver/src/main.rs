//! A minimal DRA driver for tests. Its GPUs are `/dev/null` under other names. It publishes them, registers itself and
//! logs each claim that it prepares or unprepares.
//! Spec: <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use std::convert::Infallible;
use std::future::Future;
use std::io::Write;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::json;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic_prost::ProstCodec;

mod api;
mod claims;
mod wire;

/// The plugin directory, as mounted by the manifest.
const PLUGIN: &str = "/plugin";

/// The registration directory.
const REGISTRY: &str = "/registration";

#[derive(Debug)]
struct Driver {
    name: String,
    node: String,
    device_count: usize,
    /// The one version of the health service that it serves, such as `v1.DRAResourceHealth`.
    health_service: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let variable = |name: &'static str| std::env::var(name).context(name);
    let driver = Arc::new(Driver {
        name: variable("DRIVER_NAME")?,
        node: variable("NODE_NAME")?,
        device_count: variable("DEVICES")?.parse()?,
        health_service: std::env::var("HEALTH_SERVICE").unwrap_or_else(|_| "v1.DRAResourceHealth".to_owned()),
    });
    publish(&driver).await?;
    let plugin = listen(&Path::new(PLUGIN).join("dra.sock"))?;
    let socket = Path::new(REGISTRY).join(format!("{}-reg.sock", driver.name));
    let registry = listen(&socket)?;
    let mut end = signal(SignalKind::terminate())?;
    tokio::select! {
        () = serve(plugin, driver.clone()) => {}
        () = serve(registry, driver) => {}
        _ = end.recv() => {}
    }
    // Removing the socket is what deregisters the driver.
    Ok(std::fs::remove_file(socket)?)
}

/// Publishes the node's devices, replacing the previous ResourceSlice.
async fn publish(driver: &Driver) -> Result<()> {
    let device = |at: usize| {
        let attributes = json!({ "index": { "int": at }, "model": { "string": "LATEST-GPU-MODEL" }, "driverVersion": { "version": "1.0.0" } });
        json!({ "name": format!("gpu-{at}"), "attributes": attributes, "capacity": { "memory": { "value": "80Gi" } } })
    };
    let name = format!("{}-{}", driver.node, driver.name);
    let devices = (0..driver.device_count).map(device).collect::<Vec<_>>();
    let pool = json!({ "name": driver.node, "generation": 1, "resourceSliceCount": 1 });
    let slice = json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": { "name": name },
        "spec": { "driver": driver.name, "pool": pool, "nodeName": driver.node, "devices": devices },
    });
    let all = "/apis/resource.k8s.io/v1/resourceslices";
    api::call("DELETE", &format!("{all}/{name}"), None).await?;
    let made = api::call("POST", all, Some(&slice)).await?;
    anyhow::ensure!(made["kind"] == "ResourceSlice", "{made}");
    Ok(())
}

/// Binds a socket, replacing a stale one.
fn listen(socket: &Path) -> Result<UnixListener> {
    if std::fs::symlink_metadata(socket).is_ok_and(|known| known.file_type().is_socket()) {
        std::fs::remove_file(socket)?;
    }
    UnixListener::bind(socket).with_context(|| socket.display().to_string())
}

async fn serve(listener: UnixListener, driver: Arc<Driver>) {
    while let Ok((stream, _)) = listener.accept().await {
        let driver = driver.clone();
        let service = service_fn(move |request| {
            let driver = driver.clone();
            async move { Ok::<_, Infallible>(handle(&driver, request).await) }
        });
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service));
    }
}

async fn handle(driver: &Driver, request: Request<Incoming>) -> Response<Body> {
    match request.uri().path() {
        "/pluginregistration.Registration/GetInfo" => {
            let endpoint = format!("/var/lib/kubelet/plugins/{}/dra.sock", driver.name);
            let versions = vec!["v1.DRAPlugin".to_owned(), driver.health_service.clone()];
            let info = wire::Info { kind: "DRAPlugin".to_owned(), name: driver.name.clone(), endpoint, versions };
            reply(request, |_: wire::Empty| async { Ok(info) }).await
        }
        "/pluginregistration.Registration/NotifyRegistrationStatus" => {
            let on_status = |status: wire::Registered| async move {
                note(&format!("registered {} {}", status.is_registered, status.error));
                Ok(wire::Empty {})
            };
            reply(request, on_status).await
        }
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources" => {
            reply(request, move |message| claims::prepare(driver, message)).await
        }
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources" => {
            reply(request, move |message| async move { claims::unprepare(driver, message) }).await
        }
        path if path == format!("/{}/NodeWatchResources", driver.health_service) => {
            report_health(driver, request).await
        }
        other => Status::unimplemented(format!("unknown method {other}")).into_http(),
    }
}

/// Reports every device as healthy for a day, with the service's name as the message, and keeps the stream open.
async fn report_health(driver: &Driver, request: Request<Incoming>) -> Response<Body> {
    let health = |index: usize| wire::DeviceHealth {
        device: Some(wire::DeviceId { pool: driver.node.clone(), device: format!("gpu-{index}") }),
        health: 1,
        timeout_seconds: 24 * 60 * 60,
        message: driver.health_service.clone(),
    };
    let reports = wire::HealthReports { devices: (0..driver.device_count).map(health).collect() };

    let watch = tower::service_fn(move |_: tonic::Request<wire::Empty>| {
        let stream = tokio_stream::once(Ok::<_, Status>(reports.clone())).chain(tokio_stream::pending());
        std::future::ready(Ok::<_, Status>(tonic::Response::new(stream)))
    });
    let codec: ProstCodec<wire::HealthReports, wire::Empty> = ProstCodec::default();
    tonic::server::Grpc::new(codec).server_streaming(watch, request).await
}

async fn reply<Q, A, F>(request: Request<Incoming>, method: impl FnOnce(Q) -> F) -> Response<Body>
where
    Q: Message + Default + Send + 'static,
    A: Message + Default + Send + 'static,
    F: Future<Output = Result<A, Status>>,
{
    let mut method = Some(method);
    let once = tower::service_fn(move |message: tonic::Request<Q>| {
        let response = method.take().map(|method| method(message.into_inner()));
        async move {
            let response = response.ok_or_else(|| Status::internal("the handler was called twice"))?;
            response.await.map(tonic::Response::new)
        }
    });
    let codec: ProstCodec<A, Q> = ProstCodec::default();
    tonic::server::Grpc::new(codec).unary(once, request).await
}

/// Appends a line to the node's journal, which tests read.
fn note(line: &str) {
    println!("{line}");
    let journal = PathBuf::from(PLUGIN).join("journal");
    let file = std::fs::OpenOptions::new().create(true).append(true).open(journal);
    let written = file.and_then(|mut file| writeln!(file, "{line}"));
    if let Err(error) = written {
        eprintln!("cannot write the journal: {error}");
    }
}
