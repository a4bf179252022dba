//! The consistency check: compares hashes of the voters' state periodically and logs an error if they differ. The
//! `membership-core` crate defines what is compared.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use membership_core::{NodeId, consistency_check};
use node_base::handles::counters::Counts;
use node_base::handles::{Members, Store};
use parking_lot::Mutex;
use ring::digest::{Context as Hash, SHA256};
use store::{Guard, Revision, Storage, View};
use supervisor::{Error, Next, Rules, Work};
use tracing::error;

/// Interval between rounds for each [`BYTES_PER_PERIOD`] of state. Hashing 1 GB takes about one second of CPU time.
const PERIOD: Duration = Duration::from_secs(300);

const BYTES_PER_PERIOD: u64 = 8 << 20;

const PERIOD_MAX: Duration = Duration::from_secs(6 * 3600);

/// The hashing speed of a slow machine.
const SLOW_HASH_BYTES_PER_SECOND: f64 = 200e6;

/// The longest wait before hashing, which leaves half of the actor's deadline.
const TURN_MAX: Duration = Duration::from_secs(60);

/// Supervision settings for [`ConsistencyCheck`].
pub(crate) const RULES: Rules<()> = Rules { name: "audit", deadline: Duration::from_secs(120), resync: None };

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) counts: Arc<Counts>,
}

/// The actor that hashes the state, records the hash and reports mismatches.
pub(crate) struct ConsistencyCheck {
    store: Store,
    members: Members,
    counts: Arc<Counts>,
    /// When this node started the last round or became the leader.
    since: Mutex<Option<Instant>>,
    /// Revision of the last round that was reported.
    last_reported: Mutex<Revision>,
}

impl ConsistencyCheck {
    pub(crate) fn new(Handles { store, members, counts }: Handles) -> Self {
        Self { store, members, counts, since: Mutex::default(), last_reported: Mutex::default() }
    }

    /// Records this voter's hash if a round asks for it, compares the hashes, and on the leader starts the next round.
    /// Does nothing unless this node is one of several voters.
    async fn step(&self) -> Result<Next, Error> {
        let id = self.store.id();
        let voters = self.store.raft.status().voters;
        if !voters.contains(&id) || voters.len() < 2 {
            self.counts.differing.store(0, Ordering::Relaxed);
            return Ok(Next::Done);
        }

        if let Some(revision) = consistency_check::due(&self.store.view().await?, id) {
            let rank = voters.range(..id).count();
            self.record_hash(revision, rank).await?;
        }

        self.report(&self.store.view().await?, &voters);
        self.begin_round().await
    }

    /// Hashes the state as of `revision`, and stores the hash. `rank` is this node's position among the voters.
    async fn record_hash(&self, revision: Revision, rank: usize) -> Result<(), Error> {
        // Skip the round if its revision has left the history window. The next round covers this node.
        let Some(view) = self.store.raft.as_of(revision) else { return Ok(()) };

        // The view is taken before this wait, during which the revision could leave that window.
        tokio::time::sleep(hash_delay(rank, view.bytes())).await;

        let hash = tokio::task::spawn_blocking(move || hash(&view)).await?;
        self.store.write(Vec::new(), vec![consistency_check::record_hash(self.store.id(), revision, hash)]).await
    }

    fn report(&self, view: &View, voters: &std::collections::BTreeSet<NodeId>) {
        let Some(comparison) = consistency_check::compare(view, voters) else { return };
        let differing = u64::try_from(comparison.others.len()).unwrap_or(u64::MAX);
        self.counts.differing.store(differing, Ordering::Relaxed);

        let is_new = std::mem::replace(&mut *self.last_reported.lock(), comparison.revision) != comparison.revision;
        if is_new && differing > 0 {
            let peers = self.members.peers.load();
            let name = |id: &NodeId| peers.get(*id).map_or(id.to_string(), |peer| peer.name.clone());
            let nodes: Vec<_> = comparison.others.iter().map(name).collect();
            error!(
                ?nodes,
                revision = comparison.revision.0,
                "consistency check failed: the state of these voters differs from the other voters"
            );
        }
    }

    /// Starts the next round if this node is the leader and the round is due.
    async fn begin_round(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else {
            *self.since.lock() = None;
            return Ok(Next::Done);
        };

        let period = clock::scan_period(PERIOD, PERIOD_MAX, self.store.view().await?.bytes(), BYTES_PER_PERIOD);
        let since = *self.since.lock().get_or_insert_with(Instant::now);
        let remaining = period.saturating_sub(since.elapsed());
        if !remaining.is_zero() {
            return Ok(Next::After(remaining));
        }

        self.store.write(vec![Guard::Term(term)], vec![consistency_check::begin(rand::random())]).await?;
        *self.since.lock() = Some(Instant::now());
        Ok(Next::After(period))
    }
}

/// Returns how long a voter waits for those before it, so that they do not all hash at once.
fn hash_delay(rank: usize, state_bytes: u64) -> Duration {
    Duration::from_secs_f64(rank as f64 * state_bytes as f64 / SLOW_HASH_BYTES_PER_SECOND).min(TURN_MAX)
}

fn hash(view: &View) -> String {
    let mut hash = Hash::new(&SHA256);
    consistency_check::hash_state(view, |bytes| hash.update(bytes));
    hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Work for ConsistencyCheck {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.step())
    }
}
