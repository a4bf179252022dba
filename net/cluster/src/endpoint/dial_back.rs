//! The `DIAL_BACK` call: a member asks another to dial it from a new port, which shows whether it is open.
//!
//! The caller names no address. The callee dials only the source of the call and the caller's private addresses, so
//! the call cannot be aimed at a third party.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use membership_core::reachability::is_private;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::crypto::tls::{Credentials, Expect};
use crate::endpoint::connect::{client_config, connect};
use crate::join::client_endpoint;
use crate::router::{Router, Via, is_on_link};
use crate::rpc::limit::PerKeyLimit;
use crate::rpc::{End, Handlers, Json, Nothing};
use crate::{Channel, Endpoint, NodeId, Peer, PeerTable, Protocol, declare_calls};

/// How long a call may take: its own dial, and the callee's.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// Minimum interval between the calls of one member.
const INTERVAL: Duration = Duration::from_millis(500);

/// Maximum size of the response, in bytes.
const RESPONSE_MAX: usize = 4 << 10;

type Response = Json<Outcome, RESPONSE_MAX>;

declare_calls! {
    /// Requests that the callee dials the caller.
    pub(crate) DIAL_BACK = Rpc 0x01b for Members: Nothing => Response;
}

/// The response. It is encoded as JSON so that fields can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Outcome {
    /// The source address of the call, unless it was relayed.
    pub observed: Option<SocketAddr>,
    /// Whether the call came from the callee's own subnet. The callee then dials nothing, because that proves nothing.
    pub is_neighbor: bool,
    /// The addresses at which the caller proved its key.
    pub reached: Vec<SocketAddr>,
}

/// Asks a member to dial this node. Returns `None` if it does not respond.
pub async fn call(endpoint: &Endpoint, to: NodeId) -> Option<Outcome> {
    timeout(CALL_TIMEOUT, DIAL_BACK.call(endpoint, to, &())).await.ok()?.ok()
}

/// Serves the call.
pub(crate) struct DialBack {
    router: Arc<Router>,
    credentials: Arc<Credentials>,
    callers: Arc<PerKeyLimit>,
}

impl DialBack {
    pub(crate) fn new(router: Arc<Router>, credentials: Arc<Credentials>) -> Self {
        Self { router, credentials, callers: PerKeyLimit::new(1) }
    }

    /// Handles a call that arrived from the endpoint's address `from`.
    async fn serve(&self, caller: &Peer, from: SocketAddr, (mut sender, _receiver): End<Response, Nothing>) {
        let Some(_permit) = self.callers.take(caller.key) else { return };
        let Some(outcome) = self.dial(caller, from).await else { return };
        let _ = sender.send(&outcome).await;

        // The permit is still held, which limits the caller's rate.
        sleep(INTERVAL).await;
    }

    pub(crate) fn register(self, peers: Arc<PeerTable>, handlers: &Handlers) {
        let dial_back = Arc::new(self);

        // This is the only call that depends on the caller's address.
        let serve = move |caller: NodeId, channel: Channel| -> BoxFuture<'static, _> {
            let dial_back = dial_back.clone();
            let peer = peers.load().get(caller).cloned();

            Box::pin(async move {
                if let Some((peer, from)) = peer.zip(channel.remote_address) {
                    dial_back.serve(&peer, from, DIAL_BACK.callee_end(channel)).await;
                }
                Ok(())
            })
        };
        handlers.insert(DIAL_BACK, Arc::new(serve));
    }

    /// Dials the caller from a new port, and reports which addresses worked. Returns `None` if no test is possible, as
    /// when the call took a detour.
    async fn dial(&self, caller: &Peer, from: SocketAddr) -> Option<Outcome> {
        // A detour shows only that one path is broken, not that the caller is behind a NAT or a firewall.
        if self.router.is_diverted(from) && matches!(self.router.paths().get(&caller.id)?.via, Via::Relay(_)) {
            return None;
        }

        let observed = match self.router.origin(from)? {
            Via::Direct(address) | Via::Tcp(address) => Some(address),
            Via::Relay(_) => None,
        };

        let is_recorded = |address: SocketAddr| caller.addresses.iter().any(|recorded| recorded.ip() == address.ip());
        if observed.is_some_and(|address| is_recorded(address) && is_on_link(address, &self.router.local_networks())) {
            return Some(Outcome { observed, is_neighbor: true, reached: Vec::new() });
        }

        let targets = targets(&caller.addresses, observed, self.router.is_verified(caller.id));
        let endpoint = client_endpoint(&targets).ok()?;
        let config = client_config(self.credentials.clone(), Protocol::Rpc, Expect::Key(caller.key)).ok()?;

        let dial = async |address: SocketAddr| connect(&endpoint, &config, address).await.is_ok().then_some(address);
        let reached = join_all(targets.into_iter().map(dial)).await.into_iter().flatten().collect();
        Some(Outcome { observed, is_neighbor: false, reached })
    }
}

/// Returns the addresses to dial. `is_verified` says whether members dial the recorded ones anyway.
fn targets(recorded: &[SocketAddr], observed: Option<SocketAddr>, is_verified: bool) -> Vec<SocketAddr> {
    // Where the caller would be if its NAT forwarded the control port.
    let mapped = match (observed, recorded.first()) {
        (Some(observed), Some(preferred)) => Some(SocketAddr::new(observed.ip(), preferred.port())),
        _ => None,
    };

    let mut targets = recorded.to_vec();
    targets.retain(|address| is_verified || is_private(address.ip()));
    if let Some(mapped) = mapped {
        targets.retain(|address| *address != mapped);
        targets.push(mapped);
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_only_the_source_and_private_addresses_of_an_unverified_member() {
        let at = |address: &str| address.parse::<SocketAddr>().unwrap();
        let recorded = [at("192.168.1.2:7443"), at("198.51.100.9:7443")];
        let observed = Some(at("203.0.113.1:40000"));
        assert_eq!(targets(&recorded, observed, false), [recorded[0], at("203.0.113.1:7443")]);
        assert_eq!(targets(&recorded, None, true), recorded);
    }
}
