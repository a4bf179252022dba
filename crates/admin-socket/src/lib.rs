//! Sends admin requests to the node on this machine, through its Unix socket.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use admin_protocol::{AdminResponse, RESPONSE_TIMEOUT, Request};
use anyhow::{Context, Result, anyhow, bail};
use net_cluster::Channel;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::waiting;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// File name of the admin socket in the data directory.
pub const SOCKET: &str = "mesh.sock";

/// How often to poll for the socket of a node that is still starting. There is no event to wait for.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends a request to the running node and returns its response.
pub async fn call<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<T> {
    exchange(connect(data_dir).await?, request, RESPONSE_TIMEOUT).await
}

/// Like [`call`], with `limit` as the timeout.
pub async fn call_with_timeout<T: DeserializeOwned>(data_dir: &Path, request: &Request, limit: Duration) -> Result<T> {
    exchange(connect(data_dir).await?, request, limit).await
}

/// Like [`call`], but also returns the channel, for frames that follow the response.
pub async fn stream<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<(T, Channel)> {
    send_request(connect(data_dir).await?, request, RESPONSE_TIMEOUT).await
}

/// Like [`call`], but first waits for the node to start.
pub async fn call_when_running<T: DeserializeOwned>(
    data_dir: &Path,
    request: &Request,
    startup_timeout: Duration,
) -> Result<T> {
    let deadline = Instant::now() + startup_timeout;
    let stream = loop {
        match connect(data_dir).await {
            Ok(stream) => break stream,
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };

    // The node may itself wait for that long before it responds.
    exchange(stream, request, startup_timeout + RESPONSE_TIMEOUT).await
}

/// Returns whether the error means that no node is listening on the socket.
fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused | ErrorKind::NotADirectory)
}

/// Returns whether a node is running in this data directory.
pub async fn running(data_dir: &Path) -> Result<bool> {
    let path = data_dir.join(SOCKET);
    match UnixStream::connect(&path).await {
        Ok(_) => Ok(true),
        Err(error) if is_absent(&error) => Ok(false),
        Err(error) => Err(error).with_context(|| {
            format!("cannot connect to {} (run this command as the user that runs mesh)", path.display())
        }),
    }
}

/// Returns the running node's process ID. The node closes its socket before the process exits.
pub async fn process(data_dir: &Path) -> Result<Option<u32>> {
    let process = connect(data_dir).await?.peer_cred()?.pid();
    Ok(process.and_then(|id| id.try_into().ok()))
}

async fn connect(data_dir: &Path) -> Result<UnixStream> {
    let path = data_dir.join(SOCKET);
    match UnixStream::connect(&path).await {
        Ok(stream) => Ok(stream),
        Err(error) if is_absent(&error) => {
            if let Some(reason) = waiting::reason(data_dir) {
                bail!("this machine is waiting for its cluster: {reason}");
            }

            let state = MachineState::read(data_dir).context("mesh is not running")?;
            bail!("mesh is not running: {}", state.explain(data_dir))
        }
        Err(error) => Err(error).with_context(|| {
            format!("cannot connect to {} (run this command as the user that runs mesh)", path.display())
        }),
    }
}

async fn exchange<T: DeserializeOwned>(stream: UnixStream, request: &Request, limit: Duration) -> Result<T> {
    send_request(stream, request, limit).await.map(|(response, _)| response)
}

async fn send_request<T: DeserializeOwned>(
    stream: UnixStream,
    request: &Request,
    limit: Duration,
) -> Result<(T, Channel)> {
    let (reader, writer) = stream.into_split();
    let mut channel = Channel::new(reader, writer);

    let call = async {
        channel.send(&serde_json::to_vec(request)?).await?;
        channel.finish().await?;
        channel.receive().await?.ok_or_else(|| anyhow!("mesh exited before it responded"))
    };

    let response = timeout(limit, call).await.map_err(|_| anyhow!("mesh did not respond within {limit:?}"))??;
    Ok((decode(&response)?, channel))
}

/// Decodes the frame that holds an [`AdminResponse`].
pub fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T> {
    let response: AdminResponse = serde_json::from_slice(frame)?;
    Ok(api_json::from_value(response.map_err(|message| anyhow!(message))?)?)
}
