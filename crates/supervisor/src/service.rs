//! Runs a long-running async function, and restarts it with backoff after a panic.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, warn, warn_span};

use crate::failure::{BACKOFF_LONGEST, Crash, PanicTrigger, backoff};
use crate::observation::{ActorKind, Observation, Supervised};

type Factory = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

/// A running service. Dropping it aborts the service.
pub(crate) struct Service {
    shared: Arc<Shared>,
    supervisor: Mutex<Option<AbortOnDropHandle<()>>>,
}

/// The state that a [`Service`] shares with the task that supervises it.
struct Shared {
    name: &'static str,
    status: Mutex<Observation>,
    panic_trigger: PanicTrigger,
    stop: CancellationToken,
}

impl Service {
    pub(crate) fn start(runtime: &runtime::Handle, name: &'static str, factory: Factory) -> Self {
        let shared = Arc::new(Shared {
            name,
            status: Mutex::new(Observation::new(name, ActorKind::Service)),
            panic_trigger: PanicTrigger::default(),
            stop: CancellationToken::new(),
        });

        let supervisor = AbortOnDropHandle::new(runtime.spawn(supervise(shared.clone(), factory)));
        Self { shared, supervisor: Mutex::new(Some(supervisor)) }
    }
}

async fn supervise(shared: Arc<Shared>, factory: Factory) {
    let mut recent_crashes = 0;

    loop {
        let started_at = Instant::now();
        let Err(crash) = run_once(&shared, factory()).await else {
            shared.status.lock().finished = true;
            return;
        };
        shared.status.lock().record_crash(&crash);

        // A service that ran for this long is not in a crash loop.
        if started_at.elapsed() > BACKOFF_LONGEST {
            recent_crashes = 0;
        }
        let delay = backoff(recent_crashes, rand::random());
        recent_crashes += 1;

        warn!(actor = shared.name, error = %crash, ?delay, "service panicked; restarting it");
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Runs one instance until it returns, panics or is stopped. The instance has been dropped when this returns.
async fn run_once(shared: &Shared, instance: BoxFuture<'static, ()>) -> Result<(), Crash> {
    shared.status.lock().runs += 1;

    let span = warn_span!(parent: None, "actor", name = %shared.name);
    let mut task = JoinSet::new();
    task.spawn(shared.panic_trigger.clone().run(instance).instrument(span));

    tokio::select! {
        Some(joined) = task.join_next() => match joined {
            Err(error) if error.is_panic() => return Err(error.into()),
            // The service has returned, or the runtime is shutting down.
            _ => {}
        },
        () = shared.stop.cancelled() => task.shutdown().await,
    }
    Ok(())
}

impl Supervised for Service {
    fn observe(&self) -> BoxFuture<'_, Option<Observation>> {
        Box::pin(async {
            if self.shared.stop.is_cancelled() {
                return None;
            }
            Some(self.shared.status.lock().clone())
        })
    }

    fn inject_panic(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.shared.panic_trigger.fire() })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.shared.stop.cancel();

            let supervisor = self.supervisor.lock().take();
            if let Some(supervisor) = supervisor {
                // An error also means that the task has ended.
                let _ = supervisor.await;
            }
        })
    }
}
