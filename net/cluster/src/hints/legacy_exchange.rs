//! The [`HINTS`] call: a member reports its own addresses and requests those of the members that it cannot reach.
//!
//! It is made only by, to or about members of release 0.2.0. Later releases use [`crate::gossip`].

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Source;
use crate::rpc::calls::HINTS;
use crate::{Channel, ChannelError, Dial, DialError, Endpoint, NodeId, Protocol};

/// Maximum members per request. Covers all voters, even during a membership change.
const WANTED_MAX: usize = 16;

/// Maximum size of a request or response, in bytes. It fits [`WANTED_MAX`] members with all their addresses.
const FRAME_MAX: usize = 16 << 10;

/// How long a call may take, including a handshake at a round trip of 300 ms.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A request for hints. It is encoded as JSON so that fields can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HintRequest {
    /// The caller's control addresses.
    pub addresses: Vec<SocketAddr>,
    /// The caller's addresses have just changed, so connections to any other address of it are dead.
    pub moved: bool,
    /// Members that the caller cannot reach.
    pub wanted: Vec<NodeId>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HintResponse {
    members: Vec<(NodeId, Vec<SocketAddr>)>,
}

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// There is no connection.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The stream broke.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The message is malformed or missing, as from a release that does not know the call.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// No response in time.
    #[error("no response within {CALL_TIMEOUT:?}")]
    Timeout,
}

/// Sends the request to a member, and adds the hints that it returns.
///
/// # Errors
/// If the member does not respond in time.
pub async fn call(endpoint: &Endpoint, to: NodeId, request: &HintRequest) -> Result<(), ExchangeError> {
    let exchange = async {
        let mut channel = endpoint.open(to, Protocol::Rpc, HINTS).await?;
        channel.send(&serde_json::to_vec(request)?).await?;
        channel.finish().await?;

        let frame = channel.receive_within(FRAME_MAX).await?.unwrap_or_default();
        Ok::<HintResponse, ExchangeError>(serde_json::from_slice(&frame)?)
    };
    let response = timeout(CALL_TIMEOUT, exchange).await.map_err(|_| ExchangeError::Timeout)??;

    for (node, addresses) in response.members.iter().filter(|(node, _)| request.wanted.contains(node)) {
        endpoint.hints().add(*node, Source::Reported, addresses);
    }
    Ok(())
}

/// Handles the call of the member `from`.
///
/// # Errors
/// If the request is malformed or the stream breaks.
pub async fn serve(endpoint: &Endpoint, from: NodeId, mut channel: Channel) -> Result<(), ExchangeError> {
    let frame = channel.receive_within(FRAME_MAX).await?.unwrap_or_default();
    let request: HintRequest = serde_json::from_slice(&frame)?;

    let hints = endpoint.hints();
    let peers = hints.peers.load();
    hints.add(from, Source::Claimed, &request.addresses);
    if request.moved {
        endpoint.disconnect_except(from, &request.addresses);
    }

    let mut members = Vec::new();
    for &node in request.wanted.iter().take(WANTED_MAX) {
        let Some(peer) = peers.get(node) else { continue };

        // The record may be newer than the caller's, so it goes ahead of all hints except the newest.
        let mut addresses = hints.of(node);
        let after_newest = addresses.len().min(1);
        addresses.splice(after_newest..after_newest, peer.addresses.iter().copied());
        members.push((node, addresses));
    }

    channel.send(&serde_json::to_vec(&HintResponse { members })?).await?;
    Ok(channel.finish().await?)
}
