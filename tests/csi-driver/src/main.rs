//! A minimal CSI driver for tests. Its volumes are directories that all nodes share. It registers itself like
//! node-driver-registrar and logs the calls it handles.
//! Spec: <https://github.com/container-storage-interface/spec/blob/master/spec.md>.
//!
//! Like a real driver, it requires that a volume is staged before it is published, and that the target path is visible
//! to it.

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
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;

mod authority;
mod volumes;
mod wire;

/// The driver's name.
const NAME: &str = "csi.mesh.test";

/// The plugin directory, as mounted by the manifest.
const PLUGIN: &str = "/plugin";

/// The registration directory.
const REGISTRY: &str = "/registration";

/// The socket's path as the kubelet sees it.
const ENDPOINT: &str = "/var/lib/kubelet/plugins/csi.mesh.test/csi.sock";

/// The driver's settings.
#[derive(Debug)]
struct Driver {
    node: String,
    /// Whether volumes are staged before they are published.
    stages: bool,
    /// The maximum number of volumes per node, or 0 for no limit.
    volumes_max: i64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let number = |name: &str| arguments.iter().find_map(|one| one.strip_prefix(name)?.parse().ok());
    let driver = Arc::new(Driver {
        node: std::env::var("NODE_NAME").context("NODE_NAME is not set")?,
        stages: arguments.iter().any(|one| one == "stage"),
        volumes_max: number("max=").unwrap_or_default(),
    });
    let plugin = listen(&Path::new(PLUGIN).join("csi.sock"))?;
    let socket = Path::new(REGISTRY).join(format!("{NAME}-reg.sock"));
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

        let (reader, writer) = stream.into_split();
        let stream = tokio::io::join(authority::strip(reader), writer);
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service));
    }
}

async fn handle(driver: &Driver, request: Request<Incoming>) -> Response<Body> {
    match request.uri().path() {
        "/pluginregistration.Registration/GetInfo" => {
            let [kind, name, endpoint] = ["CSIPlugin", NAME, ENDPOINT].map(str::to_owned);
            let info = wire::Info { kind, name, endpoint, versions: vec!["1.0.0".to_owned()] };
            reply(request, |_: wire::Empty| async { Ok(info) }).await
        }
        "/pluginregistration.Registration/NotifyRegistrationStatus" => {
            let on_status = |status: wire::Registered| async move {
                note(&format!("registered {} {}", status.is_registered, status.error));
                Ok(wire::Empty {})
            };
            reply(request, on_status).await
        }
        "/csi.v1.Node/NodeGetInfo" => {
            let segments = [("topology.mesh.test/node".to_owned(), driver.node.clone())].into();
            let topology = Some(wire::Topology { segments });
            let info = wire::NodeInfo { id: driver.node.clone(), volumes_max: driver.volumes_max, topology };
            reply(request, |_: wire::Empty| async { Ok(info) }).await
        }
        "/csi.v1.Node/NodeGetCapabilities" => {
            let kinds = if driver.stages { vec![1, 2, 3] } else { vec![2] };
            let all = kinds.into_iter().map(|kind| wire::Capability { rpc: Some(wire::Rpc { kind }) });
            let all = wire::Capabilities { all: all.collect() };
            reply(request, |_: wire::Empty| async { Ok(all) }).await
        }
        "/csi.v1.Node/NodeStageVolume" => reply(request, |message| async { volumes::stage(message) }).await,
        "/csi.v1.Node/NodeUnstageVolume" => reply(request, |message| async { volumes::unstage(message) }).await,
        "/csi.v1.Node/NodePublishVolume" => {
            reply(request, |message| async { volumes::publish(driver.stages, message).await }).await
        }
        "/csi.v1.Node/NodeUnpublishVolume" => reply(request, |message| async { volumes::unpublish(message) }).await,
        "/csi.v1.Node/NodeGetVolumeStats" => reply(request, |message| async { volumes::statistics(message) }).await,
        "/csi.v1.Node/NodeExpandVolume" => reply(request, |message| async { volumes::grow(message) }).await,
        other => Status::unimplemented(format!("unknown method {other}")).into_http(),
    }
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
