//! Compares the voters' states every few minutes, and raises an alarm where one differs. What is compared and how is
//! [`membership::audit`]'s; this hashes, writes and tells.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use membership::{NodeId, audit};
use parking_lot::Mutex;
use ring::digest::{Context as Hash, SHA256};
use store::{Guard, Revision, Storage, View};
use tracing::error;

use crate::context::Context;
use supervisor::{Error, Next, Rules, Work};

/// Between two rounds. Hashing a state of 1 GB takes about a second of one core.
const PERIOD: Duration = Duration::from_secs(300);

/// How the host treats [`Audit`].
pub(crate) const RULES: Rules<()> = Rules { name: "audit", deadline: Duration::from_secs(120), resync: None };

/// See the file's head.
pub(crate) struct Audit {
    context: Arc<Context>,
    /// When this node began a round, or to lead.
    since: Mutex<Option<Instant>>,
    /// What was told last.
    told: Mutex<Revision>,
}

impl Audit {
    /// Serves the node of this context.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, since: Mutex::default(), told: Mutex::default() }
    }

    async fn step(&self) -> Result<Next, Error> {
        let (id, voters) = (self.context.id(), self.context.raft.status().voters);
        if !voters.contains(&id) || voters.len() < 2 {
            self.context.counts.differing.store(0, Ordering::Relaxed);
            return Ok(Next::Done);
        }
        if let Some(revision) = audit::due(&self.context.view().await?, id) {
            self.answer(revision).await?;
        }
        self.tell(&self.context.view().await?, &voters);
        self.begin().await
    }

    async fn answer(&self, revision: Revision) -> Result<(), Error> {
        // Where the window no longer reaches back, the next round finds this node in time.
        let Some(view) = self.context.raft.as_of(revision) else { return Ok(()) };
        let hash = tokio::task::spawn_blocking(move || hash(&view)).await?;
        self.context.write(Vec::new(), vec![audit::answer(self.context.id(), revision, hash)]).await
    }

    fn tell(&self, view: &View, voters: &std::collections::BTreeSet<NodeId>) {
        let Some(found) = audit::compare(view, voters) else { return };
        let differing = u64::try_from(found.others.len()).unwrap_or(u64::MAX);
        self.context.counts.differing.store(differing, Ordering::Relaxed);
        let news = std::mem::replace(&mut *self.told.lock(), found.revision) != found.revision;
        if news && differing > 0 {
            let peers = self.context.peers.load();
            let name = |id: &NodeId| peers.get(*id).map_or(id.to_string(), |peer| peer.name.clone());
            let nodes: Vec<_> = found.others.iter().map(name).collect();
            error!(?nodes, revision = found.revision.0, "the state of these voters differs from that of the others");
        }
    }

    /// The leader begins the next round when it is time.
    async fn begin(&self) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            *self.since.lock() = None;
            return Ok(Next::Done);
        };
        let since = *self.since.lock().get_or_insert_with(Instant::now);
        if let Some(rest) = PERIOD.checked_sub(since.elapsed()).filter(|rest| !rest.is_zero()) {
            return Ok(Next::After(rest));
        }
        self.context.write(vec![Guard::Term(term)], vec![audit::begin(rand::random())]).await?;
        *self.since.lock() = Some(Instant::now());
        Ok(Next::After(PERIOD))
    }
}

fn hash(view: &View) -> String {
    let mut hash = Hash::new(&SHA256);
    audit::feed(view, |bytes| hash.update(bytes));
    hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Work for Audit {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.step())
    }
}
