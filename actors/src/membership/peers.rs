//! Keeps the peer table and its copy on disk in sync with the replicated membership. A node that holds the Raft log
//! reads its own state; other nodes long-poll a voter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use membership::{Role, features};
use net_cluster::calls::{MEMBERS, MEMBERS_SINCE, SETTINGS};
use net_cluster::{Dial, Method, NodeId, Protocol};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use store::{Revision, Storage};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::context::Context;
use crate::context::feed::{Feed, FeedUpdate};
use crate::data_dir::FEED;
use crate::membership::feed_server::LONG_POLL_TIMEOUT;
use crate::membership::join::{peer, peers, removed};
use crate::membership::settings::{Settings, update_settings};
use crate::pki::certificate;

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(30);

/// A node that has had no contact with a leader for this long asks the voters whether it is still in the Raft group.
const LEFT_BEHIND: Duration = Duration::from_secs(2);

/// Timeout of one request, covering the long poll and a slow network.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(65);

/// Delay before retrying a failed write, which is usually due to an election.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay before a worker retries such a write. Hundreds may do so during an outage.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(20);

/// Timeout for publishing this node's settings.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between writes of the member files, per member. Each file lists all members, and hundreds may join
/// at once. A node that restarts in between catches up within a second.
const WRITE_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(30);

const _: () = assert!(LONG_POLL_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs());

/// Returns the supervision settings for [`Peers`].
pub fn rules() -> Rules<()> {
    Rules { name: "peers", deadline: REQUEST_TIMEOUT * 3, resync: Some((PERIOD, vec![()])) }
}

/// Tells the Raft node whether it belongs to the group, which its own log may not show.
pub(crate) fn report_role(raft: &consensus::Node, feed: &Feed) {
    raft.set_in_group(feed.member(raft.id()).is_some_and(|member| member.role != Role::Worker), feed.revision);
}

/// The actor that follows the membership feed.
pub struct Peers {
    context: Arc<Context>,
    seen: Mutex<Revision>,
    /// Time and revision of the last write to disk.
    written: Mutex<Option<(Instant, Revision)>>,
    /// Whether the last update of this node's settings or certificate failed.
    sync_failed: AtomicBool,
}

