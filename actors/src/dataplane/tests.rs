//! Tests both sides of the control socket and state persistence, without kernel access.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dataplane::persist::{self, StateWriter};
use dataplane::state::{DataPlaneState, Follower};
use dataplane::{build, launch};
use net_cluster::NodeId;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, DataplaneListener, DataplanePeer, Link, ObjectKind, Report, connect};
use net_pod::overlay::PathState;
use node_base::data_dir::{DISK_KEY, DataDir};
use supervisor::{Next, Work};
use tokio::sync::watch;
use tokio::time::timeout;

use super::server::{Server, StopMode};

/// Generous timeout for loaded machines.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Fixture {
    dir: tempfile::TempDir,
    state: Arc<DataPlaneState>,
    end: watch::Receiver<Option<StopMode>>,
    _server: tokio::task::JoinSet<()>,
}

impl Fixture {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = Arc::new(DataPlaneState::new(None));
        let (ended, end) = watch::channel(None);
        let dns = Arc::new(crate::dns::Dns::new(state.clone()));
        let server = Arc::new(Server {
            tree: Default::default(),
            state: state.clone(),
            dns,
            requests: Arc::default(),
            data_dir: dir.path().to_owned(),
            end: ended,
        });
        let listener = DataplaneListener::open(dir.path()).unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(server.run(Arc::new(listener)));
        Self { dir, state, end, _server: tasks }
    }

    async fn link(&self) -> Link {
        connect(self.dir.path(), build()).await.unwrap()
    }

    /// Waits until all messages sent so far have been processed.
    async fn settled(&self, link: &mut Link) -> net_pod::dataplane::Status {
        match link.request(DataplaneCommand::Observe).await.unwrap() {
            Report::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    fn names(&self) -> Vec<String> {
        self.state.persisted().objects.into_keys().map(|object| object.name).collect()
    }
}

fn service(name: &str, json: Option<&str>) -> DataplaneCommand {
    let object = ObjectRef { kind: ObjectKind::Service, namespace: "default".into(), name: name.into() };
    DataplaneCommand::Object { object, json: json.map(|json| json.as_bytes().to_vec()) }
}

async fn send_all(link: &mut Link, orders: impl IntoIterator<Item = DataplaneCommand>) {
    for order in orders {
        link.send(order).await.unwrap();
    }
}

#[tokio::test]
async fn full_sync_replaces_state_and_updates_amend_it() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    send_all(&mut link, [DataplaneCommand::Begin, service("a", Some("1")), service("b", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert!(!*fixture.state.synced.borrow(), "a partial sync must not count as synced");
    send_all(&mut link, [DataplaneCommand::Synced, service("c", Some("1")), service("a", None)]).await;
    fixture.settled(&mut link).await;
    assert!(*fixture.state.synced.borrow());
    assert_eq!(fixture.names(), ["b", "c"]);
    drop(link);
    // The control process was restarted, and much has changed meanwhile.
    let mut link = fixture.link().await;
    send_all(
        &mut link,
        [DataplaneCommand::Begin, service("c", Some("2")), service("d", Some("1")), DataplaneCommand::Synced],
    )
    .await;
    fixture.settled(&mut link).await;
    assert_eq!(fixture.names(), ["c", "d"]);
    assert_eq!(fixture.state.take_changed(Follower::Services).len(), 4, "each changed object once");
}

#[tokio::test]
async fn interrupted_sync_deletes_nothing() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    send_all(
        &mut link,
        [DataplaneCommand::Begin, service("a", Some("1")), service("b", Some("1")), DataplaneCommand::Synced],
    )
    .await;
    fixture.settled(&mut link).await;
    let mut broken = fixture.link().await;
    send_all(&mut broken, [DataplaneCommand::Begin, service("a", Some("2"))]).await;
    fixture.settled(&mut broken).await;
    drop(broken);
    assert_eq!(fixture.names(), ["a", "b"]);
}

#[tokio::test]
async fn control_process_receives_path_reports() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    assert!(!fixture.settled(&mut link).await.fed);
    let node = net_pod::dataplane::DataplaneNode {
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
    link.send(DataplaneCommand::Node(node)).await.unwrap();
    assert_eq!(link.next().await.unwrap(), Some(Report::Paths(Vec::new())));
    assert_eq!(link.next().await.unwrap(), Some(Report::Fitness(BTreeMap::new())));
    let states = [(NodeId(2), PathState::Alive), (NodeId(3), PathState::Dead), (NodeId(4), PathState::Unknown)];
    fixture.state.paths.send_replace(BTreeMap::from(states));
    let paths = timeout(TIMEOUT, link.next()).await.unwrap().unwrap();
    assert_eq!(paths, Some(Report::Paths(vec![(NodeId(2), true), (NodeId(3), false)])));
    let status = fixture.settled(&mut link).await;
    assert!(status.fed && status.peers_reached == 1, "{status:?}");
}

#[tokio::test]
async fn persists_only_completed_sync() {
    let fixture = Fixture::start();
    let data_dir = fixture.dir.path().to_path_buf();
    DataDir::open(&data_dir).unwrap().save_key(DISK_KEY, &[7; 32]).unwrap();
    let memory = StateWriter::new(fixture.state.clone(), data_dir.clone());
    let mut link = fixture.link().await;
    send_all(&mut link, [DataplaneCommand::Begin, service("a", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert_eq!(memory.run(()).await.unwrap(), Next::Done);
    let file = persist::file(&data_dir).unwrap().unwrap();
    assert_eq!(file.load().unwrap(), None, "a partial sync must not be persisted");
    send_all(&mut link, [DataplaneCommand::Synced]).await;
    fixture.settled(&mut link).await;
    memory.run(()).await.unwrap();
    assert_eq!(file.load().unwrap(), None, "unknown policies must not be persisted as none");
    send_all(&mut link, [DataplaneCommand::BeginOf(ObjectKind::POLICIES.to_vec()), DataplaneCommand::Synced]).await;
    fixture.settled(&mut link).await;
    assert_eq!(memory.run(()).await.unwrap(), Next::Done);
    assert_eq!(file.load().unwrap(), Some(fixture.state.persisted()));
    send_all(&mut link, [service("b", Some("1"))]).await;
    fixture.settled(&mut link).await;
    assert!(matches!(memory.run(()).await.unwrap(), Next::After(_)), "the next write is delayed");
}

#[tokio::test]
async fn stop_request_selects_stop_mode() {
    for (remove, expect) in [(false, StopMode::Replaced), (true, StopMode::Removed)] {
        let mut fixture = Fixture::start();
        let link = fixture.link().await;
        let Fixture { dir, end, _server, .. } = &mut fixture;
        let process = async {
            assert_eq!(*end.wait_for(Option::is_some).await.unwrap(), Some(expect));
            _server.shutdown().await;
            std::fs::remove_file(dir.path().join(net_pod::dataplane::socket::SOCKET)).unwrap();
        };
        let stop_request = launch::stop(link, dir.path(), remove);
        let (_, stop_request) = timeout(TIMEOUT, async { tokio::join!(process, stop_request) }).await.unwrap();
        stop_request.unwrap();
    }
}

#[tokio::test]
async fn applies_incremental_peer_updates() {
    let peer = |id: u8, name: &str| DataplanePeer {
        id: NodeId(id.into()),
        name: name.into(),
        key: net_cluster::KeyFingerprint([id; 32]),
        addresses: Vec::new(),
        pod_ranges: Vec::new(),
    };
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    link.send(DataplaneCommand::Peers(vec![peer(1, "stays"), peer(3, "old")])).await.unwrap();
    link.send(DataplaneCommand::SomePeers(vec![peer(2, "comes"), peer(3, "new")])).await.unwrap();
    fixture.settled(&mut link).await;
    assert_eq!(fixture.state.peers(), [peer(1, "stays"), peer(2, "comes"), peer(3, "new")]);

    // A partitioned node withdraws no peer, but must still avoid the dead ones.
    fixture.state.paths.send_replace(BTreeMap::from([(NodeId(1), PathState::Alive), (NodeId(3), PathState::Dead)]));
    assert_eq!(fixture.state.unreachable_nodes(), ["new".to_owned()].into());
}

#[tokio::test]
async fn references_include_those_that_a_reboot_would_bring_back() {
    let fixture = Fixture::start();
    let mut link = fixture.link().await;
    let list = DataplaneCommand::ListReferences(vec!["10.42.1.0/24".parse().unwrap()]);
    assert_eq!(link.request(list.clone()).await.unwrap(), Report::References(None));

    let mut saved = fixture.state.persisted();
    let member = ObjectRef { kind: ObjectKind::PolicyMember, namespace: "n".into(), name: "deleted".into() };
    saved.objects.insert(member, br#"{"addresses":["10.42.1.2"]}"#.to_vec());
    DataDir::open(fixture.dir.path()).unwrap().save_key(DISK_KEY, &[7; 32]).unwrap();
    persist::file(fixture.dir.path()).unwrap().unwrap().save(saved).unwrap();

    send_all(&mut link, [DataplaneCommand::Begin, DataplaneCommand::Synced]).await;
    let expected = [([10, 42, 1, 2].into(), ["pod/n/deleted".to_owned()].into())].into();
    assert_eq!(link.request(list).await.unwrap(), Report::References(Some(expected)));
}
