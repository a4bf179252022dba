//! Keeps the peer table and its copy on disk in sync with the replicated membership. A node that holds the Raft log
//! reads its own state. Other nodes follow gossip, and poll a voter when that is not enough.

mod poll;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use membership::settings::{SETTINGS, Settings, update_settings};
use membership_core::decisions::{Follower, Step};
use membership_core::features;
use net_cluster::{Endpoint, Gossip};
use node_base::data_dir::FEED;
use node_base::handles::feed::Feed;
use node_base::handles::network::{peer, peers, removed};
use node_base::handles::{LocalNode, Members, Store};
use node_base::requests::RequestError;
use parking_lot::Mutex;
use pki::certificate::Certificates;
use store::{Revision, Storage};
use supervisor::{Error, Mailbox, Next, Rules, Work};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use self::poll::{Poll, REQUEST_TIMEOUT};
use crate::store::lifecycle::{Lifecycle, SetRole};

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(30);

/// A node that has had no contact with a leader for this long asks the voters whether it is still in the Raft group.
const LEFT_BEHIND: Duration = Duration::from_secs(2);

/// Delay before retrying a failed write, which is usually due to an election.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay before a worker retries such a write. Hundreds may do so during an outage.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(20);

/// Timeout for publishing this node's settings.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between writes of the member files, per member. Each file lists all members, and hundreds may join
/// at once. A node that restarts in between catches up within a second.
const WRITE_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(30);

/// Returns the supervision settings for [`Peers`].
pub fn rules() -> Rules<()> {
    Rules { name: "peers", deadline: REQUEST_TIMEOUT * 3, resync: Some((PERIOD, vec![()])) }
}

/// The handles of [`Peers`].
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) certificates: Certificates,
    pub(crate) store_lifecycle: Mailbox<Lifecycle>,
    pub(crate) feed_sender: watch::Sender<Option<Arc<Feed>>>,
}

/// The next feed of a node that does not receive the log.
enum Update {
    Gossiped(Feed),
    Fetched(Feed),
    Unchanged(Arc<Feed>),
}

/// The actor that follows the membership feed.
pub struct Peers {
    handles: Handles,
    follower: Mutex<Follower>,
    /// Whether this instance of the actor has applied a feed to the rest of the node.
    has_published: AtomicBool,
    /// Time and revision of the last write to disk.
    written: Mutex<Option<(Instant, Revision)>>,
    /// Whether the last update of this node's settings or certificate failed.
    sync_failed: AtomicBool,
}

impl Peers {
    pub(crate) fn new(handles: Handles) -> Self {
        Self {
            handles,
            follower: Mutex::default(),
            has_published: AtomicBool::default(),
            written: Mutex::default(),
            sync_failed: AtomicBool::default(),
        }
    }

    /// Takes the next feed from this node's own state if it receives the Raft log, and otherwise waits for one from
    /// gossip or a voter. Then applies it.
    async fn refresh(&self) -> Result<Next, Error> {
        let view = self.handles.store.view().await?;
        let is_first = !self.has_published.load(Ordering::Relaxed);

        if self.holds_log()
            && let Some(feed) = self.handles.members.feed_of(&view)
            && feed.incarnation >= self.incarnation()
        {
            return self.follow_local_state(feed, is_first).await;
        }

        let update = tokio::select! {
            update = self.next_update(false) => update?,
            Some(feed) = self.sync_retry_is_due() => Update::Unchanged(feed),
            Err(error) = self.finish_deferred_write(), if !is_first => return Err(error),
        };
        self.adopt(update).await
    }

    /// Returns a newer feed from gossip or from a voter, or the current one if gossip will bring the next change.
    async fn next_update(&self, holds_log: bool) -> Result<Update, Error> {
        let Handles { members, endpoint, gossip, .. } = &self.handles;
        let mut decided = gossip.decided();

        // The poll begins when it is first awaited, and continues while unusable decisions arrive.
        let poll = Poll { members, endpoint, after: self.follower.lock().fetched(), holds_log };
        let mut polled = std::pin::pin!(poll.run());

        loop {
            let known = decided.borrow_and_update().clone();
            if let Some(feed) = members.feed.get() {
                // After a failed update, the poll paces the retries.
                let hears_voter = !holds_log && !self.sync_failed.load(Ordering::Relaxed) && gossip.hears_voter();
                let step = self.follower.lock().next(feed.roster(), feed.settings_hash(), known.latest(), hears_voter);
                match step {
                    Step::Adopt(roster) => return Ok(Update::Gossiped(feed.with_roster(roster))),
                    Step::Wait => return Ok(Update::Unchanged(feed)),
                    Step::Poll => {}
                }
            }

            // `gossip` owns the sender.
            tokio::select! {
                fetched = &mut polled => return Ok(Update::Fetched(fetched?)),
                _ = decided.changed() => {}
            }
        }
    }

