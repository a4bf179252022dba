//! openraft's state machine, implemented on [`store::State`].
//!
//! Entries are applied in batches. Each batch is published to watchers, then becomes the new [`View`], then wakes
//! waiting readers, and finally completes its proposals. Watchers are notified before the view is readable, as
//! [`store::Storage`] guarantees.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::{Stream, TryStreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::RwLock;
use prometheus_client::metrics::histogram::Histogram;
use store::{Command, State, View, WatchHub};
use tokio::sync::{Notify, watch};

use crate::disk::commit_mark;
use crate::disk::snapshot::{Builder, SnapshotData, Snapshots};
use crate::types::{Applied, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// Maximum entries applied between publications. It bounds how long readers wait for the first entry of a long batch.
const BATCH: usize = 256;

/// The position of this node's applied state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of the last applied entry.
    pub term: u64,
}

/// State that the machine shares with this node's readers and watchers.
#[derive(Debug)]
pub(crate) struct Published {
    view: RwLock<View>,
    pub(crate) hub: WatchHub,
    pub(crate) progress: watch::Sender<Progress>,
    /// Wakes [`commit_mark::run`].
    pub(crate) needs_commit_mark: Notify,
}

impl Published {
    pub(crate) fn new(state: &State) -> Self {
        Self {
            view: RwLock::new(state.view()),
            hub: WatchHub::new(state),
            progress: watch::Sender::default(),
            needs_commit_mark: Notify::new(),
        }
    }

    /// Returns the latest applied state.
    pub(crate) fn view(&self) -> View {
        self.view.read().clone()
    }
}

/// Applies committed entries. Owned by openraft.
pub(crate) struct StateMachine {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    published: Arc<Published>,
    snapshots: Snapshots,
    /// Apply latency.
    applies: Histogram,
}

/// Effects of applied entries that are not published yet.
#[derive(Default)]
struct Pending {
    events: Vec<store::Batch>,
    responses: Vec<(ApplyResponder<TypeConfig>, Applied)>,
    entries: usize,
}

impl StateMachine {
    pub(crate) fn new(published: Arc<Published>, snapshots: Snapshots, applies: Histogram) -> Self {
        Self {
            state: State::default(),
            last: None,
            membership: StoredMembership::default(),
            published,
            snapshots,
            applies,
        }
    }

    /// Returns a cheap, structurally shared copy of the state.
    pub(crate) fn state(&self) -> State {
        self.state.clone()
    }

    fn apply_one(&mut self, entry: Entry, pending: &mut Pending) -> io::Result<Applied> {
        let position = store::Entry { index: entry.log_id.index, term: *entry.log_id.leader_id };
        let outcome = match entry.payload {
            EntryPayload::Normal(proposal) => {
                let command: Command = store::wire::decode_command(&proposal.0).map_err(io::Error::other)?;
                let applied = self.state.apply(position, &command);
                if !applied.events.is_empty() {
                    pending.events.push(applied.events);
                }
                Some(applied.outcome)
            }
            EntryPayload::Blank => {
                self.state.advance(position);
                None
            }
            EntryPayload::Membership(membership) => {
                self.state.advance(position);
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                None
            }
        };

        self.last = Some(entry.log_id);
        pending.entries += 1;
        Ok(Applied(outcome))
    }

    fn publish(&self, pending: &mut Pending) {
        let mut changes = pending.events.iter().flat_map(|events| events.iter());
        if changes.any(|event| commit_mark::is_needed_after_restart(event)) {
            self.published.needs_commit_mark.notify_one();
        }

        for events in pending.events.drain(..) {
            self.published.hub.publish(&events);
        }

        // The view comes first: a reader that the progress wakes must find the entry in it.
        *self.published.view.write() = self.state.view();
        self.publish_progress();

        for (responder, applied) in pending.responses.drain(..) {
            responder.send(applied);
        }
        pending.entries = 0;
    }

    fn publish_progress(&self) {
        let progress = self.last.map_or_else(Progress::default, |id| Progress { index: id.index, term: *id.leader_id });
        self.published.progress.send_replace(progress);
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() }
    }

    fn builder(&self) -> Builder {
        Builder { snapshots: self.snapshots.clone(), meta: self.meta(), state: self.state.snapshot() }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let began = Instant::now();
        let mut pending = Pending::default();

        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = self.apply_one(entry, &mut pending)?;
            if let Some(responder) = responder {
                pending.responses.push((responder, applied));
            }

            if pending.entries == BATCH {
                self.publish(&mut pending);
                // The stream of entries is always ready, so a long replay would otherwise hold this runtime thread.
                tokio::task::yield_now().await;
            }
        }

        self.publish(&mut pending);
        self.applies.observe(began.elapsed().as_secs_f64());
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Builder> {
        Some(self.builder())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let state = self.snapshots.install(meta, snapshot).await?;
        self.state = state;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();

        // A snapshot skips entries, so the watch history cannot continue from the old state.
        self.published.hub.reset(&self.state);
        *self.published.view.write() = self.state.view();
        self.publish_progress();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotData>>> {
        Ok(self.snapshots.current())
    }
}
