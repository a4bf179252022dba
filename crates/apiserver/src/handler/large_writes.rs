//! Keeps large writes off the threads that serve other requests and Raft.
//!
//! The cost of a write is linear in the size of its body and of the stored object, which is still seconds at the
//! limits.

use std::future::{Future, poll_fn};
use std::num::NonZero;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use store::Freshness;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

use crate::object;
use crate::request::{Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::verbs::pipeline;

/// A write is large if its body or its stored object exceeds this size.
const LARGE_BYTES: usize = 64 << 10;

/// Limits concurrent large writes to one per CPU core.
static COMPUTING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

/// Passes an authorized request to the pipeline, off the serving threads if it is a large write.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    if is_large(shared, &request).await {
        return Box::pin(off_thread(pipeline::handle(shared, request))).await;
    }
    pipeline::handle(shared, request).await
}

async fn is_large(shared: &ServerState, Request { verb, target, body, .. }: &Request) -> bool {
    let has_large_body = body.to_bytes().len() > LARGE_BYTES;
    if verb.reads() || target.name.is_empty() || has_large_body {
        return has_large_body;
    }

    let Ok(view) = shared.storage.read(Freshness::Any).await else { return false };
    let stored = view.get(&object::key(&target.kind, &target.namespace, &target.name));
    stored.is_some_and(|record| record.body.rendered_bound() > LARGE_BYTES)
}

/// Runs `future` without blocking this thread's other tasks, which move to another thread whenever it is polled. No
/// permit is held while it waits, so a slow webhook or quorum does not delay other large writes.
async fn off_thread<T>(future: impl Future<Output = T>) -> T {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return future.await;
    }

    let mut future = pin!(future);
    loop {
        let permit = COMPUTING.acquire().await;
        let polled = poll_fn(|context| Poll::Ready(block_in_place(|| future.as_mut().poll(context)))).await;
        drop(permit);

        if let Poll::Ready(output) = polled {
            return output;
        }
        // `future` has registered this task's waker.
        futures::pending!();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_large_write_computes() {
        let (started, has_started) = oneshot::channel();
        let (served, was_served) = mpsc::channel();
        let (commit, committed) = oneshot::channel();
        let write = tokio::spawn(off_thread(async move {
            started.send(()).unwrap();
            was_served.recv_timeout(Duration::from_secs(30)).expect("the only worker thread was blocked");
            committed.await.unwrap()
        }));
        tokio::spawn(async move {
            has_started.await.unwrap();
            served.send(()).unwrap();
            tokio::task::yield_now().await;
            commit.send(7).unwrap();
        });
        assert_eq!(write.await.unwrap(), 7);
    }
}
