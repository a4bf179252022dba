//! Tests joining over real QUIC against a fake [`Admission`].

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;
use crate::crypto::ca::{Ca, Profile};
use crate::join::admit::{Arrival, Decision};
use crate::join::wire::{WIRE, WireRange};
use crate::testing::{Node, authority, with_timeout};
use crate::{Admission, KeyFingerprint, NodeId, Role, TokenId};

/// Returns each of `refusals` in turn, then admits.
struct Fake {
    ca: Ca,
    signing_ca: Ca,
    refusals: Vec<JoinRejection>,
    calls: AtomicUsize,
    requests: Mutex<Vec<JoinRequest>>,
}

impl Admission for Fake {
    fn admit(&self, request: JoinRequest, arrival: Arrival, _: Option<crate::NodeId>) -> BoxFuture<'_, Decision> {
        assert!(arrival.from.ip().is_loopback());
        let key = arrival.key;
        let turn = self.calls.fetch_add(1, Ordering::SeqCst);
        self.requests.lock().unwrap().push(request.clone());
        let reply = match self.refusals.get(turn) {
            Some(rejection) => Err(rejection.clone()),
            None => Ok((self.response(&request, key), Barriers::new())),
        };
        async move { reply }.boxed()
    }
}

impl Fake {
    fn response(&self, request: &JoinRequest, key: KeyFingerprint) -> JoinResponse {
        let profile = Profile::Node { cluster: "test".into(), id: request.node, name: request.name.clone() };
        let year = Duration::from_secs(365 * 24 * 3600);
        let certificate = self.signing_ca.issue_from_csr(&profile, &request.csr, SystemTime::now(), year).unwrap();
        assert_eq!(crate::crypto::key::of_certificate(&certificate), Some(key));
        JoinResponse {
            wire: WIRE.newest,
            already: false,
            certificate,
            authority: self.signing_ca.certificate().to_vec(),
            api_authority: Vec::new(),
            cluster: "test".into(),
            incarnation: 1,
            feature_level: 1,
            members: Vec::new(),
            removed: Vec::new(),
        }
    }
}

struct Lab {
    server: Node,
    fake: Arc<Fake>,
    token: Token,
    joiner: Identity,
    timeout: Duration,
}

fn fake(ca: &Ca, refusals: Vec<JoinRejection>) -> Fake {
    let again = || Ca::from_bytes(&ca.to_bytes()).unwrap();
    Fake { ca: again(), signing_ca: again(), refusals, calls: AtomicUsize::new(0), requests: Mutex::default() }
}

fn lab(refusals: Vec<JoinRejection>) -> Lab {
    lab_with(fake(&authority(), refusals))
}

fn lab_with(fake: Fake) -> Lab {
    let server = Node::start(&fake.ca);
    let mut rng = StdRng::seed_from_u64(3);
    let token = Token::create(&fake.ca.fingerprint(), &mut rng);
    let fake = Arc::new(fake);
    server.endpoint.admit(fake.clone());
    let timeout = Duration::from_secs(10);
    Lab { server, fake, token, joiner: Identity::ephemeral(&mut rng).unwrap(), timeout }
}

fn request(token: &Token) -> JoinRequest {
    JoinRequest::new(token, "n2", vec!["0.0.0.0:7443".parse().unwrap()])
}

impl Lab {
    async fn join_as(&self, request: JoinRequest) -> Result<JoinResponse, JoinError> {
        let timeout = self.timeout;
        with_timeout(join(&self.joiner, &self.token, &[self.server.address], request, &[], SystemTime::now(), timeout))
            .await
            .map(|joined| joined.response)
    }

    async fn join(&self) -> Result<JoinResponse, JoinError> {
        self.join_as(request(&self.token)).await
    }
}

#[tokio::test]
async fn joins_with_token_and_can_repeat() {
    let lab = lab(vec![]);
    for _ in 0..2 {
        let join_response = lab.join().await.unwrap();
        assert!(is_signed_by(&join_response.certificate, lab.fake.ca.certificate()));
    }
    let seen = lab.fake.requests.lock().unwrap();
    assert_eq!((seen[0].node, seen[0].secret.clone()), (lab.joiner.id(), lab.token.secret.clone()));
}

#[tokio::test]
async fn member_can_repeat_join() {
    let lab = lab(vec![]);
    let key = lab.joiner.fingerprint();
    let peer = crate::Peer { id: lab.joiner.id(), key, addresses: vec![], role: Role::Worker, name: "n2".into() };
    lab.server.peers.replace(vec![peer], &[]);
    lab.join().await.unwrap();
}

