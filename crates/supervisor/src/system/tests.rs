//! Tests services, responders and the tree that lists all actors.

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::*;
use crate::responder::MAILBOX_CAPACITY;
use crate::{Error, MailboxError, Next, Respond};

const TIMEOUT: Duration = Duration::from_secs(30);

fn with_system(test: impl AsyncFnOnce(&ActorSystem)) {
    let runtime = Arc::new(runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap());
    let system = ActorSystem::open(&runtime).unwrap();
    runtime.block_on(async { timeout(TIMEOUT, test(&system)).await.unwrap() });
}

async fn wait_for(system: &ActorSystem, name: &str, condition: impl Fn(&Observation) -> bool) {
    while !system.observe().await.iter().any(|actor| actor.name == name && condition(actor)) {
        // awaited: an actor's status can only be polled.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[derive(Default)]
struct Counter(usize);

struct Increment;

impl Respond<Increment> for Counter {
    type Response = usize;

    async fn respond(&mut self, _: Increment) -> usize {
        tracing::info!("counting");
        self.0 += 1;
        self.0
    }
}

/// Increments the counter once `resume` is closed.
struct Pause {
    started: oneshot::Sender<()>,
    resume: oneshot::Receiver<()>,
}

impl Respond<Pause> for Counter {
    type Response = ();

    async fn respond(&mut self, pause: Pause) {
        drop(pause.started);
        let _ = pause.resume.await;
        self.0 += 1;
    }
}

/// Starts a request and abandons it. The actor is busy until the result is dropped.
async fn occupy(counter: &Mailbox<Counter>) -> oneshot::Sender<()> {
    let (started, has_started) = oneshot::channel();
    let (guard, resume) = oneshot::channel();
    tokio::select! {
        _ = counter.request(Pause { started, resume }) => {}
        _ = has_started => {}
    }
    guard
}

struct Reconciler;

impl Work for Reconciler {
    type Key = &'static str;

    fn run(&self, key: Self::Key) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            tracing::info!("reconciling");
            if key == "endless" {
                std::future::pending::<()>().await;
            }
            Ok(Next::Done)
        })
    }
}

