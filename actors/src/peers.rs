//! Keeps the table of members, and what the disk remembers of it, equal to the replicated membership: from this node's
//! own state where it holds the log, else asked of a voter.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use membership::features;
use net::{Dial, Method, NodeId, Protocol};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use store::{Revision, Storage};
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::certificate;
use crate::context::Context;
use crate::feed::{FEED_PATIENCE, Feed, News};
use crate::home::FEED;
use crate::joining::{peer, peers, removed};
use crate::rpc::{self, Settings};
use net::calls::{MEMBERS, MEMBERS_SINCE, SETTINGS};
use supervisor::{Error, Next, Rules, Work};

/// Asked again although nothing was heard.
const PERIOD: Duration = Duration::from_secs(30);

/// A node without a leader for so long asks the others too.
const LEFT_BEHIND: Duration = Duration::from_secs(10);

/// One question, patience and a slow network included.
const QUESTION_LIMIT: Duration = Duration::from_secs(25);

/// Until it is said again what the cluster could not be told: an election may be on.
const TELL_AGAIN: Duration = Duration::from_secs(1);

/// Saying how this node is set.
const SETTINGS_LIMIT: Duration = Duration::from_secs(5);

/// How long members are not written down again after they were, for each of them: a file holds all, and hundreds may join at once.
/// A node that restarts meanwhile hears the rest within a second.
const WRITTEN_PER_MEMBER: Duration = Duration::from_millis(30);

const _: () = assert!(FEED_PATIENCE.as_secs() < QUESTION_LIMIT.as_secs());

/// How the host treats [`Peers`].
pub fn rules() -> Rules<()> {
    Rules { name: "peers", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// See the file's head.
pub struct Peers {
    context: Arc<Context>,
    seen: Mutex<Revision>,
    /// When the disk was told last, and the revision it has.
    written: Mutex<Option<(Instant, Revision)>>,
}

impl Peers {
    /// Serves the node of this context.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, seen: Mutex::default(), written: Mutex::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        let view = self.context.view().await?;
        let own = self.holds_log().then(|| self.context.feed_of(&view)).flatten();
        if let Some(feed) = own.filter(|feed| feed.incarnation >= self.incarnation()) {
            let feed = self.publish(feed);
            let rest = self.write(&feed)?;
            let told = self.tell_settings(&feed).await & self.renew_certificate(&feed).await;
            // Who hears no leader for long may have been left behind by a recovery, which others know of.
            if self.context.raft.behind().is_none_or(|age| age < LEFT_BEHIND) {
                return Ok(if told { rest.map_or(Next::Done, Next::After) } else { Next::After(TELL_AGAIN) });
            }
        }
        let feed = self.publish(self.ask().await?);
        self.write(&feed)?;
        let told = self.tell_settings(&feed).await & self.renew_certificate(&feed).await;
        Ok(Next::After(if told { Duration::ZERO } else { TELL_AGAIN }))
    }

    /// The newest history of the cluster heard of; see `mesh recover`.
    fn incarnation(&self) -> u64 {
        self.context.feed.borrow().as_ref().map_or(0, |feed| feed.incarnation)
    }

    /// Whether the log reaches this node, so that its own state is as new as it gets.
    fn holds_log(&self) -> bool {
        let status = self.context.raft.status();
        let id = self.context.id();
        status.voters.contains(&id) || status.learners.contains(&id)
    }

    async fn ask(&self) -> Result<Feed, Error> {
        let mut last = Error::from("no voter is known");
        for voter in self.voters() {
            match timeout(QUESTION_LIMIT, self.ask_one(voter)).await {
                Ok(Ok(feed)) if feed.incarnation < self.incarnation() => {
                    last = format!("{voter} knows of no recovery yet").into();
                }
                Ok(Ok(feed)) => return Ok(feed),
                Ok(Err(error)) => last = error,
                Err(_) => last = format!("{voter} gave no answer").into(),
            }
            debug!(%voter, error = %last, "members not heard");
        }
        Err(last)
    }

    /// Asks for what is new; for all where nothing is known, something was missed, or the other runs a release that tells only all.
    async fn ask_one(&self, voter: NodeId) -> Result<Feed, Error> {
        let (seen, known) = (*self.seen.lock(), self.context.feed.borrow().clone());
        if let Some(known) = known.filter(|_| seen > Revision(0)) {
            let news: Result<News, Error> = self.question(voter, MEMBERS_SINCE, seen).await;
            match news.map(|news| news.onto(&known)) {
                Ok(Some(feed)) => return Ok(feed),
                Ok(None) => return self.question(voter, MEMBERS, Revision(0)).await,
                Err(error) => debug!(%voter, %error, "it tells no news"),
            }
        }
        self.question(voter, MEMBERS, seen).await
    }

    async fn question<T: DeserializeOwned>(&self, voter: NodeId, method: Method, seen: Revision) -> Result<T, Error> {
        let mut channel = self.context.endpoint.open(voter, Protocol::Rpc, method).await?;
        channel.send(&serde_json::to_vec(&seen)?).await?;
        channel.finish().await?;
        let answer = channel.receive().await?.ok_or("no answer")?;
        Ok(serde_json::from_slice(&answer)?)
    }

    fn voters(&self) -> Vec<NodeId> {
        let peers = self.context.peers.load();
        let voters = peers.voters().filter(|peer| peer.id != self.context.id());
        let mut voters: Vec<NodeId> = voters.map(|peer| peer.id).collect();
        // Not all nodes ask the same one first.
        let first = self.context.id().0 as usize % voters.len().max(1);
        voters.rotate_left(first);
        voters
    }

    /// Tells the node's other parts, where it is news. Returns what they have.
    fn publish(&self, mut feed: Feed) -> Arc<Feed> {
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
            warn!(%refused, "member not believed");
        }
        self.context.feed.send_replace(Some(feed.clone()));
        feed
    }

    /// Has the disk remember it, unless it has just been told of another. Returns how long that has to wait, if it has.
    fn write(&self, feed: &Feed) -> Result<Option<Duration>, Error> {
        if let Some((at, revision)) = *self.written.lock() {
            if revision == feed.revision {
                return Ok(None);
            }
            let pace = WRITTEN_PER_MEMBER * u32::try_from(feed.members.len()).unwrap_or(u32::MAX);
            if let Some(rest) = pace.checked_sub(at.elapsed()).filter(|rest| !rest.is_zero()) {
                return Ok(Some(rest));
            }
        }
        let home = &self.context.home;
        home.write(FEED, &serde_json::to_vec(feed)?)?;
        if let Some(mut known) = home.membership()? {
            let before = known.clone();
            (known.members, known.removed) = (peers(&feed.members), removed(feed));
            known.incarnation = feed.incarnation;
            if known != before {
                home.save_membership(&known)?;
            }
        }
        *self.written.lock() = Some((Instant::now(), feed.revision));
        Ok(None)
    }
}

