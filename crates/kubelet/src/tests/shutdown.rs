//! Tests graceful node shutdown against a fake logind.

use std::io::Read;
use std::os::unix::net::UnixStream;

use kubelet_core::Config;
use tokio::sync::mpsc;
use zbus::connection::Builder;
use zbus::object_server::SignalEmitter;
use zbus::{Guid, OwnedFd};

use super::*;
use crate::node::node_shutdown::watch;

/// Hands out inhibitor locks. The other end of each socket shows when the lock is released.
struct Logind(mpsc::Sender<UnixStream>);

#[zbus::interface(name = "org.freedesktop.login1.Manager")]
impl Logind {
    async fn inhibit(&self, what: String, _who: String, _why: String, mode: String) -> OwnedFd {
        assert_eq!((what.as_str(), mode.as_str()), ("shutdown", "delay"));
        let (ours, theirs) = UnixStream::pair().expect("creates a socket pair");
        self.0.send(ours).await.expect("the test holds the receiver");
        std::os::fd::OwnedFd::from(theirs).into()
    }

    #[zbus(property, name = "InhibitDelayMaxUSec")]
    fn longest_delay(&self) -> u64 {
        60_000_000
    }

    #[zbus(signal)]
    async fn prepare_for_shutdown(emitter: &SignalEmitter<'_>, start: bool) -> zbus::Result<()>;
}

#[tokio::test]
async fn shutdown_waits_for_pods() {
    const LOGIND: &str = "/org/freedesktop/login1";
    let (given, mut locks) = mpsc::channel(1);
    let (one, other) = UnixStream::pair().unwrap();
    let server = Builder::unix_stream(one).server(Guid::generate()).p2p().serve_at(LOGIND, Logind(given)).build();
    let (server, bus) = tokio::join!(server, Builder::unix_stream(other).p2p().build());
    let server = server.unwrap();
    let bus = bus.unwrap();

    let node = node().await;
    node.create("bare", "serve", Value::Null).await;
    node.until("bare", |pod| phase(pod) == "Running").await;
    node.create("web", "serve", json!({ "restartPolicy": "Never" })).await;
    node.until("web", |pod| phase(pod) == "Running").await;
    let handles = actors::node_shutdown(&node.kubelet.kubelet);
    let periods = Config::read("shutdownGracePeriod: 30s\nshutdownGracePeriodCriticalPods: 10s").0.shutdown;
    let watching = tokio::spawn(async move { watch(&handles, &bus, &periods).await });
    let mut lock = timeout(TIMEOUT, locks.recv()).await.expect("no timeout").expect("the inhibitor lock is taken");

    let emitter = SignalEmitter::new(&server, LOGIND).unwrap();
    Logind::prepare_for_shutdown(&emitter, true).await.unwrap();
    let pod = node.until("web", |pod| phase(pod) == "Failed").await.unwrap();
    assert_eq!(text(&pod, "/status/reason"), "Terminated");
    assert_eq!(text(&pod, "/status/message"), "Pod was terminated in response to imminent node shutdown.");
    let disrupted = api::condition::of(&pod, "DisruptionTarget").expect("a condition");
    assert_eq!(text(disrupted, "/reason"), "TerminationByKubelet");
    let has = |pod: Option<&Value>, state: &str| {
        pod.is_some_and(|pod| pod["status"]["containerStatuses"][0]["state"].get(state).is_some())
    };
    let bare = node.until("bare", |pod| !has(pod, "running")).await;
    assert_eq!(phase(bare.as_ref()), "Running");

    node.until("web", |_| *node.gate.handover.borrow()).await;
    assert_eq!(*node.gate.staying.lock(), BTreeSet::from([meta::uid(&bare.unwrap()).to_owned()]));
    lock.set_nonblocking(true).unwrap();
    assert!(lock.read(&mut [0]).is_err(), "the inhibitor lock is held until the volumes have moved");
    lock.set_nonblocking(false).unwrap();
    node.gate.handover.send_replace(false);

    let released = tokio::task::spawn_blocking(move || lock.read(&mut [0]));
    assert_eq!(released.await.unwrap().unwrap(), 0, "the inhibitor lock is released");

    node.create("late", "serve", Value::Null).await;
    let late = node.until("late", |pod| phase(pod) == "Failed").await.unwrap();
    assert_eq!(text(&late, "/status/reason"), "NodeShutdown");
    Logind::prepare_for_shutdown(&emitter, false).await.unwrap();
    timeout(TIMEOUT, locks.recv()).await.expect("no timeout").expect("the inhibitor lock is taken again");
    node.until("bare", |pod| has(pod, "running")).await;
    watching.abort();
}
