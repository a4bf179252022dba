//! The actor that owns this node's chitchat instance, and keeps it equal to the verified entries.
//!
//! Chitchat cannot undo a merge, drop a node or change its interval. The instance is therefore rebuilt after an invalid
//! message, a removal or a CA rotation, and when the cluster has doubled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{ChitchatMessage, NodeState};
use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::warn;

use super::entry::{Entry, InvalidEntry, NO_VERSION, SignedDecisions};
use super::instance::{self, Instance, Stopped};
use super::message::{self, Author, DIGEST_BYTES_PER_MEMBER, MESSAGE_BYTES_MAX};
use super::{Gossip, Record};
use crate::codec::Malformed;
use crate::{KeyFingerprint, NodeId, Role};

/// The most members whose records are gossiped. A message must hold the digest and one of chitchat's 16 KiB blocks.
pub const MEMBERS_MAX: usize = 1150;

const _: () = assert!(MEMBERS_MAX * DIGEST_BYTES_PER_MEMBER + (17 << 10) <= MESSAGE_BYTES_MAX);

/// Changes are pushed, so rounds are only a safety net. They slow down as digests grow, which keeps their traffic
/// constant.
const ROUND_INTERVAL_PER_MEMBER: Duration = Duration::from_secs(30);

/// How long a member is ignored after an invalid message. It bounds the rebuilds that one member can cause.
pub(super) const BAN: Duration = Duration::from_secs(60);

/// Capacity of the mailbox. A link waits for room, and has at most two requests in it.
const QUEUE: usize = 16;

/// How links reach the server. It outlasts the actor's restarts.
#[derive(Debug)]
pub(super) struct Mailbox {
    sender: mpsc::Sender<Request>,
    receiver: Mutex<mpsc::Receiver<Request>>,
    /// Signals that the instance has a new entry or author.
    pub(super) changes: watch::Sender<()>,
    /// Wakes one link for an idle round.
    pub(super) rounds: Arc<Notify>,
}

/// A message of `neighbor` to process, or `None` to begin an exchange with it.
#[derive(Debug)]
struct Request {
    neighbor: NodeId,
    message: Option<Bytes>,
    respond: oneshot::Sender<Outcome>,
}

/// The result of a request.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The message to send to the neighbor.
    pub(super) message: Option<Bytes>,
    /// Whether the neighbor has answered an exchange that this node began.
    pub(super) is_answer: bool,
    /// See [`message::Received::has_decisions`].
    pub(super) has_decisions: Option<bool>,
}

impl Mailbox {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE);
        Self { sender, receiver: receiver.into(), changes: watch::Sender::default(), rounds: Arc::default() }
    }

    /// Returns `None` if the neighbor is banned or the server has failed.
    pub(super) async fn request(&self, neighbor: NodeId, message: Option<Bytes>) -> Option<Outcome> {
        let (respond, response) = oneshot::channel();
        self.sender.send(Request { neighbor, message, respond }).await.ok()?;
        response.await.ok()
    }
}

/// Why a neighbor's message was rejected. No honest member sends one, because each verifies before it forwards.
#[derive(Debug, thiserror::Error)]
enum InvalidMessage {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Entry(#[from] InvalidEntry),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// An author that the instance should track.
struct DesiredAuthor {
    key: KeyFingerprint,
    entry: Option<Entry>,
}

/// An author that the instance tracks, with the last version that was verified.
struct TrackedAuthor {
    key: KeyFingerprint,
    version: u64,
}

struct Server<'a> {
    gossip: &'a Gossip,
    instance: Instance,
    authors: BTreeMap<Author, TrackedAuthor>,
    /// The number of authors for which the instance's interval was chosen.
    capacity: usize,
}

impl Gossip {
    /// Runs this node's chitchat instance.
    ///
    /// # Panics
    /// Panics if chitchat has, for its supervisor to restart it. A neighbor's message cannot cause that.
    pub async fn run(self: Arc<Self>) {
        let Err(error) = self.serve_requests().await;
        panic!("{error}");
    }

    /// Serves the links' requests one at a time, and keeps the instance up to date. Returns only if chitchat stops.
    async fn serve_requests(&self) -> Result<std::convert::Infallible, Stopped> {
        let mut requests = self.server.receiver.lock().await;
        let mut members = self.peers.changes();
        let mut records = self.records();
        let mut decided = self.decided();

        let mut banned: BTreeMap<NodeId, Instant> = BTreeMap::new();
        let mut server = Server::start(self).await?;

        loop {
            // `self` owns all senders. Changes come first, so that a digest is never older than the request for it.
            let request = tokio::select! {
                biased;
                _ = members.changed() => None,
                _ = records.changed() => None,
                _ = decided.changed() => None,
                request = requests.recv() => request,
            };
            let Some(Request { neighbor, message, respond }) = request else {
                server.update().await?;
                continue;
            };

            banned.retain(|_, since| since.elapsed() < BAN);
            if banned.contains_key(&neighbor) {
                // Dropping `respond` makes the link fail.
                continue;
            }

            let outcome = match message {
                Some(message) => server.process(&message).await,
                None => Ok(Outcome { message: Some(server.instance.begin().await?), ..Outcome::default() }),
            };
            match outcome {
                // The link may have closed.
                Ok(outcome) => _ = respond.send(outcome),
                Err(error) => {
                    warn!(%error, member = %neighbor, "received invalid gossip; ignoring that member for {BAN:?}");
                    banned.insert(neighbor, Instant::now());
                    server = Server::start(self).await?;
                }
            }
        }
    }

