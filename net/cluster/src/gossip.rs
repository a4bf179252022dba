//! Spreads the membership, and what members know about themselves (ADR 134).
//!
//! Gossip carries two kinds of signed *entries*: one [`Record`] of each member, and the cluster's latest [`Decisions`].
//! [`Gossip`] holds the verified ones. Its `server` runs this node's chitchat instance, which exchanges them with a few
//! [`neighbors`] over [`Link`]s.

mod entry;
mod instance;
mod link;
mod links;
pub(crate) mod message;
pub mod neighbors;
mod record;
mod server;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use entry::SignedDecisions;
pub use entry::{InvalidEntry, PublishError};
use imbl::OrdMap;
pub use link::{Link, LinkError};
use membership_core::decisions::Decisions;
pub use record::Record;
use record::Sections;
use serde::Serialize;
pub use server::MEMBERS_MAX;
use tokio::sync::watch;
use tracing::warn;

use crate::ca::Ca;
use crate::{Identity, KeyFingerprint, NodeId, PeerTable};

/// Maximum size of one section, in bytes of JSON.
pub const SECTION_BYTES_MAX: usize = 4 << 10;

/// The newest verified record of each member, including this node.
pub type Records = OrdMap<NodeId, Arc<Record>>;

/// The newest verified decisions, and the CA that must have signed them.
#[derive(Clone, Debug, Default)]
pub struct Decided {
    authority: Option<KeyFingerprint>,
    latest: Option<Arc<SignedDecisions>>,
}

impl Decided {
    /// Returns `None` until a neighbor has sent decisions. They are not saved, because the membership itself is.
    pub fn latest(&self) -> Option<&Decisions> {
        self.latest.as_ref().map(|signed| &signed.decisions)
    }
}

/// This node's verified entries. They outlast its chitchat instance.
#[derive(Debug)]
pub struct Gossip {
    identity: Arc<Identity>,
    peers: Arc<PeerTable>,
    records: watch::Sender<Records>,
    decided: watch::Sender<Decided>,
    /// The neighbors that have decisions of the trusted CA, once for each link.
    informants: watch::Sender<Vec<NodeId>>,
    server: server::Mailbox,
}

impl Gossip {
    /// Starts from the records that [`Gossip::export`] returned before a restart. They are verified again, and those of
    /// former members are dropped.
    pub fn new(identity: Arc<Identity>, peers: Arc<PeerTable>, saved: &[String]) -> Arc<Self> {
        let members = peers.load();
        let mut records = Records::new();
        for text in saved {
            if let Ok(record) = Record::verify(text, |member| members.get(member).map(|peer| peer.key)) {
                records.insert(record.member, Arc::new(record));
            }
        }

        Arc::new(Self {
            identity,
            peers,
            records: watch::Sender::new(records),
            decided: watch::Sender::default(),
            informants: watch::Sender::default(),
            server: server::Mailbox::new(),
        })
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
        self.records.borrow().values().map(|record| record.entry.text.to_string()).collect()
    }

    /// Sets the node CA whose decisions count, and forgets those of an earlier one.
    pub fn trust(&self, authority: KeyFingerprint) {
        if self.decided.borrow().authority != Some(authority) {
            self.decided.send_replace(Decided { authority: Some(authority), latest: None });
        }
    }

    /// Signs committed decisions and spreads them, unless newer ones are known or the CA is not the trusted one.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn announce(&self, authority: &Ca, decisions: Decisions) -> Result<(), PublishError> {
        self.merge_decisions(SignedDecisions::sign(authority, decisions)?);
        Ok(())
    }

    /// Watches the cluster's decisions.
    pub fn decided(&self) -> watch::Receiver<Decided> {
        self.decided.subscribe()
    }

    /// Watches the neighbors that claim to have decisions which this node can verify.
    pub fn informants(&self) -> watch::Receiver<Vec<NodeId>> {
        self.informants.subscribe()
    }

    /// Returns whether a voter is among the [`Gossip::informants`]. Only then does the absence of new decisions prove
    /// that nothing has changed.
    pub fn hears_voter(&self) -> bool {
        let informants = self.informants.borrow();
        self.peers.load().voters().any(|voter| informants.contains(&voter.id))
    }

    /// Drops the records of members that are no longer in the peer table.
    fn forget_former_members(&self) {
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

    /// Stores decisions if the trusted CA has signed them and they are newer than the stored ones.
    fn merge_decisions(&self, signed: SignedDecisions) {
        self.decided.send_if_modified(|decided| {
            let is_newer = decided.latest.as_ref().is_none_or(|stored| stored.entry.version < signed.entry.version);
            let is_accepted = is_newer && decided.authority == Some(signed.signer);
            if is_accepted {
                decided.latest = Some(Arc::new(signed));
            }
            is_accepted
        });
    }

    /// Stores a verified record, unless it is a replay.
    fn merge_record(&self, record: Arc<Record>) {
        let version = record.entry.version;
        if record.member == self.identity.id() {
            // This node has lost its last version, for example in a power failure. Its current sections must win.
            if let Err(error) = self.update_own(version, |_| ()) {
                warn!(%error, "failed to replace this node's outdated gossip record");
            }
            return;
        }

        self.records.send_if_modified(|records| {
            let is_newer = records.get(&record.member).is_none_or(|stored| stored.entry.version < version);
            if is_newer {
                records.insert(record.member, record);
            }
            is_newer
        });
    }

    /// Signs a new record if `edit` changes the sections, or if the current record is older than `min_version`.
    fn update_own(&self, min_version: u64, edit: impl FnOnce(&mut Sections)) -> Result<(), PublishError> {
        let id = self.identity.id();
        let mut outcome = Ok(());

        self.records.send_if_modified(|records| {
            let version = records.get(&id).map_or(0, |record| record.entry.version);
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
