//! A quinn runtime that runs each connection on its endpoint's tokio runtime, regardless of which task opened it.
//!
//! On an idle machine, a packet should wake one thread once. [`Task`] and [`Timer`] each avoid one extra wake-up.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep_until};

/// A timer postponed by more than this belongs to a connection that is going idle.
const FAR_POSTPONEMENT: Duration = Duration::from_millis(500);

/// States of a [`TaskWaker`].
const WAITING: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

/// The runtime in which an endpoint was started.
#[derive(Debug)]
pub(crate) struct Driver(pub(crate) Handle);

impl Runtime for Driver {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _guard = self.0.enter();
        Box::pin(Timer(Box::pin(sleep_until(at.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(Task::new(future));
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _guard = self.0.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }
}

/// A task that is polled again immediately if it was woken while running, and yields the second time.
///
/// Quinn yields after 50 µs of work, which one packet takes with cold caches. Tokio wakes another thread for each task
/// that yields.
struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    wake_state: Arc<TaskWaker>,
    waker: Waker,
}

/// Wakes a waiting task, or sets a flag if the task is running.
#[derive(Default)]
struct TaskWaker {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

impl Task {
    fn new(future: Pin<Box<dyn Future<Output = ()> + Send>>) -> Self {
        let wake_state = Arc::<TaskWaker>::default();
        Self { future, waker: wake_state.clone().into(), wake_state }
    }
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { future, wake_state, waker } = self.get_mut();
        wake_state.task.register(context.waker());

        for _ in 0..2 {
            // Use a swap so that the waker's earlier writes are visible.
            wake_state.state.swap(RUNNING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(waker));
            if polled.is_ready() {
                return polled;
            }

            let was_woken = wake_state.state.swap(WAITING, Ordering::AcqRel) != RUNNING;
            if !was_woken {
                return Poll::Pending;
            }
        }

        // The task was woken during both polls, so let the runtime schedule it again.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A timer that is recreated when it is postponed far. Tokio leaves a postponed timer at its old deadline and wakes up
/// then to move it, which would happen after every acknowledged packet.
#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        let at = tokio::time::Instant::from_std(at);
        if at > self.0.deadline() + FAR_POSTPONEMENT {
            self.0.set(sleep_until(at));
        } else {
            self.0.as_mut().reset(at);
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn task_yields_on_second_wake_and_loses_none() {
        // Each case is the number of self-wakes, then the expected polls and runtime wake-ups.
        for (mut yields, expect) in [(0, (1, 0)), (1, (2, 0)), (5, (2, 1))] {
            let polls = Arc::new(parking_lot::Mutex::new(Vec::new()));
            let wakes = Arc::<Count>::default();
            let seen = polls.clone();
            let mut task = Task::new(Box::pin(poll_fn(move |context| {
                seen.lock().push(context.waker().clone());
                if yields > 0 {
                    yields -= 1;
                    context.waker().wake_by_ref();
                }
                Poll::Pending
            })));
            assert!(Pin::new(&mut task).poll(&mut Context::from_waker(&wakes.clone().into())).is_pending());
            assert_eq!((polls.lock().len(), wakes.0.load(Ordering::Relaxed)), expect);
            polls.lock()[0].wake_by_ref();
            assert_eq!(wakes.0.load(Ordering::Relaxed), expect.1 + 1, "an external wake-up is forwarded");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timer_fires_at_latest_deadline() {
        for millis in [10, 200, 3000] {
            let now = tokio::time::Instant::now();
            let mut timer = Driver(Handle::current()).new_timer(now.into_std() + Duration::from_millis(100));
            assert!(timer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            timer.as_mut().reset(now.into_std() + Duration::from_millis(millis));
            poll_fn(|context| timer.as_mut().poll(context)).await;
            assert_eq!(now.elapsed(), Duration::from_millis(millis));
        }
    }
}
