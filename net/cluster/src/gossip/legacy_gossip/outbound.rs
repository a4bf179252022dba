//! Sends gossip to members, over one long-lived channel each. A short queue feeds each channel and drops messages when
//! full.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{Channel, Dial, Method, NodeId, Protocol};

/// The only method of [`Protocol::Gossip`].
const GOSSIP: Method = Method(0);

/// Queue length per peer, enough for one round. Older gossip is useless.
const QUEUE: usize = 4;

/// The channel is reopened if a send blocks this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before retrying an unreachable peer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// One sender task per peer. The tasks stop when this is dropped.
pub(super) struct Outbound {
    dial: Arc<dyn Dial>,
    queues: HashMap<NodeId, mpsc::Sender<Bytes>>,
    tasks: JoinSet<()>,
}

impl Outbound {
    pub(super) fn new(dial: Arc<dyn Dial>) -> Self {
        Self { dial, queues: HashMap::new(), tasks: JoinSet::new() }
    }

    /// Queues a message, or drops it if the queue is full.
    pub(super) fn send(&mut self, to: NodeId, message: Bytes) {
        while self.tasks.try_join_next().is_some() {}
        // A task exits when its peer is no longer a member.
        self.queues.retain(|_, queue| !queue.is_closed());

        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, messages) = mpsc::channel(QUEUE);
            self.tasks.spawn(feed(self.dial.clone(), to, messages));
            queue
        });
        let _ = queue.try_send(message);
    }
}

async fn feed(dial: Arc<dyn Dial>, to: NodeId, mut messages: mpsc::Receiver<Bytes>) {
    let mut channel: Option<Channel> = None;
    while let Some(message) = messages.recv().await {
        let mut open = match channel.take() {
            Some(open) => open,
            None => match dial.open(to, Protocol::Gossip, GOSSIP).await {
                Ok(opened) => opened,
                Err(crate::DialError::Unknown(_)) => return,
                Err(_) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            },
        };

        if let Ok(Ok(())) = timeout(SEND_TIMEOUT, open.send(&message)).await {
            channel = Some(open);
        }
    }
}
