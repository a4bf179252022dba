//! Runs the CPU-bound work of monitoring queries on this node, with bounded concurrency.

use apiserver::monitoring::NodeQueryError;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A limit on how many jobs of one kind run at once. Each job can use a core.
pub(super) struct Workers(Semaphore);

impl Workers {
    pub(super) const fn new(jobs: usize) -> Self {
        Self(Semaphore::const_new(jobs))
    }

    /// Waits for a permit and runs a job on a blocking thread. Dropping the future cancels the job's token.
    pub(super) async fn run<T: Send + 'static>(
        &'static self,
        job: impl FnOnce(&CancellationToken) -> T + Send + 'static,
    ) -> Result<T, NodeQueryError> {
        let cancelled = CancellationToken::new();
        let _cancel = cancelled.clone().drop_guard();

        // Use a separate task, so that a caller that stops polling cannot hold a permit.
        let queued = AbortOnDropHandle::new(tokio::spawn(async move {
            let permit = self.0.acquire().await;
            // The permit is released when the job has stopped, not when its caller has left.
            let running = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                job(&cancelled)
            });
            running.await
        }));

        queued.await.flatten().map_err(|error| NodeQueryError::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn abandoned_job_is_cancelled_but_holds_permit_until_done() {
        static WORKERS: Workers = Workers::new(1);
        let (started, has_started) = oneshot::channel();
        let (noticed, has_noticed) = oneshot::channel();
        let (stop, may_stop) = oneshot::channel::<()>();
        let caller = tokio::spawn(WORKERS.run(move |cancelled| {
            started.send(()).unwrap();
            while !cancelled.is_cancelled() {
                std::thread::yield_now();
            }
            noticed.send(()).unwrap();
            may_stop.blocking_recv().unwrap();
        }));
        has_started.await.unwrap();
        caller.abort();
        has_noticed.await.unwrap();
        assert_eq!(WORKERS.0.available_permits(), 0);
        stop.send(()).unwrap();
        assert_eq!(WORKERS.run(|_| 7).await, Ok(7));
    }
}
