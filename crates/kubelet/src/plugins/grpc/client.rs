//! A gRPC client for plugins on Unix sockets.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The timeout of a call, as upstream.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A lazily connected client for one socket. Clones share the connection.
#[derive(Clone, Debug)]
pub struct PluginClient(Channel);

impl PluginClient {
    /// Creates a client for the socket at `path`.
    pub fn at(path: PathBuf) -> Self {
        // The URI is ignored. Every connection goes to the socket.
        Self(Endpoint::from_static("http://plugin").connect_with_connector_lazy(tower::service_fn(move |_| {
            let path = path.clone();
            async move { connect(&path).await.map(TokioIo::new) }
        })))
    }

    /// Calls a unary method by its path, such as `/csi.v1.Node/NodeGetInfo`.
    ///
    /// # Errors
    /// Returns the plugin's error, or fails if it is unreachable or times out.
    pub async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let exchange = async {
            let mut client = Grpc::new(self.0.clone());
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let codec: ProstCodec<Q, A> = ProstCodec::default();
            Ok(client.unary(Request::new(request), PathAndQuery::from_static(method), codec).await?.into_inner())
        };

        timeout(TIMEOUT, exchange).await.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))?
    }

    /// Calls a method that responds with a stream. It has no timeout.
    ///
    /// # Errors
    /// Returns the plugin's error, or fails if it is unreachable.
    pub async fn stream<Q, A>(&self, method: &'static str, request: Q) -> Result<Streaming<A>, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let mut client = Grpc::new(self.0.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec: ProstCodec<Q, A> = ProstCodec::default();
        Ok(client.server_streaming(Request::new(request), PathAndQuery::from_static(method), codec).await?.into_inner())
    }
}

/// Connects through a descriptor of the socket, because a socket address holds only 107 bytes. Plugins choose names that
/// just fit under `/var/lib/kubelet`, and this node's directory may have a longer path.
async fn connect(path: &Path) -> io::Result<UnixStream> {
    let socket = OpenOptions::new().read(true).custom_flags(nix::libc::O_PATH).open(path)?;
    UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await
}

/// Formats a gRPC error like Go.
pub fn format_status(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connects_to_socket_with_long_path() {
        let dir = tempfile::tempdir().unwrap();
        let short = dir.path().join("s");
        let long = dir.path().join("s".repeat(200));
        let _listener = tokio::net::UnixListener::bind(&short).unwrap();
        std::fs::rename(short, &long).unwrap();
        connect(&long).await.unwrap();
    }
}