#[tokio::test]
async fn rejects_removed_id_or_key_before_admission() {
    for by_id in [true, false] {
        let lab = lab(vec![]);
        let own = (lab.joiner.id(), lab.joiner.fingerprint());
        let (id, key) = if by_id { (own.0, KeyFingerprint([1; 32])) } else { (NodeId(1), own.1) };
        lab.server.peers.replace(vec![], &[crate::Removed { id, key }]);
        let error = lab.join().await.unwrap_err();
        assert!(matches!(error, JoinError::Refused(JoinRejection::Removed(id)) if id == own.0), "{error}");
        assert_eq!(lab.fake.calls.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn each_rejection_suggests_a_fix() {
    let id = TokenId([1; 5]);
    let range = WireRange { oldest: 8, newest: 9 };
    for (rejection, word) in [
        (JoinRejection::UnknownToken(id), "mesh token create"),
        (JoinRejection::WrongSecret(id), "paste the whole line"),
        (JoinRejection::ExpiredToken(id), "expired"),
        (JoinRejection::UsedToken(id), "has been used"),
        (JoinRejection::NameTaken { name: "n2".into(), holder: NodeId(1) }, "--replace"),
        (JoinRejection::OtherCluster { ours: "a".into(), theirs: "b".into() }, "mesh leave"),
        (JoinRejection::Removed(NodeId(1)), "delete member.json"),
        (JoinRejection::Version { ours: range, theirs: WIRE }, "install the release"),
    ] {
        let error = lab(vec![rejection.clone()]).join().await.unwrap_err();
        assert!(error.to_string().contains(word), "{error}");
        assert!(matches!(error, JoinError::Refused(reason) if reason == rejection));
    }
}

#[tokio::test]
async fn admits_only_the_previous_release_or_later() {
    for (release, level, is_admitted) in [("0.1.0", None, false), ("0.3.0", Some(6), false), ("0.4.0", Some(7), true)] {
        let lab = lab(vec![]);
        let key = lab.joiner.key();
        let credentials = Credentials::new(vec![ca::self_signed(key, SystemTime::now()).unwrap()], key).unwrap();
        let entry = connect_to_cluster(&credentials, &lab.token, &[lab.server.address]).await.unwrap();

        let request = JoinRequest { csr: ca::csr(key).unwrap(), ..request(&lab.token) };
        let mut channel = open_channel(&entry.connection, JOIN).await.unwrap();
        channel.send(&wire::encode_request(request)).await.unwrap();
        if let Some(features) = level {
            let details = JoinDetails { features, ..entry.details.clone() };
            channel.send(&serde_json::to_vec(&details).unwrap()).await.unwrap();
        }
        channel.finish().await.unwrap();

        let reply = wire::decode_reply(&with_timeout(channel.receive()).await.unwrap().unwrap()).unwrap();
        let is_explained = matches!(&reply, Err(JoinRejection::Invalid(text)) if text.contains("0.3.0 or earlier"));
        assert_eq!(is_explained, !is_admitted, "{release}: {reply:?}");
        assert_eq!(lab.fake.calls.load(Ordering::SeqCst), usize::from(is_admitted), "{release}");
    }
}

#[tokio::test]
async fn retries_when_cluster_is_busy() {
    let lab = lab(vec![JoinRejection::Busy { retry_after_ms: 1 }]);
    lab.join().await.unwrap();
    assert_eq!(lab.fake.calls.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn non_voter_redirects_to_voters() {
    let ca = authority();
    let voter = lab_with(fake(&ca, vec![]));
    let elsewhere = JoinRejection::redirect(&[voter.server.address]);
    assert!(elsewhere.to_string().starts_with("this node is no voter; join through one of 127.0.0.1:"), "{elsewhere}");
    let standby = lab_with(fake(&ca, vec![elsewhere]));
    standby.join().await.unwrap();
    let attempts = [&standby, &voter].map(|lab| lab.fake.calls.load(Ordering::SeqCst));
    assert_eq!(attempts, [1, 1]);
}

#[tokio::test]
async fn secret_is_not_sent_to_another_cluster() {
    let mut lab = lab(vec![]);
    lab.token = Token::create(&authority().fingerprint(), &mut rand::rng());
    let error = lab.join().await.unwrap_err();
    assert!(matches!(error, JoinError::WrongCluster { .. }), "{error}");
    assert!(error.to_string().contains(&lab.server.address.to_string()));
    assert_eq!(lab.fake.calls.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn secret_is_not_sent_to_impostor_with_copied_ca() {
    // The impostor's certificate is from another CA, but it presents the real CA certificate.
    let real = authority();
    let own = authority();
    let impostor = Node::start(&own);
    let certificate = own
        .issue_for(&node_profile(&impostor), impostor.identity.key(), SystemTime::now(), Duration::from_secs(60))
        .unwrap();
    impostor.endpoint.set_certificate(certificate, real.certificate().to_vec()).unwrap();
    let token = Token::create(&real.fingerprint(), &mut rand::rng());
    let joiner = Identity::ephemeral(&mut rand::rng()).unwrap();
    let addresses = [impostor.address];
    let attempts = join(&joiner, &token, &addresses, request(&token), &[], SystemTime::now(), Duration::ZERO);
    assert!(with_timeout(attempts).await.is_err());
}

fn node_profile(node: &Node) -> Profile {
    Profile::Node { cluster: "test".into(), id: node.id(), name: "n".into() }
}

#[tokio::test]
async fn rejects_response_from_another_ca() {
    let fake = Fake {
        ca: authority(),
        signing_ca: authority(),
        refusals: vec![],
        calls: AtomicUsize::new(0),
        requests: Mutex::default(),
    };
    let error = lab_with(fake).join().await.unwrap_err();
    assert!(matches!(error, JoinError::BadResponse(_)), "{error}");
}

#[tokio::test]
async fn invalid_request_never_reaches_admission() {
    let lab = lab(vec![]);
    let good = request(&lab.token);
    for (bad, word) in [
        (JoinRequest { name: "UPPER".into(), ..good.clone() }, "\"UPPER\""),
        (JoinRequest { name: "a..b".into(), ..good.clone() }, "--name"),
        (JoinRequest { addresses: vec![], ..good.clone() }, "0 addresses"),
        (JoinRequest { wire: WireRange { oldest: 7, newest: 7 }, ..good.clone() }, "wire version 7 "),
    ] {
        let error = lab.join_as(bad).await.unwrap_err().to_string();
        assert!(error.contains(word), "{error}");
    }
    assert_eq!(lab.fake.calls.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn unreachable_error_includes_address() {
    let mut lab = lab(vec![]);
    let unresponsive = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    lab.server.address = unresponsive.local_addr().unwrap();
    lab.timeout = Duration::ZERO;
    let error = lab.join().await.unwrap_err();
    assert!(error.to_string().contains(&lab.server.address.to_string()), "{error}");
    assert!(matches!(error, JoinError::Unreachable { .. }));
}

#[tokio::test]
async fn reports_node_that_accepts_no_joins() {
    let ca = authority();
    let server = Node::start(&ca);
    let token = Token::create(&ca.fingerprint(), &mut rand::rng());
    let joiner = Identity::ephemeral(&mut rand::rng()).unwrap();
    let addresses = [server.address];
    let attempts = join(&joiner, &token, &addresses, request(&token), &[], SystemTime::now(), Duration::ZERO);
    let error = with_timeout(attempts).await.unwrap_err();
    assert!(matches!(error, JoinError::Broken(_) | JoinError::NoResponse), "{error}");
}

#[tokio::test]
async fn two_hundred_nodes_join_concurrently() {
    let lab = lab(vec![]);
    let joins = (0..200).map(|_| async {
        let joiner = Identity::ephemeral(&mut rand::rng()).unwrap();
        let timeout = Duration::from_secs(60);
        let request = request(&lab.token);
        join(&joiner, &lab.token, &[lab.server.address], request, &[], SystemTime::now(), timeout).await.map(drop)
    });
    let outcomes = tokio::time::timeout(Duration::from_secs(90), futures::future::join_all(joins)).await.unwrap();
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.is_err()).collect();
    assert!(failed.is_empty(), "{} of 200 failed, {:?} first", failed.len(), failed[0]);
}

#[tokio::test]
async fn joins_over_tcp_if_udp_gets_no_response() {
    let lab = lab(vec![]);
    lab.server.endpoint.router().listen(crate::router::Audience::Joiners);
    // A port that forwards TCP to the member and swallows UDP.
    let blocked = crate::testing::TcpOnly::start(lab.server.address);
    let request = request(&lab.token);
    let addresses = [blocked.address];
    let joined = with_timeout(join(&lab.joiner, &lab.token, &addresses, request, &[], SystemTime::now(), lab.timeout))
        .await
        .unwrap();
    assert_eq!((joined.dialed, joined.entry), (blocked.address, Some(lab.server.identity.fingerprint())));
}
