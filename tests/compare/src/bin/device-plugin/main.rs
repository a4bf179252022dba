//! `device-plugin NAME SOCKET`: offers two devices as `mesh.test/NAME`, and prints the calls that it handles.
//!
//! It registers again only when `SOCKET` changes. Real plugins watch either `kubelet.sock` or their own socket.

mod wire;

use std::convert::Infallible;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{Stream, StreamExt, future, stream};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

const DIR: &str = "/var/lib/kubelet/device-plugins";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
#[expect(clippy::disallowed_methods, reason = "once, at the start")]
async fn main() -> Result<()> {
    let name: &'static str = std::env::args().nth(1).context("the name is missing")?.leak();
    let watched = Path::new(DIR).join(std::env::args().nth(2).context("the socket is missing")?);
    let created_at = || fs::metadata(&watched).and_then(|socket| socket.modified()).ok();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);

    loop {
        ticks.tick().await;
        let Ok(_server) = start(name).await.inspect_err(|error| eprintln!("{name}: {error:#}")) else { continue };

        let original = created_at();
        while created_at() == original {
            ticks.tick().await;
        }
    }
}

/// Listens and registers. The plugin serves until the result is dropped.
async fn start(name: &'static str) -> Result<JoinSet<()>> {
    let endpoint = format!("{name}.sock");
    let socket = Path::new(DIR).join(&endpoint);
    if socket.exists() {
        fs::remove_file(&socket)?;
    }
    let server = JoinSet::from_iter([serve(UnixListener::bind(socket)?, name)]);

    let channel = Endpoint::from_shared(format!("unix://{DIR}/kubelet.sock"))?.connect().await?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;

    let request = wire::RegisterRequest { version: "v1beta1".into(), endpoint, resource: format!("mesh.test/{name}") };
    let codec = ProstCodec::<wire::RegisterRequest, ()>::default();
    client.unary(tonic::Request::new(request), "/v1beta1.Registration/Register".parse()?, codec).await?;
    Ok(server)
}

async fn serve(listener: UnixListener, name: &'static str) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let service = service_fn(move |request| async move { Ok::<_, Infallible>(handle(name, request).await) });
        connections.spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service));
    }
}

async fn handle(name: &'static str, request: Request<Incoming>) -> Response<Body> {
    let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    println!("{method}");

    match method.as_str() {
        "GetDevicePluginOptions" => {
            reply(request, |()| stream::iter([wire::Options { pre_start_required: true }])).await
        }
        "ListAndWatch" => reply(request, move |()| stream::iter([devices(name)]).chain(stream::pending())).await,
        "Allocate" => reply(request, move |wanted| stream::iter([allocate(name, wanted)])).await,
        "PreStartContainer" => reply(request, |()| stream::iter([()])).await,
        _ => Status::unimplemented(method).into_http(),
    }
}

fn devices(name: &str) -> wire::DeviceList {
    let devices = [1, 2].map(|number| wire::Device { id: format!("{name}{number}"), health: "Healthy".into() });
    wire::DeviceList { devices: devices.into() }
}

/// Gives each container its devices in the variable `name`.
fn allocate(name: &str, request: wire::AllocateRequest) -> wire::AllocateResponse {
    let variables = request.containers.into_iter().map(|container| [(name.to_owned(), container.ids.join(","))]);
    wire::AllocateResponse { containers: variables.map(|env| wire::ContainerResponse { env: env.into() }).collect() }
}

/// Responds with a stream. On the wire, a unary response is a stream of one message.
async fn reply<Q, A, S>(request: Request<Incoming>, method: impl Fn(Q) -> S) -> Response<Body>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = A> + Send + 'static,
{
    let service = tower::service_fn(move |message: tonic::Request<Q>| {
        let responses = method(message.into_inner()).map(Ok::<A, Status>);
        future::ready(Ok(tonic::Response::new(responses)))
    });

    tonic::server::Grpc::new(ProstCodec::<A, Q>::default()).server_streaming(service, request).await
}
