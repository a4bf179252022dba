//! Timeouts that measure lack of progress instead of total time.
//!
//! One large entry takes many seconds on a slow link. Giving up and sending it again only adds to the backlog, so
//! requests keep waiting while bytes move or entries are applied.

use std::collections::BTreeMap;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use net_cluster::NodeId;
use net_cluster::rpc::Receiver;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use crate::node::Inner;

/// A command or frame of this many bytes takes a quarter of a second at 1 Mbit/s.
pub(crate) const LARGE_BYTES: usize = 32 << 10;

/// Bytes of large commands that one node has in flight. The log is one queue, so this bounds how long a small write
/// waits behind large ones.
const LARGE_WINDOW_BYTES: usize = 1 << 20;

/// How often a sender records that it is still waiting for a large frame to arrive.
pub(crate) const REPORT_PERIOD: Duration = Duration::from_secs(2);

/// Replication that shows no progress for this long is stalled.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(5);

/// No request waits longer, whatever the progress. It is kube-apiserver's default request timeout.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// What this node knows about data in transit.
#[derive(Debug)]
pub(crate) struct Transfers {
    /// When part of a frame last arrived from the leader.
    received: Mutex<Option<Instant>>,
    /// When a large frame from this node was last known to be on its way.
    sending: Mutex<Option<Instant>>,
    /// The same for each follower that this node replicates to.
    sending_to: Mutex<BTreeMap<NodeId, Instant>>,
    /// When each follower last replied, on any channel.
    replies: Mutex<BTreeMap<NodeId, Instant>>,
    window: Semaphore,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            received: Mutex::default(),
            sending: Mutex::default(),
            sending_to: Mutex::default(),
            replies: Mutex::default(),
            window: Semaphore::new(LARGE_WINDOW_BYTES),
        }
    }
}

impl Transfers {
    pub(crate) fn record_received(&self) {
        *self.received.lock() = Some(Instant::now());
    }

    pub(crate) fn last_received(&self) -> Option<Instant> {
        *self.received.lock()
    }

    fn record_sending(&self) {
        *self.sending.lock() = Some(Instant::now());
    }

    pub(crate) fn record_sending_to(&self, follower: NodeId) {
        self.record_sending();
        self.sending_to.lock().insert(follower, Instant::now());
    }

    /// Returns whether a large frame is on its way to this follower.
    pub(crate) fn is_sending_to(&self, follower: NodeId) -> bool {
        self.sending_to.lock().get(&follower).is_some_and(|at| at.elapsed() < STALL_LIMIT)
    }

    pub(crate) fn record_reply(&self, follower: NodeId) {
        self.replies.lock().insert(follower, Instant::now());
    }

    pub(crate) fn last_reply(&self, follower: NodeId) -> Option<Instant> {
        self.replies.lock().get(&follower).copied()
    }

    fn is_active(&self) -> bool {
        let last_activity = self.last_received().max(*self.sending.lock());
        last_activity.is_some_and(|at| at.elapsed() < STALL_LIMIT)
    }

    /// Waits until a command of this size may be sent. Small commands never wait.
    pub(crate) async fn admit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        if bytes < LARGE_BYTES {
            return None;
        }
        self.window.acquire_many(bytes.min(LARGE_WINDOW_BYTES) as u32).await.ok()
    }

    /// Runs a call that uploads this many bytes. A large upload counts as progress until the call ends.
    pub(crate) async fn upload<T>(&self, bytes: usize, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        loop {
            match timeout(REPORT_PERIOD, &mut call).await {
                Ok(reply) => return reply,
                Err(_) if bytes >= LARGE_BYTES => self.record_sending(),
                Err(_) => {}
            }
        }
    }
}

impl Inner {
    /// Runs `work` until the deadline, and past it for as long as replication makes progress. `None` on timeout.
    pub(crate) async fn while_progressing<T>(&self, mut deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
        let applied = || self.published.progress.borrow().index;
        let mut work = pin!(work);
        let final_deadline = Instant::now() + MAX_WAIT;

        loop {
            let before = applied();
            if let Ok(result) = timeout_at(deadline, &mut work).await {
                return Some(result);
            }

            let is_moving = applied() > before || self.transfers.is_active();
            if !is_moving || self.is_leaderless() || Instant::now() >= final_deadline {
                return None;
            }
            deadline = final_deadline.min(Instant::now() + STALL_LIMIT + self.timers.slack());
        }
    }
}

