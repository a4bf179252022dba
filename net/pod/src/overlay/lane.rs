//! A thread with a runtime of its own for one endless job. Main type: [`Lane`].

use std::{
    future::Future,
    io,
    thread::{self, JoinHandle},
};

use tokio::sync::{mpsc, oneshot};

/// See the module. Dropped, it ends soon.
pub(super) struct Lane {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Lane {
    /// Starts a job, which tells why it ended by itself.
    pub(super) fn start<F: Future<Output = io::Error>>(
        name: &str,
        failed: &mpsc::Sender<io::Error>,
        job: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let failed = failed.clone();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    // Full means that another one told.
                    error = job() => drop(failed.try_send(error)),
                    _ = stopped => {}
                }
            });
        };
        Ok(Self { stop, thread: thread::Builder::new().name(name.into()).spawn(run)? })
    }

    /// Ends it and waits until what it held is free.
    pub(super) fn end(self) {
        drop(self.stop);
        // A panic was told of already.
        let _ = self.thread.join();
    }
}