impl Peers {
    /// Says how this node is set, where the cluster has it otherwise: after a restart with other settings or another
    /// release. What cannot be written now is said again soon, and must not keep the members from being heard; tells whether
    /// nothing is left to say.
    async fn tell_settings(&self, feed: &Feed) -> bool {
        let id = self.context.id();
        let Some(own) = feed.member(id) else { return true };
        let config = &self.context.config;
        let zone = Some(config.zone.clone()).filter(|zone| !zone.is_empty());
        let settings = Settings { zone, voter: config.voter, features: Some(features::NEWEST) };
        let known = feed.features.contains(&(id, features::NEWEST));
        if own.leaving || (known && settings.applied(own) == *own) {
            return true;
        }
        let told = timeout(SETTINGS_LIMIT, self.settle(&settings)).await;
        match &told {
            Ok(Ok(())) => info!(?settings, "told the cluster of other settings"),
            Ok(Err(error)) => warn!(%error, ?settings, "the cluster was not told of other settings"),
            Err(_) => warn!(?settings, "no voter took note of other settings"),
        }
        matches!(told, Ok(Ok(())))
    }

    /// Tells whether it is as it should be.
    async fn renew_certificate(&self, feed: &Feed) -> bool {
        let renewed = certificate::renew(&self.context, feed).await;
        renewed.inspect_err(|error| warn!(%error, "this node's certificate is not renewed yet")).is_ok()
    }

    async fn settle(&self, settings: &Settings) -> Result<(), Error> {
        // Proposals are taken from voters only.
        if self.context.raft.status().voters.contains(&self.context.id()) {
            return rpc::settle(&self.context, self.context.id(), settings.clone()).await;
        }
        let voter = self.voters().into_iter().next().ok_or("no voter is known")?;
        let mut channel = self.context.endpoint.open(voter, Protocol::Rpc, SETTINGS).await?;
        channel.send(&serde_json::to_vec(settings)?).await?;
        channel.finish().await?;
        channel.receive().await?.map(drop).ok_or_else(|| format!("{voter} did not take note").into())
    }
}

impl Work for Peers {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