fn reconciler(system: &ActorSystem, name: &'static str) -> Handle<&'static str> {
    system.host(Rules { name, deadline: TIMEOUT, resync: None }, || Reconciler)
}

#[test]
fn full_mailbox_makes_callers_wait_and_loses_nothing() {
    with_system(async |system| {
        let counter = system.responder("counter", TIMEOUT, Counter::default);
        let busy = occupy(&counter).await;

        let requests = join_all((0..2 * MAILBOX_CAPACITY).map(|_| counter.request(Increment)));
        let (responses, ()) = tokio::join!(requests, async {
            wait_for(system, "counter", |actor| actor.waiting == MAILBOX_CAPACITY).await;
            drop(busy);
        });

        let mut counts: Vec<_> = responses.into_iter().map(Result::unwrap).collect();
        counts.sort_unstable();
        assert_eq!(counts, Vec::from_iter(2..2 * MAILBOX_CAPACITY + 2));
    });
}

#[test]
fn abandoned_request_finishes_only_if_it_has_started() {
    with_system(async |system| {
        let counter = system.responder("counter", TIMEOUT, Counter::default);
        let busy = occupy(&counter).await;
        assert_eq!(counter.request(Increment).now_or_never(), None);
        drop(busy);

        assert_eq!(counter.request(Increment).await, Ok(2));
    });
}

#[test]
fn missed_deadline_fails_the_request_and_rebuilds_the_responder() {
    with_system(async |system| {
        let counter = system.responder("counter", Duration::from_secs(1), Counter::default);
        assert_eq!(counter.request(Increment).await, Ok(1));

        let (_guard, resume) = oneshot::channel();
        let pause = Pause { started: oneshot::channel().0, resume };
        assert_eq!(counter.request(pause).await, Err(MailboxError::Crashed("counter")));
        assert_eq!(counter.request(Increment).await, Ok(1));
    });
}

#[test]
fn every_kind_of_actor_restarts_alone_after_a_panic() {
    with_system(async |system| {
        let branch = system.branch("branch");
        reconciler(&branch, "unused");
        reconciler(&branch, "busy").refresh("endless");
        reconciler(&branch, "idle").refresh("key");
        branch.service("service", (), |()| std::future::pending());
        let counter = branch.responder("counter", TIMEOUT, Counter::default);
        counter.request(Increment).await.unwrap();
        wait_for(system, "idle", |actor| actor.runs == 1).await;

        for (earlier, actor) in (0..).zip(system.observe().await) {
            system.inject_panic(&actor.branch, &actor.name).await;
            wait_for(system, &actor.name, |actor| actor.rebuilt == 1).await;

            let restarts: u64 = system.observe().await.iter().map(|actor| actor.rebuilt).sum();
            assert_eq!(restarts, earlier + 1);
        }

        wait_for(system, "idle", |actor| actor.runs == 2).await;
        wait_for(system, "service", |actor| actor.runs == 2).await;
        assert_eq!(counter.request(Increment).await, Ok(1));
    });
}

#[tokio::test(start_paused = true)]
async fn service_in_a_crash_loop_backs_off() {
    let (started, mut starts) = mpsc::channel(1);
    let crash = move || {
        started.try_send(Instant::now()).unwrap();
        async { panic!("deliberate panic") }.boxed()
    };
    let _service = Service::start(&runtime::Handle::current(), "service", Box::new(crash));

    let mut previous = starts.recv().await.unwrap();
    for longest_millis in [200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000] {
        let start = starts.recv().await.unwrap();
        let delay = (start - previous).as_millis();
        assert!((longest_millis / 2..=longest_millis + 1).contains(&delay), "{delay} ms");
        previous = start;
    }
}

#[test]
fn service_that_returns_is_finished() {
    with_system(async |system| {
        system.service("service", (), async |()| {});
        wait_for(system, "service", |actor| actor.finished && actor.runs == 1 && actor.rebuilt == 0).await;
    });
}

/// Starts a service, and returns a channel that closes when the service has been dropped.
async fn start_endless_service(system: &ActorSystem) -> mpsc::Receiver<()> {
    let (sender, mut receiver) = mpsc::channel(1);
    system.service("service", sender, async |sender| {
        sender.send(()).await.unwrap();
        sender.closed().await;
    });
    receiver.recv().await.unwrap();
    receiver
}

#[test]
fn stopping_or_dropping_a_tree_ends_only_its_actors() {
    with_system(async |system| {
        let stopped = system.new_tree();
        let stopped_service = start_endless_service(&stopped).await;
        let counter = stopped.responder("counter", TIMEOUT, Counter::default);
        let dropped = system.new_tree();
        let mut dropped_service = start_endless_service(&dropped).await;

        stopped.stop().await;
        assert!(stopped_service.is_closed());
        assert_eq!(counter.request(Increment).await, Err(MailboxError::Stopped("counter")));
        assert!(!dropped_service.is_closed());

        drop(dropped);
        assert_eq!(dropped_service.recv().await, None);
    });
}

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl std::io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn log_lines_name_the_actor_at_the_default_level() {
    tracing_subscriber::fmt().with_ansi(false).with_target(false).with_writer(|| LogWriter).init();

    with_system(async |system| {
        reconciler(system, "a").refresh("key");
        system.responder("b", TIMEOUT, Counter::default).request(Increment).await.unwrap();
        system.service("c", (), async |()| tracing::info!("serving"));
        wait_for(system, "a", |actor| actor.runs == 1).await;
        wait_for(system, "c", |actor| actor.finished).await;
    });

    let log = String::from_utf8(LOG.lock().clone()).unwrap();
    assert!(log.contains(r#"actor{name=a key="key"}: reconciling"#), "{log}");
    assert!(log.contains("actor{name=b request=Increment}: counting"), "{log}");
    assert!(log.contains("actor{name=c}: serving"), "{log}");
}