impl Peers {
    /// Creates the actor.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, seen: Mutex::default(), written: Mutex::default(), sync_failed: AtomicBool::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        let (view, is_first) = (self.context.view().await?, *self.seen.lock() == Revision(0));
        let own = self.holds_log().then(|| self.context.feed_of(&view)).flatten();
        let feed = if let Some(feed) = own.filter(|feed| feed.incarnation >= self.incarnation()) {
            let feed = self.newer_than(&feed).unwrap_or_else(|| self.publish(feed));
            let remaining = self.write(&feed)?;
            let synced = self.sync_settings(&feed).await & self.renew_certificate(&feed).await;
            // Only the voters know if this node was demoted while it was off, or left behind by a recovery.
            let behind = self.context.raft.behind();
            if behind.is_none_or(|age| age < LEFT_BEHIND) {
                let recheck = (is_first || behind.is_some()).then_some(LEFT_BEHIND);
                let pauses = [remaining, recheck, (!synced).then_some(RETRY_DELAY)];
                return Ok(pauses.into_iter().flatten().min().map_or(Next::Done, Next::After));
            }
            let fetched = tokio::select! {
                fetched = self.fetch(feed.revision) => fetched,
                () = self.leader_is_back() => return Ok(Next::After(Duration::ZERO)),
            };
            match fetched {
                Ok(feed) => feed,
                // Expected while there is no quorum.
                Err(_) => return Ok(Next::After(LEFT_BEHIND)),
            }
        } else {
            tokio::select! {
                fetched = self.fetch(Revision(0)) => fetched?,
                Some(feed) = self.sync_retry_is_due() => feed,
                Err(error) = self.finish_deferred_write(), if !is_first => return Err(error),
            }
        };
        let feed = self.publish(feed);
        self.write(&feed)?;
        let synced = self.sync_settings(&feed).await & self.renew_certificate(&feed).await;
        self.sync_failed.store(!synced, Ordering::Relaxed);
        Ok(Next::After(if synced { Duration::ZERO } else { RETRY_DELAY }))
    }

    /// Returns the known feed if it is newer than this node's own state, because the node is catching up or no longer
    /// receives the log.
    fn newer_than(&self, own: &Feed) -> Option<Arc<Feed>> {
        let is_newer = |known: &Arc<Feed>| known.incarnation == own.incarnation && known.revision > own.revision;
        self.context.feed.borrow().clone().filter(|known| is_newer(known) && self.context.leading().is_none())
    }

    /// After a failed update of the settings or the certificate, returns the same feed sooner than a long poll would.
    async fn sync_retry_is_due(&self) -> Option<Feed> {
        if !self.sync_failed.load(Ordering::Relaxed) {
            return None;
        }

        sleep(SYNC_RETRY_DELAY).await;
        let revision = *self.seen.lock();
        self.context.feed.borrow().as_deref().map(|feed| Feed { revision, ..feed.clone() })
    }

    async fn leader_is_back(&self) {
        while self.context.raft.behind().is_some() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the latest known cluster incarnation; see `mesh recover`.
    fn incarnation(&self) -> u64 {
        self.context.feed.borrow().as_ref().map_or(0, |feed| feed.incarnation)
    }

    /// Returns whether this node receives the Raft log, so that its own state is current.
    fn holds_log(&self) -> bool {
        let status = self.context.raft.status();
        let id = self.context.id();
        status.voters.contains(&id) || status.learners.contains(&id)
    }

    /// Queries the voters in turn until one returns a feed of at least this revision.
    async fn fetch(&self, at_least: Revision) -> Result<Feed, Error> {
        let mut last = Error::from("no voter is known");
        for voter in self.context.nearest_voters() {
            match timeout(REQUEST_TIMEOUT, self.fetch_from(voter)).await {
                Ok(Ok(feed)) if feed.incarnation < self.incarnation() => {
                    last = format!("{voter} does not know about the recovery yet").into();
                }
                Ok(Ok(feed)) if feed.revision < at_least => last = format!("{voter} is behind this node").into(),
                Ok(Ok(feed)) => return Ok(feed),
                Ok(Err(error)) => last = error,
                Err(_) => last = format!("{voter} did not respond").into(),
            }
            debug!(%voter, error = %last, "failed to fetch the membership feed");
        }
        Err(last)
    }

    /// Requests an incremental update. Falls back to the full feed if there is no base, an update was missed, or the
    /// voter's release has no incremental updates.
    async fn fetch_from(&self, voter: NodeId) -> Result<Feed, Error> {
        let (seen, known) = (*self.seen.lock(), self.context.feed.borrow().clone());
        if let Some(known) = known.filter(|_| seen > Revision(0)) {
            let update: Result<FeedUpdate, Error> = self.request(voter, MEMBERS_SINCE, seen).await;
            match update.map(|update| update.apply_to(&known)) {
                Ok(Some(feed)) => return Ok(feed),
                Ok(None) => return self.request(voter, MEMBERS, Revision(0)).await,
                Err(error) => debug!(%voter, %error, "failed to fetch an incremental membership update"),
            }
        }
        self.request(voter, MEMBERS, seen).await
    }

    async fn request<T: DeserializeOwned>(&self, voter: NodeId, method: Method, seen: Revision) -> Result<T, Error> {
        let mut channel = self.context.endpoint.open(voter, Protocol::Rpc, method).await?;
        channel.send(&serde_json::to_vec(&seen)?).await?;
        channel.finish().await?;
        let response = channel.receive().await?.ok_or("the voter sent no response")?;
        Ok(serde_json::from_slice(&response)?)
    }

    /// Publishes the feed to the rest of the node if it changed, and returns the published feed.
    fn publish(&self, mut feed: Feed) -> Arc<Feed> {
        report_role(&self.context.raft, &feed);
        let revision = feed.revision;
        let is_first = std::mem::replace(&mut *self.seen.lock(), revision) == Revision(0);
        let known = self.context.feed.borrow().clone().filter(|_| !is_first);
        feed.revision = known.as_ref().map_or(revision, |known| known.revision);
        if let Some(known) = known.as_ref().filter(|known| ***known == feed) {
            return known.clone();
        }
        let feed = Arc::new(Feed { revision, ..feed });
        let refused = match known.and_then(|known| feed.changed_since(&known)) {
            Some(changed) => self.context.peers.amend(changed.into_iter().map(peer).collect()),
            None => self.context.peers.replace(peers(&feed.members), &removed(&feed)),
        };
        for refused in refused {
            warn!(%refused, "ignoring an invalid member");
        }
        self.context.endpoint.router().set_topology(self.context.joined_network.control(
            &feed,
            self.context.id(),
            &self.context.config.relay,
        ));
        self.context.feed.send_replace(Some(feed.clone()));
        feed
    }

    /// Writes a feed that arrived too soon after the previous one. Otherwise it would wait for the next response, which
    /// never comes if the voters fail.
    async fn finish_deferred_write(&self) -> Result<(), Error> {
        let Some(feed) = self.context.feed.borrow().clone() else { return Ok(()) };
        while let Some(remaining) = self.write(&feed)? {
            sleep(remaining).await;
        }
        Ok(())
    }

    /// Writes the feed to disk unless the last write was too recent. In that case, returns how long to wait.
    fn write(&self, feed: &Feed) -> Result<Option<Duration>, Error> {
        if let Some((at, revision)) = *self.written.lock() {
            if revision == feed.revision {
                return Ok(None);
            }
            let pace = WRITE_INTERVAL_PER_MEMBER * u32::try_from(feed.members.len()).unwrap_or(u32::MAX);
            if let Some(remaining) = pace.checked_sub(at.elapsed()).filter(|remaining| !remaining.is_zero()) {
                return Ok(Some(remaining));
            }
        }
        let data_dir = &self.context.data_dir;
        data_dir.write(FEED, &serde_json::to_vec(feed)?)?;
        if let Some(mut known) = data_dir.membership()? {
            let before = known.clone();
            (known.members, known.removed) = (peers(&feed.members), removed(feed));
            known.incarnation = feed.incarnation;
            if known != before {
                data_dir.save_membership(&known)?;
            }
        }
        *self.written.lock() = Some((Instant::now(), feed.revision));
        Ok(None)
    }
}

