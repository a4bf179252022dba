//! Tests probes over real QUIC.

use futures::FutureExt;
use futures::future::BoxFuture;

use super::*;
use crate::join::admit::{Arrival, Decision};
use crate::join::wire::{JoinRejection, JoinRequest};
use crate::rpc::Encoding;
use crate::testing::{Node, authority, with_timeout};
use crate::{Admission, NodeId, Role};

struct Busy;

impl Admission for Busy {
    fn admit(&self, _: JoinRequest, _: Arrival, _: Option<NodeId>) -> BoxFuture<'_, Decision> {
        async { Err(JoinRejection::Busy { retry_after_ms: 1 }) }.boxed()
    }
}

fn token() -> BootstrapToken {
    BootstrapToken::generate(&mut rand::rng())
}

fn prober(token: &BootstrapToken, name: &str, addresses: &[SocketAddr]) -> Prober {
    let identity = Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
    Prober::new(identity, token.clone(), name.into(), addresses.to_vec(), SystemTime::now()).unwrap()
}

#[tokio::test]
async fn waiting_machine_reports_its_pledge_only_to_holders_of_the_token() {
    let ours = token();
    let seed = prober(&ours, "seed", &[]);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = [socket.local_addr().unwrap()];
    let key = seed.identity.fingerprint();
    let (pledges, pledge) = watch::channel(None);

    let work = async {
        for pledge in [None, Some(key)] {
            pledges.send_replace(pledge);
            let report = prober(&ours, "n", &[]).probe(&address).await;
            assert_eq!(report, Ok(Report { key, state: SeedState::Waiting { pledge } }));
        }
        assert_eq!(prober(&token(), "n", &[]).probe(&address).await, Err(ProbeError::OtherToken));
    };
    with_timeout(seed.respond_during(&socket, pledge, work)).await.unwrap();

    drop(socket);
    UdpSocket::bind(address[0]).expect("no copy of the socket is left");
}

#[tokio::test]
async fn member_reports_its_ca_and_recognizes_a_reinstalled_machine() {
    let ca = authority();
    let ours = token();
    let member = Node::start(&ca);
    let peer = member.peer(Role::Voter);
    member.peers.replace(vec![peer.clone()], &[]);
    member.endpoint.admit(Arc::new(Busy));

    let address = [member.address];
    assert_eq!(prober(&ours, "n", &[]).probe(&address).await, Err(ProbeError::OtherToken));
    member.endpoint.set_bootstrap_token(ours.clone());

    let elsewhere = ["192.0.2.1:7443".parse().unwrap()];
    let name = peer.name.as_str();
    for (name, addresses, has_predecessor) in [(name, address, true), (name, elsewhere, false), ("n", address, false)] {
        let state = SeedState::Member { authority: ca.fingerprint(), has_predecessor };
        assert_eq!(prober(&ours, name, &addresses).probe(&address).await, Ok(Report { key: peer.key, state }));
    }
}

/// A server claims to be a member. It returns first the client's own proof, and then a proof that was valid on the earlier
/// connection.
#[tokio::test]
async fn proof_is_valid_only_for_its_connection_and_direction() {
    let ours = token();
    let middle = prober(&token(), "middle", &[]);
    let crypto = tls::server(middle.credentials.clone(), &[Protocol::Join]).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let endpoint = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
    let address = [endpoint.local_addr().unwrap()];

    let client = prober(&ours, "n", &[]);
    let mut earlier_proof = None;
    for _ in 0..2 {
        let pretend = async {
            let connection = endpoint.accept().await.unwrap().await.unwrap();
            let (writer, mut reader) = connection.accept_bi().await.unwrap();
            read_method(&mut reader).await.unwrap();

            let (mut sender, mut receiver): End<ReplyFrame, QueryFrame> = Channel::new(reader, writer).typed();
            let Query::V1 { proof, .. } = receiver.receive().await.unwrap();
            let proof = earlier_proof.replace(prove(&ours, SERVER_PROOF, &connection)).unwrap_or(proof);

            let authority = KeyFingerprint([7; 32]);
            sender.send(&Reply::Member { proof, authority, has_predecessor: false }).await.unwrap();
            connection.closed().await;
        };

        let (report, ()) = with_timeout(futures::future::join(client.probe(&address), pretend)).await;
        assert_eq!(report, Err(ProbeError::OtherToken));
    }
}

#[test]
fn decodes_stored_v1_frames() {
    let proof = [1; 32];
    let key = KeyFingerprint([2; 32]);
    let frame = |variant: u8, rest: &[&[u8]]| [&[variant], proof.as_slice(), &rest.concat()].concat().into();

    let query = Query::V1 { proof, name: "n".into(), addresses: vec!["10.0.0.1:80".parse().unwrap()] };
    assert_eq!(QueryFrame::decode(frame(0, &[b"\x01n", &[1, 0, 10, 0, 0, 1, 80]])).unwrap(), query);

    assert_eq!(ReplyFrame::decode(vec![0].into()).unwrap(), Reply::OtherToken);
    assert_eq!(ReplyFrame::decode(frame(1, &[&[1], &key.0])).unwrap(), Reply::Waiting { proof, pledge: Some(key) });
    let member = Reply::Member { proof, authority: key, has_predecessor: true };
    assert_eq!(ReplyFrame::decode(frame(2, &[&key.0, &[1]])).unwrap(), member);
}

proptest::proptest! {
    #[test]
    fn decodes_garbage_without_panic(variant in 0..4u8, rest: Vec<u8>) {
        let frame = bytes::Bytes::from([vec![variant], rest].concat());
        let _ = QueryFrame::decode(frame.clone());
        let _ = ReplyFrame::decode(frame);
    }
}
