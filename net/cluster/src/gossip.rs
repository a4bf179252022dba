//! Spreads what members know about themselves, without needing a voter (ADR 134).
//!
//! Each member signs one [`Record`] of named sections, and every member holds a copy of all records. Two members that
//! share a [`Link`] reconcile their copies with chitchat when the link opens and whenever a record changes. A link is a
//! reliable stream, so nothing is sent in between.
//!
//! A record proves only who wrote it. Membership, keys and roles come from the peer table.

pub mod legacy_gossip;
mod link;
mod reconcile;
mod record;
#[cfg(test)]
mod tests;
pub(crate) mod transport;
pub(crate) mod wire;

use std::sync::Arc;

use imbl::OrdMap;
pub use link::{Link, LinkError};
use record::Sections;
pub use record::{InvalidRecord, PublishError, Record};
use serde::Serialize;
use tokio::sync::{Semaphore, watch};
use tracing::warn;

use crate::{Identity, NodeId, PeerTable};

/// Maximum size of one section, in bytes of JSON.
pub const SECTION_BYTES_MAX: usize = 4 << 10;

/// Maximum messages that are processed at once. Each takes two sockets and 300 kB, and a voter has hundreds of links.
const CONCURRENT_MESSAGES: usize = 2;

/// The newest verified record of each member, including this node.
pub type Records = OrdMap<NodeId, Arc<Record>>;

/// This node's copy of the members' records.
#[derive(Debug)]
pub struct Gossip {
    identity: Arc<Identity>,
    peers: Arc<PeerTable>,
    records: watch::Sender<Records>,
    processing: Semaphore,
}

impl Gossip {
    /// Starts from the records that [`Gossip::export`] returned before a restart. They are verified again, and those of
    /// former members are dropped.
    pub fn new(identity: Arc<Identity>, peers: Arc<PeerTable>, saved: &[String]) -> Arc<Self> {
        let processing = Semaphore::new(CONCURRENT_MESSAGES);
        let gossip = Self { identity, peers, records: watch::Sender::default(), processing };

        let verified = saved.iter().filter_map(|text| gossip.verify(text).ok());
        gossip.records.send_replace(verified.map(|record| (record.member(), record)).collect());
        Arc::new(gossip)
    }

    /// Sets one section of this node's record. Does nothing if the section is unchanged.
    ///
    /// # Errors
    /// See [`PublishError`]. The previous record then stays in effect.
    pub fn publish(&self, section: &str, value: &impl Serialize) -> Result<(), PublishError> {
        let value = serde_json::to_value(value)?;
        let size = value.to_string().len();
        if size > SECTION_BYTES_MAX {
            return Err(PublishError::TooLarge { size, limit: SECTION_BYTES_MAX });
        }

        self.update_own(0, |sections| drop(sections.insert(section.into(), value)))
    }

    /// Watches the records. A record stays while its member is unreachable.
    pub fn records(&self) -> watch::Receiver<Records> {
        self.records.subscribe()
    }

    /// Returns all records in their signed form.
    pub fn export(&self) -> Vec<String> {
        self.records.borrow().values().map(|record| record.text().into()).collect()
    }

    /// Drops the records of members that are no longer in the peer table.
    pub fn forget_former_members(&self) {
        self.records.send_if_modified(|records| {
            let peers = self.peers.load();
            let is_former = |id: &NodeId| peers.get(*id).is_none() && *id != self.identity.id();
            let former: Vec<NodeId> = records.keys().copied().filter(is_former).collect();

            for id in &former {
                records.remove(id);
            }
            !former.is_empty()
        });
    }

    fn verify(&self, text: &str) -> Result<Arc<Record>, InvalidRecord> {
        let peers = self.peers.load();
        Record::verify(text, |member| peers.get(member).map(|peer| peer.key)).map(Arc::new)
    }

    /// Stores a verified record, unless it is a replay.
    fn merge(&self, record: &Arc<Record>) {
        if record.member() == self.identity.id() {
            // This node has lost its last version, for example in a power failure. Its current sections must win.
            if let Err(error) = self.update_own(record.version(), |_| ()) {
                warn!(%error, "failed to replace this node's outdated gossip record");
            }
            return;
        }

        self.records.send_if_modified(|records| {
            let is_newer = records.get(&record.member()).is_none_or(|stored| stored.version() < record.version());
            if is_newer {
                records.insert(record.member(), record.clone());
            }
            is_newer
        });
    }

    /// Signs a new record if `edit` changes the sections, or if the current record is older than `min_version`.
    fn update_own(&self, min_version: u64, edit: impl FnOnce(&mut Sections)) -> Result<(), PublishError> {
        let id = self.identity.id();
        let mut outcome = Ok(());

        self.records.send_if_modified(|records| {
            let version = records.get(&id).map_or(0, |record| record.version());
            let before = records.get(&id).map(|record| record.sections()).unwrap_or_default();

            let mut sections = before.clone();
            edit(&mut sections);
            if sections == before && version >= min_version {
                return false;
            }

            match Record::sign(&self.identity, version.max(min_version), sections) {
                Ok(record) => {
                    records.insert(id, Arc::new(record));
                }
                Err(error) => outcome = Err(error),
            }
            outcome.is_ok()
        });
        outcome
    }
}
