//! Tests both sides of the control socket and state persistence, without kernel access.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneListener, Link, ObjectKind, Order, PeerFacts, Report, connect};
use net_pod::overlay::PathState;
use tokio::sync::watch;
use tokio::time::timeout;

use super::memory::{self, Memory};
use super::server::{End, Server};
use super::{build, launch};
use crate::home::{DISK_KEY, Home};
use crate::proxy::knowledge::{Follower, Knowledge};
use supervisor::{Next, Work};

/// Generous timeout for loaded machines.
const PATIENCE: Duration = Duration::from_secs(20);

struct Fixture {
    dir: tempfile::TempDir,
    knowledge: Arc<Knowledge>,
    end: watch::Receiver<Option<End>>,
    _server: tokio::task::JoinSet<()>,
}

impl Fixture {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let knowledge = Arc::new(Knowledge::new(None));
        let (ended, end) = watch::channel(None);
        let server = Arc::new(Server { knowledge: knowledge.clone(), end: ended });
        let listener = DataplaneListener::open(dir.path()).unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(async move { drop(server.run(listener).await) });
        Self { dir, knowledge, end, _server: tasks }
    }

    async fn link(&self) -> Link {
        connect(self.dir.path(), build()).await.unwrap()
    }

    /// Waits until all messages sent so far have been processed.
    async fn settled(&self, link: &mut Link) -> net_pod::dataplane::Status {
        match link.ask(Order::Observe).await.unwrap() {
            Report::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    fn names(&self) -> Vec<String> {
        self.knowledge.kept().objects.into_keys().map(|object| object.name).collect()
    }
}

fn service(name: &str, json: Option<&str>) -> Order {
    let object = ObjectRef { kind: ObjectKind::Service, namespace: "default".into(), name: name.into() };
    Order::Object { object, json: json.map(|json| json.as_bytes().to_vec()) }
}

async fn give(link: &mut Link, orders: impl IntoIterator<Item = Order>) {
    for order in orders {
        link.send(order).await.unwrap();
    }
}

#[tokio::test]
async fn full_sync_replaces_state_and_updates_amend_it() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    give(&mut link, [Order::Begin, service("a", Some("1")), service("b", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert!(!*fixture.knowledge.synced.borrow(), "a partial sync must not count as synced");
    give(&mut link, [Order::Synced, service("c", Some("1")), service("a", None)]).await;
    fixture.settled(&mut link).await;
    assert!(*fixture.knowledge.synced.borrow());
    assert_eq!(fixture.names(), ["b", "c"]);
    drop(link);
    // The control process was restarted, and much has changed meanwhile.
    let mut link = fixture.link().await;
    give(&mut link, [Order::Begin, service("c", Some("2")), service("d", Some("1")), Order::Synced]).await;
    fixture.settled(&mut link).await;
    assert_eq!(fixture.names(), ["c", "d"]);
    assert_eq!(fixture.knowledge.take_changed(Follower::Services).len(), 4, "each changed object once");
}

#[tokio::test]
async fn interrupted_sync_deletes_nothing() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    give(&mut link, [Order::Begin, service("a", Some("1")), service("b", Some("1")), Order::Synced]).await;
    fixture.settled(&mut link).await;
    let mut broken = fixture.link().await;
    give(&mut broken, [Order::Begin, service("a", Some("2"))]).await;
    fixture.settled(&mut broken).await;
    drop(broken);
    assert_eq!(fixture.names(), ["a", "b"]);
}

#[tokio::test]
async fn control_process_receives_path_reports() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    assert!(!fixture.settled(&mut link).await.fed);
    let node = net_pod::dataplane::NodeFacts {
        id: NodeId(1),
        name: "n1".into(),
        zone: String::new(),
        pod_ranges: Vec::new(),
        all_pod_ranges: Vec::new(),
        service_ranges: Vec::new(),
        dns: Vec::new(),
        domain: "cluster.local".into(),
        listen: "127.0.0.1:7444".parse().unwrap(),
        mtu: 1280,
    };
    link.send(Order::Node(node)).await.unwrap();
    assert_eq!(link.next().await.unwrap(), Some(Report::Paths(Vec::new())));
    let states = [(NodeId(2), PathState::Alive), (NodeId(3), PathState::Dead), (NodeId(4), PathState::Unknown)];
    fixture.knowledge.paths.send_replace(BTreeMap::from(states));
    let paths = timeout(PATIENCE, link.next()).await.unwrap().unwrap();
    assert_eq!(paths, Some(Report::Paths(vec![(NodeId(2), true), (NodeId(3), false)])));
    let status = fixture.settled(&mut link).await;
    assert!(status.fed && status.peers_reached == 1, "{status:?}");
}

#[tokio::test]
async fn persists_only_completed_sync() {
    let fixture = Fixture::start();
    let data_dir = fixture.dir.path().to_path_buf();
    Home::open(&data_dir).unwrap().save_key(DISK_KEY, &[7; 32]).unwrap();
    let memory = Memory::new(fixture.knowledge.clone(), data_dir.clone());
    let mut link = fixture.link().await;
    give(&mut link, [Order::Begin, service("a", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert_eq!(memory.run(()).await.unwrap(), Next::Done);
    let file = memory::file(&data_dir).unwrap().unwrap();
    assert_eq!(file.load().unwrap(), None, "a partial sync must not be persisted");
    give(&mut link, [Order::Synced]).await;
    fixture.settled(&mut link).await;
    assert_eq!(memory.run(()).await.unwrap(), Next::Done);
    assert_eq!(file.load().unwrap(), Some(fixture.knowledge.kept()));
    give(&mut link, [service("b", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert!(matches!(memory.run(()).await.unwrap(), Next::After(_)), "the next write is delayed");
}

#[tokio::test]
async fn stop_request_selects_stop_mode() {
    for (remove, expect) in [(false, End::Replaced), (true, End::Removed)] {
        let mut fixture = Fixture::start();
        let link = fixture.link().await;
        let Fixture { dir, end, _server, .. } = &mut fixture;
        let process = async {
            assert_eq!(*end.wait_for(Option::is_some).await.unwrap(), Some(expect));
            _server.shutdown().await;
            std::fs::remove_file(dir.path().join(net_pod::dataplane::socket::SOCKET)).unwrap();
        };
        let asked = launch::end(link, dir.path(), remove);
        let (_, asked) = timeout(PATIENCE, async { tokio::join!(process, asked) }).await.unwrap();
        asked.unwrap();
    }
}

#[tokio::test]
async fn applies_incremental_peer_updates() {
    let peer = |id: u8, name: &str| PeerFacts {
        id: NodeId(id.into()),
        name: name.into(),
        key: net_cluster::KeyFingerprint([id; 32]),
        addresses: Vec::new(),
        pod_ranges: Vec::new(),
    };
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    link.send(Order::Peers(vec![peer(1, "stays"), peer(3, "old")])).await.unwrap();
    link.send(Order::SomePeers(vec![peer(2, "comes"), peer(3, "new")])).await.unwrap();
    fixture.settled(&mut link).await;
    assert_eq!(fixture.knowledge.peers(), [peer(1, "stays"), peer(2, "comes"), peer(3, "new")]);
}
