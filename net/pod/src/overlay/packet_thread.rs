//! A thread with its own runtime that runs one long-lived job.

use std::future::Future;
use std::io;
use std::thread::{self, JoinHandle};

use tokio::sync::{mpsc, oneshot};

/// A handle to the thread. Dropping it stops the job without waiting.
pub(super) struct PacketThread {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl PacketThread {
    /// Starts a job. If the job exits, its error is sent to `failed`.
    pub(super) fn start<F: Future<Output = io::Error>>(
        name: &str,
        failed: &mpsc::Sender<io::Error>,
        job: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.spawn(progress::respond("packets"));

        let (stop, stopped) = oneshot::channel();
        let failed = failed.clone();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    // The channel is full only if another thread already reported an error.
                    error = job() => drop(failed.try_send(error)),
                    _ = stopped => {}
                }
            });
        };

        Ok(Self { stop, thread: thread::Builder::new().name(name.into()).spawn(run)? })
    }

    /// Stops the job and waits until its resources are released.
    pub(super) fn join(self) {
        drop(self.stop);
        // A panic has already been printed.
        let _ = self.thread.join();
    }
}