    /// Returns the authors that the instance should track: the members and the cluster's CA. Also drops the records of
    /// former members.
    fn desired_authors(&self) -> BTreeMap<Author, DesiredAuthor> {
        self.forget_former_members();
        let records = self.records.borrow().clone();
        let decided = self.decided.borrow().clone();

        // Every member leaves out the same workers if there are too many.
        let peers = self.peers.load();
        let replicas = peers.iter().filter(|peer| peer.role != Role::Worker);
        let workers = peers.iter().filter(|peer| peer.role == Role::Worker);
        let members = replicas.chain(workers).take(MEMBERS_MAX).map(|peer| (peer.id, peer.key));

        // Chitchat always tracks its own node.
        let mut authors = BTreeMap::new();
        for (id, key) in members.chain([(self.identity.id(), self.identity.fingerprint())]) {
            let entry = records.get(&id).map(|record| record.entry.clone());
            authors.insert(Author::Member(id), DesiredAuthor { key, entry });
        }

        if let Some(key) = decided.authority {
            let entry = decided.latest.map(|signed| signed.entry.clone());
            authors.insert(Author::cluster(key), DesiredAuthor { key, entry });
        }
        authors
    }

    /// Verifies what chitchat has merged for one author, and stores it.
    fn accept(&self, author: Author, key: KeyFingerprint, node: &NodeState) -> Result<(), InvalidEntry> {
        let text = instance::entry_text(node).ok_or(InvalidEntry::WrongVersion)?;
        let check_version =
            |entry: &Entry| if entry.version == node.max_version() { Ok(()) } else { Err(InvalidEntry::WrongVersion) };

        match author {
            Author::Member(id) => {
                let record = Record::verify(text, |named| (named == id).then_some(key))?;
                check_version(&record.entry)?;
                self.merge_record(Arc::new(record));
            }
            Author::Cluster(_) => {
                let signed = SignedDecisions::verify(text)?;
                if signed.signer != key {
                    return Err(InvalidEntry::Forged);
                }
                check_version(&signed.entry)?;
                self.merge_decisions(signed);
            }
        }
        Ok(())
    }
}

impl<'a> Server<'a> {
    async fn start(gossip: &'a Gossip) -> Result<Self, Stopped> {
        let desired = gossip.desired_authors();
        let capacity = desired.len().next_power_of_two();
        let interval = ROUND_INTERVAL_PER_MEMBER * capacity as u32;
        let instance = Instance::start(gossip.identity.id(), interval, gossip.server.rounds.clone()).await?;

        let mut server = Self { gossip, instance, authors: BTreeMap::new(), capacity };
        server.load(desired).await;
        Ok(server)
    }

    /// Follows a change of the members or of this node's own entries.
    async fn update(&mut self) -> Result<(), Stopped> {
        let desired = self.gossip.desired_authors();
        let has_former_author = self.authors.keys().any(|author| !desired.contains_key(author));

        if has_former_author || desired.len() > self.capacity {
            *self = Self::start(self.gossip).await?;
        } else {
            self.load(desired).await;
        }
        Ok(())
    }

    /// Gives the instance the authors that it lacks, and the entries that are newer than its own.
    async fn load(&mut self, desired: BTreeMap<Author, DesiredAuthor>) {
        let mut state = self.instance.state().await;

        for (author, DesiredAuthor { key, entry }) in desired {
            let version = entry.as_ref().map_or(NO_VERSION, |entry| entry.version);
            if self.authors.get(&author).is_none_or(|tracked| tracked.version < version) {
                instance::set_entry(&mut state, author, entry.as_ref());
                self.authors.insert(author, TrackedAuthor { key, version });
                self.gossip.server.changes.send_replace(());
            }
        }
    }

    /// Merges a neighbor's message and verifies what it changed. After an error, the instance may hold unverified
    /// entries and must be rebuilt.
    async fn process(&mut self, bytes: &[u8]) -> Result<Outcome, InvalidMessage> {
        let received = message::decode(bytes, self.authors.keys().copied())?;
        let is_answer = matches!(received.message, ChitchatMessage::SynAck { .. });
        let has_entries = received.has_entries();

        let message = self.instance.process(received.message).await?;
        if has_entries {
            self.verify_changes().await?;
        }
        Ok(Outcome { message, is_answer, has_decisions: received.has_decisions })
    }

    /// Verifies and stores each entry that chitchat has changed since it was last verified.
    async fn verify_changes(&mut self) -> Result<(), InvalidEntry> {
        let state = self.instance.state().await;

        for (id, node) in state.node_states() {
            let author = Author::of(id);
            let tracked = self.authors.get_mut(&author).ok_or(InvalidEntry::Forged)?;

            // Chitchat changes no value without raising one of these versions.
            if node.max_version() != tracked.version || node.last_gc_version() != 0 {
                self.gossip.accept(author, tracked.key, node)?;
                tracked.version = node.max_version();
                self.gossip.server.changes.send_replace(());
            }
        }
        Ok(())
    }
}