    /// Applies the feed to this node, and schedules the next step.
    async fn adopt(&self, update: Update) -> Result<Next, Error> {
        let is_unchanged = matches!(update, Update::Unchanged(_));
        let feed = match update {
            Update::Unchanged(feed) => feed,
            Update::Fetched(feed) => self.publish_fetched(feed).await?,
            Update::Gossiped(feed) => {
                debug!(revision = feed.revision.0, "learned the membership by gossip");

                // The follower offers the same decisions only once.
                self.publish(feed).await.inspect_err(|_| *self.follower.lock() = Follower::default())?
            }
        };
        let write_delay = self.write(&feed)?;

        let is_synced = self.sync(&feed).await;
        let had_failed = self.sync_failed.swap(!is_synced, Ordering::Relaxed);

        if !is_synced {
            return Ok(Next::After(RETRY_DELAY));
        }
        // Unless there was nothing to do, run again at once to wait for the next feed.
        if is_unchanged && !had_failed {
            return Ok(write_delay.map_or(Next::Done, Next::After));
        }
        Ok(Next::After(Duration::ZERO))
    }

    /// Adopts the feed of this node's own state. If no leader has contacted this node for [`LEFT_BEHIND`], also asks
    /// gossip and the voters for a newer one.
    async fn follow_local_state(&self, local: Feed, is_first: bool) -> Result<Next, Error> {
        let feed = match self.newer_than(&local) {
            Some(published) => published,
            None => self.publish_fetched(local).await?,
        };
        let write_delay = self.write(&feed)?;
        let is_synced = self.sync(&feed).await;

        let behind = self.handles.store.raft.behind();
        if behind.is_none_or(|age| age < LEFT_BEHIND) {
            let mut delays = Vec::from_iter(write_delay);
            if is_first || behind.is_some() {
                delays.push(LEFT_BEHIND);
            }
            if !is_synced {
                delays.push(RETRY_DELAY);
            }
            return Ok(delays.into_iter().min().map_or(Next::Done, Next::After));
        }

        // Only the others know if this node was demoted while it was off, or left behind by a recovery.
        let update = tokio::select! {
            update = self.next_update(true) => update,
            () = self.leader_is_back() => return Ok(Next::After(Duration::ZERO)),
        };
        match update {
            Ok(update) => self.adopt(update).await,
            // Expected while there is no quorum.
            Err(_) => Ok(Next::After(LEFT_BEHIND)),
        }
    }

    /// Returns the known feed if it is newer than this node's own state, because the node is catching up or no longer
    /// receives the log.
    fn newer_than(&self, local: &Feed) -> Option<Arc<Feed>> {
        let published = self.handles.members.feed.get()?;
        let is_newer = published.incarnation == local.incarnation && published.revision > local.revision;

        (is_newer && self.handles.store.leading().is_none()).then_some(published)
    }

    /// After a failed update of the settings or the certificate, returns the same feed sooner than a long poll would.
    async fn sync_retry_is_due(&self) -> Option<Arc<Feed>> {
        if !self.sync_failed.load(Ordering::Relaxed) {
            return None;
        }

        sleep(SYNC_RETRY_DELAY).await;
        self.handles.members.feed.get()
    }

