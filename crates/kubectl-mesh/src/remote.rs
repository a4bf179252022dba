//! Sends admin requests through the API, with the credentials of a kubeconfig.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use admin_protocol::RESPONSE_TIMEOUT;
use admin_protocol::Request;
use anyhow::{Context, Result, anyhow, ensure};
use api_json::Value;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Full};
use kubeconfig_client::{Body, Error, Server};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::io::StreamReader;

use admin_protocol::AdminResponse;
use admin_protocol::access::{Access, Effect};

use crate::target::Frames;

/// Maximum size of a response, as on the socket.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// How long a server may take to return its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(15);

/// Precedes the Mesh release in the API's version.
pub(crate) const RELEASE_MARK: &str = "+mesh.";

/// The cluster of one kubeconfig context.
pub struct Remote {
    pub(crate) server: Server,
    pub(crate) context: String,
    /// Whether the environment chose the cluster, and no flag did.
    pub(crate) is_ambient: bool,
}

impl Remote {
    pub(crate) fn open(files: &[PathBuf], context: Option<&str>) -> Result<Self> {
        ensure!(!files.is_empty(), "no kubeconfig found (KUBECONFIG, ~/.kube/config): pass --kubeconfig FILE");

        let config = kubeconfig_client::read(files)?;
        let context = context.or(config["current-context"].as_str()).unwrap_or_default().to_owned();
        let server = Server::of(&config, Some(&context))?.with_warnings(print_warning);
        Ok(Self { server, context, is_ambient: false })
    }

    /// Fails unless a flag named the cluster.
    pub(crate) fn require_chosen(&self) -> Result<()> {
        ensure!(
            !self.is_ambient,
            "nothing was changed, because no flag selects the cluster: to run this command on {}, add --context {:?}",
            self.server.url(),
            self.context
        );
        Ok(())
    }

    /// Returns the API's version. Fails if the server is not Mesh.
    pub(crate) async fn version(&self) -> Result<String> {
        let url = self.server.url();
        let query = async { read_json::<Value>(self.server.get("/version").await.map_err(explain)?.into_body()).await };
        let response = timeout(VERSION_TIMEOUT, query).await.map_err(|_| anyhow!("{url} did not respond"))??;

        let version = response["gitVersion"].as_str().unwrap_or_default();
        ensure!(
            version.contains(RELEASE_MARK),
            "{url} is not a Mesh cluster (its version is {version:?}): choose one with --context or --kubeconfig"
        );
        Ok(version.to_owned())
    }

    pub(crate) async fn call<T: DeserializeOwned>(&self, request: &Request, limit: Duration) -> Result<T> {
        let exchange = async { read_json(self.post(request).await?).await };
        timeout(limit, exchange).await.map_err(|_| self.timed_out(limit))?
    }

    /// Returns the response, and the frames that follow it.
    pub(crate) async fn stream(&self, request: &Request) -> Result<(Value, Frames)> {
        let exchange = async {
            let chunks = self.post(request).await?.into_data_stream().map_err(io::Error::other);

            // As on the admin socket, a frame is a little-endian `u32` length followed by that many bytes.
            let mut framing = LengthDelimitedCodec::builder();
            let frames =
                framing.little_endian().max_frame_length(RESPONSE_BYTES_MAX).new_read(StreamReader::new(chunks));
            let mut frames = frames.map(|frame| Ok(frame.context("connection lost")?.freeze())).boxed_local();

            let first = frames.try_next().await?.context("the response is empty")?;
            let response: AdminResponse = serde_json::from_slice(&first)?;
            Ok((response.map_err(|message| anyhow!(message))?, frames))
        };
        timeout(RESPONSE_TIMEOUT, exchange).await.map_err(|_| self.timed_out(RESPONSE_TIMEOUT))?
    }

    async fn post(&self, request: &Request) -> Result<Body> {
        let request = request.clone().without_paths();
        let (operation, effect) = Access::of(&request).through_api().context("this command works only on a node")?;
        if effect == Effect::Disrupts {
            self.require_chosen()?;
        }

        let body = Bytes::from(serde_json::to_vec(&request)?);
        match self.server.send(Method::POST, &operation.path(), body.len() as u64, Full::new(body)).await {
            Ok(response) => Ok(response.into_body()),
            Err(error) if matches!(error.code(), Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED)) => {
                let version = self.version().await?;
                Err(anyhow!("{} runs {version}, which does not serve this command: upgrade it", self.server.url()))
            }
            Err(error @ Error::Interrupted(_)) if effect != Effect::Reads => {
                Err(anyhow!(error).context("the connection broke, and the command may have taken effect"))
            }
            Err(error @ Error::Expired(_)) if effect != Effect::Reads => {
                Err(anyhow!("{error}. If this machine's date is wrong, the command may have taken effect"))
            }
            Err(error) => Err(explain(error)),
        }
    }

    fn timed_out(&self, limit: Duration) -> anyhow::Error {
        anyhow!("{} did not respond within {limit:?}", self.server.url())
    }
}

async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T> {
    serde_json::from_slice(&body.read(RESPONSE_BYTES_MAX).await?).context("invalid response")
}

/// Prints a server's warning once, as kubectl does.
pub(crate) fn print_warning(text: String) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(text.clone()) {
        eprintln!("warning: {text}");
    }
}

/// Adds the next step to a failed request.
pub(crate) fn explain(error: Error) -> anyhow::Error {
    match error {
        // The client reports the TLS error only as text. A new CA has the name of the old one, and another key.
        Error::Unreachable { .. } if error.to_string().contains("BadSignature") => anyhow!(
            "{error} (the CAs were rotated, or the kubeconfig is for another cluster: run `mesh kubeconfig` on a node)"
        ),
        Error::Unreachable { .. } => anyhow!("{error} (every node serves the API: choose another with --context)"),
        Error::Status { code: StatusCode::UNAUTHORIZED, .. } => {
            anyhow!("{error}: the kubeconfig's credentials are invalid, expired or revoked")
        }
        error => error.into(),
    }
}
