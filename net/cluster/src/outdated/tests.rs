//! Tests real endpoints against stand-ins that offer the ALPN IDs of earlier releases.

use std::net::SocketAddr;
use std::time::SystemTime;

use quinn::crypto::rustls::QuicServerConfig;
use tokio::task::JoinSet;

use super::*;
use crate::crypto::ca::Ca;
use crate::crypto::tls::{self, Credentials, Expect};
use crate::endpoint::accept::code;
use crate::endpoint::connect::{client_config, connect};
use crate::testing::{Node, TIMEOUT, authority, certificate, serve_echo, voters, with_timeout};
use crate::wire::JoinRequest;
use crate::{Identity, JoinError, Protocol, Token};

/// The ALPN IDs that releases serve, in their order.
const RELEASE_0_2: &[&str] = &["mesh/join/1", "mesh/raft/1", "mesh/rpc/1", "mesh/gossip/1", "mesh/pipe/1"];
const RELEASE_0_3: &[&str] =
    &["mesh/raft/2", "mesh/rpc/2", "mesh/gossip/2", "mesh/pipe/2", "mesh/join/1", "mesh/rpc/1"];

/// Completes handshakes, and serves nothing.
struct OldRelease {
    endpoint: quinn::Endpoint,
    credentials: Arc<Credentials>,
    address: SocketAddr,
    _task: JoinSet<()>,
}

impl OldRelease {
    fn start(ca: &Ca, identity: &Identity, alpn: &[&str]) -> Self {
        let chain = vec![certificate(ca, identity, SystemTime::now()), ca.certificate().to_vec()];
        let credentials = Credentials::new(chain, identity.key()).unwrap();

        let mut crypto = tls::server_over_tcp(credentials.clone(), &[]).unwrap();
        crypto.alpn_protocols = alpn.iter().map(|id| id.as_bytes().to_vec()).collect();
        let config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(crypto).unwrap()));
        let endpoint = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();

        let listener = endpoint.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = Vec::new();
            while let Some(incoming) = listener.accept().await {
                connections.push(incoming.await);
            }
        });

        Self { address: endpoint.local_addr().unwrap(), endpoint, credentials, _task: task }
    }

    /// Starts a call, and returns why its connection was closed.
    async fn call(&self, to: &Node) -> quinn::ConnectionError {
        let expect = Expect::Key(to.identity.fingerprint());
        let config = client_config(self.credentials.clone(), Protocol::Rpc, expect).unwrap();
        let connection = connect(&self.endpoint, &config, to.address).await.unwrap();

        let (mut writer, _reader) = connection.open_bi().await.unwrap();
        writer.write_all(&ECHO.to_le_bytes()).await.unwrap();
        connection.closed().await
    }
}

/// A call that [`serve_echo`] serves to every member.
const ECHO: u16 = 1;

#[tokio::test]
async fn outdated_member_is_rejected_until_it_is_upgraded() {
    for alpn in [RELEASE_0_2, RELEASE_0_3] {
        reject_and_upgrade(alpn).await;
    }
}

async fn reject_and_upgrade(alpn: &[&str]) {
    let ca = authority();
    let nodes = voters(&ca, 2);
    let local = &nodes[0];
    let upgraded = &nodes[1];
    serve_echo(&local.endpoint, Protocol::Rpc);

    let old = OldRelease::start(&ca, &upgraded.identity, alpn);
    let record = Peer { addresses: vec![old.address], ..upgraded.peer(Role::Voter) };
    local.peers.replace(vec![local.peer(Role::Voter), record], &[]);

    with_timeout(local.endpoint.check_release(upgraded.id())).await;
    let error = with_timeout(local.call(upgraded.id(), Protocol::Rpc, ECHO)).await.unwrap_err();
    assert!(error.contains("runs mesh 0.3.0 or earlier"), "{error}");
    assert_eq!(local.endpoint.outdated().current(), [upgraded.id()].into());
    assert_eq!(local.endpoint.liveness().last_contact(upgraded.id()), None);

    let reason = with_timeout(old.call(local)).await;
    assert!(matches!(&reason, quinn::ConnectionError::ApplicationClosed(close) if close.error_code == code::OUTDATED));
    assert!(reason.to_string().contains("upgrade this node to 0.4.0"), "{reason}");

    local.peers.replace(vec![local.peer(Role::Voter), upgraded.peer(Role::Voter)], &[]);
    with_timeout(local.endpoint.check_release(upgraded.id())).await;
    with_timeout(upgraded.call(local.id(), Protocol::Rpc, ECHO)).await.unwrap();
    assert!(local.endpoint.outdated().current().is_empty());
}

#[tokio::test]
async fn joining_an_outdated_cluster_fails_without_a_request() {
    for alpn in [RELEASE_0_2, RELEASE_0_3] {
        fail_to_join(alpn).await;
    }
}

async fn fail_to_join(alpn: &[&str]) {
    let ca = authority();
    let old = OldRelease::start(&ca, &Identity::ephemeral(&mut rand::rng()).unwrap(), alpn);

    let joiner = Identity::ephemeral(&mut rand::rng()).unwrap();
    let token = Token::create(&ca.fingerprint(), &mut rand::rng());
    let request = JoinRequest::new(&token, "n2", Vec::new());
    let addresses = [old.address];

    // A request would get no response, and a retry would outlast the test's timeout.
    let joining = crate::join(&joiner, &token, &addresses, request, &[], SystemTime::now(), TIMEOUT * 2);
    let error = with_timeout(joining).await.unwrap_err();
    assert!(matches!(error, JoinError::OutdatedCluster(address) if address == old.address), "{error}");
}