impl Peers {
    /// Publishes this node's settings if its member record differs, as after a restart with new settings or a new
    /// release. Returns whether the record is up to date. A failure is retried soon and must not block the membership
    /// feed.
    async fn sync_settings(&self, feed: &Feed) -> bool {
        let id = self.context.id();
        let Some(own) = feed.member(id) else { return true };
        let config = &self.context.config;
        let zone = Some(config.zone.clone()).filter(|zone| !zone.is_empty());
        let settings = Settings { zone, voter: config.voter, features: Some(features::NEWEST) };
        let known = feed.features.contains(&(id, features::NEWEST));
        if own.leaving || (known && settings.applied(own) == *own) {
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
        let renewed = certificate::renew(&self.context, feed).await;
        renewed.inspect_err(|error| warn!(%error, "failed to renew this node's certificate; retrying")).is_ok()
    }

    async fn send_settings(&self, settings: &Settings) -> Result<(), Error> {
        // Only voters may propose.
        if self.context.raft.status().voters.contains(&self.context.id()) {
            return update_settings(&self.context, self.context.id(), settings.clone()).await;
        }
        let voter = self.context.nearest_voters().into_iter().next().ok_or("no voter is known")?;
        let mut channel = self.context.endpoint.open(voter, Protocol::Rpc, SETTINGS).await?;
        channel.send(&serde_json::to_vec(settings)?).await?;
        channel.finish().await?;
        channel.receive().await?.map(drop).ok_or_else(|| format!("{voter} did not confirm the update").into())
    }
}

impl Work for Peers {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
