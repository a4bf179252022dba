//! Tests of calls that end early. containerd cancels a call when its client is killed, as it does for a dropped future.

use std::time::{Duration, Instant};

use container_runtime::log::{LogWatcher, ReadOptions};
use container_runtime::{ContainerRuntime, ContainerSpec, RuntimeError};
use tokio::time::timeout;

use crate::fixture::{Host, shims};
use crate::real::{pod, read_all, with_log};
use crate::suite::exit;

/// Asserts that all shims exit.
async fn assert_no_shims(host: &Host) {
    let exited = async {
        while !shims(host.dir()).is_empty() {
            // awaited: the exit of processes that are not our children.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(Duration::from_secs(20), exited).await.is_ok(), "leaked: {:?}", shims(host.dir()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_and_concurrent_stops_leave_no_shim() {
    let host = Host::start().await;
    let pod = pod(&host, "cancelled").await;
    for round in 0..40 {
        let id = pod.run(&pod.spec(&format!("c{round}"), &["/bin/sleep", "60"])).await;
        let stop = || timeout(Duration::from_millis(4 * round), pod.runtime.stop(&id, Duration::ZERO));
        // Each round is cancelled at a later point. Only the final removal has to succeed.
        let _ = tokio::join!(stop(), stop());
        pod.runtime.remove(&id).await.expect("removes");
    }
    pod.end().await;
    assert_no_shims(&host).await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_or_its_replacement_runs_after_a_cancelled_start() {
    const ROUNDS: u32 = 8;
    let (host, watcher) = (Host::start().await, LogWatcher::new().expect("inotify"));
    let pod = pod(&host, "restarted").await;
    let create = async |name: &str, attempt: u32| {
        let spec = with_log(&host, ContainerSpec { attempt, ..pod.spec(name, &["/bin/sh", "-c", "echo ran; exit 3"]) });
        (pod.runtime.create(&spec).await.expect("creates"), spec.log_path.expect("a log"))
    };
    let mut duration = Duration::MAX;
    for name in ["cold", "warm"] {
        let (id, began) = (create(name, 0).await.0, Instant::now());
        pod.runtime.start(&id).await.expect("starts");
        duration = duration.min(began.elapsed());
        exit(&pod.runtime, &id).await;
    }
    for round in 1..=ROUNDS {
        let name = format!("c{round}");
        let (mut id, mut log) = create(&name, 0).await;
        // Each round is cancelled at a later point. A client that shares no state with the first one continues.
        let _ = timeout(duration * round / ROUNDS, pod.runtime.start(&id)).await;
        let second = host.connect().await.start(&id).await;
        if matches!(second, Err(RuntimeError::Interrupted(_))) {
            (id, log) = create(&name, 1).await;
            pod.runtime.start(&id).await.expect("the replacement starts");
        }
        assert_eq!(exit(&pod.runtime, &id).await.code, Some(3), "round {round}: {second:?}");
        assert_eq!(read_all(&log, ReadOptions::default(), &watcher).await, "ran\n", "round {round}");
    }
    pod.end().await;
    host.stop().await;
}
