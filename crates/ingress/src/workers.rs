//! The proxy's threads: up to one for each core, each with its own runtime (ADR 143).
//!
//! A client's connection stays on one thread and uses that thread's backend connections, so a request wakes no other
//! thread. A thread starts when all others have a connection, and sleeps without a timer when it has none.

use std::cell::Cell;
use std::num::NonZero;
use std::sync::{Arc, LazyLock, OnceLock, mpsc};
use std::{io, thread};

use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::debug;

/// One thread accepts all connections, and could not keep more threads than this busy.
const THREADS_MAX: usize = 64;

/// Added to the process's nice value. DNS, the overlay and its heartbeats then come before a flood of requests.
const NICE_INCREMENT: i32 = 5;

/// The number of threads under load. It follows the CPU affinity and the cgroup's quota at startup.
pub(crate) static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX));

thread_local! {
    /// The current thread's position in [`Workers`].
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

/// The running threads. They exit when this is dropped.
#[derive(Debug)]
pub(crate) struct Workers {
    running: Mutex<Vec<Worker>>,
    nice: i32,
}

#[derive(Debug)]
struct Worker {
    /// Each connection of the thread has a clone.
    assignment: Assignment,
    _stop: oneshot::Sender<()>,
}

/// The thread of a connection. It counts towards that thread's load until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Assignment(Arc<Handle>);

impl Assignment {
    pub(crate) fn runtime(&self) -> Handle {
        Handle::clone(&self.0)
    }
}

impl Workers {
    pub(crate) fn new() -> Self {
        Self { running: Mutex::default(), nice: getpriority_process(None).unwrap_or_default() + NICE_INCREMENT }
    }

    /// Selects the thread with the fewest connections. Fails only if the first thread cannot be started.
    pub(crate) fn assign(&self) -> io::Result<Assignment> {
        let mut running = self.running.lock();
        if running.len() < *THREADS && running.iter().all(|worker| worker.connections() > 0) {
            match Worker::start(running.len(), self.nice) {
                Ok(worker) => running.push(worker),
                Err(error) if running.is_empty() => return Err(error),
                Err(error) => debug!(%error, "failed to start another ingress thread"),
            }
        }

        let least_loaded = running.iter().min_by_key(|worker| worker.connections());
        Ok(least_loaded.expect("a thread was started").assignment.clone())
    }
}

impl Worker {
    fn start(index: usize, nice: i32) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (report, started) = mpsc::sync_channel(1);

        // The thread builds its runtime. If it fails to start, dropping a runtime in the caller's task would panic.
        thread::Builder::new().name("ingress".into()).spawn(move || {
            let runtime = match Builder::new_current_thread().enable_all().thread_name("ingress-blocking").build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(report.send(Err(error))),
            };
            drop(report.send(Ok(runtime.handle().clone())));

            // On Linux, this applies only to the calling thread.
            if let Err(error) = setpriority_process(None, nice) {
                debug!(%error, "failed to lower the priority of an ingress thread");
            }

            INDEX.set(index);
            runtime.spawn(progress::respond("ingress"));
            let _ = runtime.block_on(stopped);
        })?;

        let runtime = started.recv().map_err(io::Error::other)??;
        Ok(Self { assignment: Assignment(Arc::new(runtime)), _stop: stop })
    }

    fn connections(&self) -> usize {
        Arc::strong_count(&self.assignment.0) - 1
    }
}

/// A value for each thread. Nothing is allocated before the first use, because most endpoints get no requests.
#[derive(Debug)]
pub(crate) struct PerWorker<T>(OnceLock<Box<[Slot<T>]>>);

/// Each thread allocates its own value, which keeps the values out of each other's cache lines.
type Slot<T> = OnceLock<Box<T>>;

impl<T> Default for PerWorker<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> PerWorker<T> {
    /// Returns the current thread's value.
    pub(crate) fn get_or_init(&self, create: impl FnOnce() -> T) -> &T {
        let slots = self.0.get_or_init(|| (0..*THREADS).map(|_| Slot::new()).collect());
        slots[INDEX.get()].get_or_init(|| Box::new(create()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.get().into_iter().flatten().filter_map(Slot::get).map(Box::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Workers {
        pub(crate) fn runtimes(&self) -> Vec<Handle> {
            self.running.lock().iter().map(|worker| worker.assignment.runtime()).collect()
        }
    }

    #[test]
    fn threads_start_on_demand_and_share_connections_evenly() {
        let workers = Workers::new();
        let loads = || workers.running.lock().iter().map(Worker::connections).collect::<Vec<_>>();
        assert!(loads().is_empty());

        for _ in 0..3 {
            workers.assign().unwrap();
        }
        assert_eq!(loads(), [0]);

        let _open: Vec<_> = (0..3 * *THREADS).map(|_| workers.assign().unwrap()).collect();
        assert_eq!(loads(), vec![3; *THREADS]);
    }

    #[tokio::test]
    async fn only_workers_have_a_lower_priority() {
        const NICE_MAX: i32 = 19;

        let before = getpriority_process(None).unwrap();
        let workers = Workers::new();
        let of_worker = workers.assign().unwrap().runtime().spawn(async { getpriority_process(None).unwrap() });

        assert_eq!(of_worker.await.unwrap(), (before + NICE_INCREMENT).min(NICE_MAX));
        assert_eq!(getpriority_process(None).unwrap(), before);
    }
}