/// Notices the bytes that arrive on a channel before their frame is complete.
#[derive(Debug)]
pub(crate) struct Meter {
    last_read: Arc<Mutex<Instant>>,
}

impl Meter {
    /// `on_partial` is called whenever a read leaves a frame incomplete.
    pub(crate) fn attach<F>(
        receiver: Receiver<F>,
        on_partial: impl Fn() + Send + Sync + Unpin + 'static,
    ) -> (Receiver<F>, Self) {
        let last_read = Arc::new(Mutex::new(Instant::now()));
        let receiver =
            receiver.map_reader(|reader| Box::new(MeteredReader { reader, last_read: last_read.clone(), on_partial }));
        (receiver, Self { last_read })
    }

    /// Runs `receive`, and gives up once no byte has arrived for `limit`.
    pub(crate) async fn unless_stalled<T>(&self, limit: Duration, receive: impl Future<Output = T>) -> Option<T> {
        let mut receive = pin!(receive);
        let mut deadline = Instant::now() + limit;

        loop {
            if let Ok(frame) = timeout_at(deadline, &mut receive).await {
                return Some(frame);
            }

            deadline = *self.last_read.lock() + limit;
            if deadline <= Instant::now() {
                return None;
            }
        }
    }
}

struct MeteredReader<R, F> {
    reader: R,
    last_read: Arc<Mutex<Instant>>,
    on_partial: F,
}

impl<R: AsyncRead + Unpin, F: Fn() + Unpin> AsyncRead for MeteredReader<R, F> {
    fn poll_read(mut self: Pin<&mut Self>, task: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.remaining();
        ready!(Pin::new(&mut self.reader).poll_read(task, buffer))?;

        // A channel reads into a buffer of exactly the frame's size.
        let is_partial = buffer.remaining() < before && buffer.remaining() > 0;
        if is_partial {
            *self.last_read.lock() = Instant::now();
            (self.on_partial)();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::network::calls::PROPOSE;

    /// Receives a frame of ten bytes, of which `sent` arrive, one a second.
    async fn receive_trickle(sent: u8) -> Option<usize> {
        let (near, mut far) = tokio::io::duplex(64);
        let (_, (_, receiver)) = PROPOSE.pair();
        let (mut receiver, meter) = Meter::attach(receiver.map_reader(|_| Box::new(near)), || ());
        tokio::spawn(async move {
            far.write_all(&10_u32.to_le_bytes()).await.unwrap();
            let mut ticks = tokio::time::interval(Duration::from_secs(1));
            for byte in 0..sent {
                ticks.tick().await;
                far.write_u8(byte).await.unwrap();
            }
            std::future::pending::<()>().await;
        });
        let frame = meter.unless_stalled(Duration::from_secs(3), receiver.receive()).await?;
        Some(frame.unwrap().0.len())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_frame_arrives_and_stalled_frame_times_out() {
        assert_eq!(receive_trickle(10).await, Some(10));
        assert_eq!(receive_trickle(9).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_frame_counts_only_for_its_follower() {
        let transfers = Transfers::default();
        transfers.record_sending_to(NodeId(2));
        assert!(transfers.is_active() && transfers.is_sending_to(NodeId(2)));
        assert!(!transfers.is_sending_to(NodeId(3)));

        tokio::time::advance(STALL_LIMIT).await;
        assert!(!transfers.is_sending_to(NodeId(2)));
    }

    #[tokio::test]
    async fn large_commands_take_turns_and_small_ones_pass() {
        let transfers = Transfers::default();
        let first = transfers.admit(3 << 20).await;
        assert!(transfers.admit(LARGE_BYTES).now_or_never().is_none());
        assert!(transfers.admit(LARGE_BYTES - 1).now_or_never().is_some());
        drop(first);
        assert!(transfers.admit(LARGE_BYTES).now_or_never().is_some());
    }
}
