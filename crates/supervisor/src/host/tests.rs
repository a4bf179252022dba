//! Tests that a host loses no key, retries failures and contains panics.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::system::ActorSystem;

struct Probe {
    ran: mpsc::Sender<&'static str>,
    fail_first: Arc<AtomicUsize>,
}

impl Work for Probe {
    type Key = &'static str;

    fn run(&self, key: Self::Key) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            self.ran.send(key).await?;
            match key {
                "panic" => panic!("deliberate panic"),
                "hang" => std::future::pending().await,
                "fail" if self.fail_first.fetch_sub(1, SeqCst) > 0 => Err("deliberate failure".into()),
                _ => Ok(Next::Done),
            }
        })
    }
}

/// Refreshes the keys and returns the first runs, the number of builds and the host's observation.
fn observe(keys: &[&'static str], expected_runs: usize) -> (Vec<&'static str>, usize, Observation) {
    let runtime = Arc::new(tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    let system = ActorSystem::open(&runtime).unwrap();
    let (sender, mut ran) = mpsc::channel(16);
    let builds = Arc::new(AtomicUsize::new(0));
    let fails = Arc::new(AtomicUsize::new(1));
    let counted = builds.clone();
    let rules = Rules { name: "probe", deadline: Duration::from_millis(50), resync: None };
    let handle = system.host(rules, move || {
        counted.fetch_add(1, SeqCst);
        Probe { ran: sender.clone(), fail_first: fails.clone() }
    });
    let seen = runtime.block_on(async {
        keys.iter().for_each(|key| handle.refresh(key));
        let mut runs = Vec::new();
        for _ in 0..expected_runs {
            runs.push(tokio::time::timeout(Duration::from_secs(10), ran.recv()).await.unwrap().unwrap());
        }
        // Poll until the last run has been counted.
        let observation = loop {
            let observation = handle.observe().await.unwrap();
            if observation.runs + observation.errors + observation.rebuilt >= expected_runs as u64 {
                break observation;
            }
            tokio::task::yield_now().await;
        };
        let metrics = handle.metrics().await.unwrap();
        assert!(metrics.adds >= expected_runs as u64 && metrics.retries >= observation.errors, "{metrics:?}");
        (runs, builds.load(SeqCst), observation)
    });
    runtime.block_on(handle.stop());
    seen
}

#[test]
fn every_key_runs_despite_mailbox_of_one() {
    let (mut runs, builds, seen) = observe(&["a", "b", "c"], 3);
    runs.sort_unstable();
    assert_eq!((runs.as_slice(), builds, seen.runs), (["a", "b", "c"].as_slice(), 1, 3));
}

#[test]
fn failed_key_is_retried() {
    let (runs, builds, seen) = observe(&["fail"], 2);
    assert_eq!((runs.len(), builds, seen.errors, seen.runs), (2, 1, 1, 1));
}

#[test]
fn panic_rebuilds_work_and_third_quarantines_key() {
    let (_, builds, seen) = observe(&["panic"], 3);
    assert_eq!((builds, seen.rebuilt, seen.quarantined), (3, 3, vec!["\"panic\"".to_owned()]));
}

#[test]
fn run_past_deadline_is_aborted() {
    let (_, _, seen) = observe(&["hang"], 1);
    assert_eq!(seen.last_error.as_deref(), Some("no progress within its deadline"));
}

/// Reports each run, which lasts until the reported sender is dropped.
struct Pair(mpsc::Sender<(u8, oneshot::Sender<()>)>);

impl Work for Pair {
    type Key = u8;

    fn run(&self, key: u8) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            let (end, ended) = oneshot::channel();
            self.0.send((key, end)).await?;
            let _ = ended.await;
            Ok(Next::Done)
        })
    }

    fn workers(&self) -> usize {
        2
    }
}

#[test]
fn keys_run_concurrently_but_not_with_themselves() {
    let runtime = Arc::new(tokio::runtime::Runtime::new().unwrap());
    let system = ActorSystem::open(&runtime).unwrap();
    let (sender, mut started) = mpsc::channel(16);
    let rules = Rules { name: "pair", deadline: Duration::from_secs(60), resync: None };
    let handle = system.host(rules, move || Pair(sender.clone()));
    let mut next = |expect| {
        let (key, end) = started.blocking_recv().unwrap();
        assert_eq!(key, expect);
        end
    };
    handle.refresh(1);
    let first = next(1);
    [1, 2, 3].into_iter().for_each(|key| handle.refresh(key));
    let second = next(2);
    assert_eq!(runtime.block_on(handle.observe()).unwrap().waiting, 1, "the third key waits for a worker");
    drop(second);
    let _third = next(3);
    drop(first);
    next(1);
}

/// Reports that it is running, then blocks its thread until it is released.
struct Hog(runtime::Handle, mpsc::Sender<()>, Mutex<std::sync::mpsc::Receiver<()>>);

impl Work for Hog {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            self.1.send(()).await?;
            self.2.lock().recv()?;
            Ok(Next::Done)
        })
    }

    fn runtime(&self) -> Option<runtime::Handle> {
        Some(self.0.clone())
    }
}

#[test]
fn work_on_own_runtime_blocks_no_other() {
    let one_thread = || Arc::new(runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    let shared = one_thread();
    let apart = one_thread();
    let system = ActorSystem::open(&shared).unwrap();
    let ((runs, mut ran), (go_on, received)) = (mpsc::channel(1), std::sync::mpsc::channel());
    let hog = Arc::new(Hog(apart.handle().clone(), runs, Mutex::new(received)));
    let host = system.host(Rules { name: "hog", deadline: Duration::from_secs(60), resync: None }, move || hog.clone());
    host.refresh(());
    ran.blocking_recv().unwrap();
    let (reply, replied) = std::sync::mpsc::channel();
    shared.spawn(async move { reply.send(()) });
    let replied = replied.recv_timeout(Duration::from_secs(10));
    go_on.send(()).unwrap();
    assert_eq!(replied, Ok(()));
}

/// Reports each run, and runs key 0 three times in a row.
struct Batches(mpsc::Sender<u8>, AtomicUsize);

impl Work for Batches {
    type Key = u8;

    fn run(&self, key: u8) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            self.0.send(key).await?;
            Ok(if key == 0 && self.1.fetch_add(1, SeqCst) < 2 { Next::After(Duration::ZERO) } else { Next::Done })
        })
    }
}

#[test]
fn urgent_key_stays_urgent_while_it_continues() {
    let runtime = Arc::new(tokio::runtime::Runtime::new().unwrap());
    let system = ActorSystem::open(&runtime).unwrap();
    let (sender, mut ran) = mpsc::channel(16);
    let rules = Rules { name: "batches", deadline: Duration::from_secs(60), resync: None };
    let handle = system.host(rules, move || Batches(sender.clone(), AtomicUsize::new(0)));
    // The keys arrive together.
    handle.inbox.lock().extend((1..=5).map(|key| (key, Urgency::Soon)).chain([(0, Urgency::Urgent)]));
    handle.wake.try_send(Wake).unwrap();
    let runs: Vec<u8> = (0..8).map(|_| ran.blocking_recv().unwrap()).collect();
    assert_eq!(runs, [0, 1, 0, 2, 0, 3, 4, 5]);
    runtime.block_on(handle.stop());
}