    async fn leader_is_back(&self) {
        while self.handles.store.raft.behind().is_some() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the latest known cluster incarnation; see `mesh recover`.
    fn incarnation(&self) -> u64 {
        self.handles.members.feed.borrow().as_ref().map_or(0, |feed| feed.incarnation)
    }

    /// Returns whether this node receives the Raft log, so that its own state is current.
    fn holds_log(&self) -> bool {
        let status = self.handles.store.raft.status();
        let id = self.handles.members.local_id;
        status.voters.contains(&id) || status.learners.contains(&id)
    }

    /// Publishes a feed that was read from a replica, and so has current settings.
    async fn publish_fetched(&self, feed: Feed) -> Result<Arc<Feed>, Error> {
        let revision = feed.revision;
        let published = self.publish(feed).await?;

        self.follower.lock().on_fetched(revision);
        Ok(published)
    }

    /// Publishes the feed to the rest of the node if it changed, and returns the published feed.
    async fn publish(&self, mut feed: Feed) -> Result<Arc<Feed>, Error> {
        self.handles.store_lifecycle.request(SetRole::of(&feed, self.handles.node.id())).await?;

        let revision = feed.revision;
        let is_first = !self.has_published.swap(true, Ordering::Relaxed);
        let previous = if is_first { None } else { self.handles.members.feed.get() };

        if let Some(previous) = &previous {
            // A newer revision alone is not a change.
            feed.revision = previous.revision;
            if **previous == feed {
                return Ok(previous.clone());
            }
        }

        let feed = Arc::new(Feed { revision, ..feed });
        self.update_transport(&feed, previous.as_deref());
        self.handles.feed_sender.send_replace(Some(feed.clone()));
        Ok(feed)
    }

    /// Updates the peer table and the router's topology.
    fn update_transport(&self, feed: &Feed, previous: Option<&Feed>) {
        let Handles { node, members, endpoint, .. } = &self.handles;

        let rejected = match previous.and_then(|previous| feed.changed_since(previous)) {
            Some(changed) => members.peers.amend(changed.into_iter().map(peer).collect()),
            None => members.peers.replace(peers(&feed.members), &removed(feed)),
        };
        for refused in rejected {
            warn!(%refused, "ignoring an invalid member");
        }

        endpoint.router().set_topology(node.joined_network.control(feed, node.id(), &node.config.relay));
    }

    /// Writes a feed that arrived too soon after the previous one. Otherwise it would wait for the next response, which
    /// never comes if the voters fail.
    async fn finish_deferred_write(&self) -> Result<(), Error> {
        let Some(feed) = self.handles.members.feed.get() else { return Ok(()) };
        while let Some(remaining) = self.write(&feed)? {
            sleep(remaining).await;
        }
        Ok(())
    }

    /// Writes the feed to disk unless the last write was too recent. In that case, returns how long to wait.
    fn write(&self, feed: &Feed) -> Result<Option<Duration>, Error> {
        if let Some((written_at, revision)) = *self.written.lock() {
            if revision == feed.revision {
                return Ok(None);
            }

            let pace = WRITE_INTERVAL_PER_MEMBER * u32::try_from(feed.members.len()).unwrap_or(u32::MAX);
            let remaining = pace.saturating_sub(written_at.elapsed());
            if !remaining.is_zero() {
                return Ok(Some(remaining));
            }
        }

        // The node must keep following the membership, which is about to change because of this disk.
        let members = &self.handles.members;
        if members.liveness.has_hung_disk(members.local_id) {
            return Ok(Some(SYNC_RETRY_DELAY));
        }

        // A disk that has only begun to hang must not block the runtime's other tasks.
        tokio::task::block_in_place(|| self.save(feed))?;

        *self.written.lock() = Some((Instant::now(), feed.revision));
        Ok(None)
    }

    /// Writes the feed, and updates the lists of members in `member.json`. Blocks.
    fn save(&self, feed: &Feed) -> Result<(), Error> {
        let data_dir = &self.handles.node.data_dir;
        data_dir.write(FEED, &serde_json::to_vec(feed)?)?;
        if let Some(mut membership) = data_dir.membership()? {
            let before = membership.clone();
            membership.members = peers(&feed.members);
            membership.removed = removed(feed);
            membership.incarnation = feed.incarnation;
            if membership != before {
                data_dir.save_membership(&membership)?;
            }
        }

        Ok(())
    }

    /// Updates this node's settings and its certificate. Returns whether both are current.
    async fn sync(&self, feed: &Feed) -> bool {
        let has_settings = self.sync_settings(feed).await;
        let has_certificate = self.renew_certificate(feed).await;
        has_settings && has_certificate
    }

    /// Publishes this node's settings if its member record differs, as after a restart with new settings or a new
    /// release. Returns whether the record is up to date. A failure is retried soon and must not block the membership
    /// feed.
    async fn sync_settings(&self, feed: &Feed) -> bool {
        let id = self.handles.members.local_id;
        let Some(member) = feed.member(id) else { return true };

        let config = &self.handles.node.config;
        let zone = Some(config.zone.clone()).filter(|zone| !zone.is_empty());
        let settings = Settings { zone, voter: config.voter, features: Some(features::NEWEST) };
        let is_level_recorded = feed.features.contains(&(id, features::NEWEST));
        if member.leaving || (is_level_recorded && settings.applied(member) == *member) {
            return true;
        }

        let result = timeout(SETTINGS_TIMEOUT, self.send_settings(&settings)).await;
        match &result {
            Ok(Ok(())) => info!(?settings, "updated this node's settings in the cluster"),
            Ok(Err(error)) => warn!(%error, ?settings, "failed to update this node's settings in the cluster"),
            Err(_) => warn!(?settings, "timed out updating this node's settings in the cluster"),
        }
        matches!(result, Ok(Ok(())))
    }

    /// Renews the node certificate if needed. Returns whether it is current.
    async fn renew_certificate(&self, feed: &Feed) -> bool {
        let renewed = self.handles.certificates.renew(&self.handles.node, feed).await;
        renewed.inspect_err(|error| warn!(%error, "failed to renew this node's certificate; retrying")).is_ok()
    }

    async fn send_settings(&self, settings: &Settings) -> Result<(), Error> {
        let Handles { store, members, endpoint, .. } = &self.handles;

        // Only voters may propose.
        if store.raft.status().voters.contains(&store.id()) {
            return update_settings(store, store.id(), settings.clone()).await;
        }

        let voter = *members.nearest_voters(endpoint).first().ok_or(RequestError::NoVoter)?;
        Ok(SETTINGS.call(endpoint, voter, settings).await?)
    }
}

impl Work for Peers {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
