//! Runs one step of chitchat's exchange (SYN, SYN-ACK, ACK) over a few members' records.
//!
//! Chitchat merges whatever has a higher version, and has no hook to reject it. In a lasting instance, one inflated
//! version would hide a member's true records permanently. Each step therefore gets a new instance, filled from the
//! verified records. Only what passes verification outlives that instance.

use std::time::Duration;

use chitchat::{ChitchatId, DeletionStatus, VersionedValue};
use tokio::sync::mpsc;

use super::Records;
use super::record::NO_VERSION;
use super::transport::{Codec, Instance, address_of};
use crate::NodeId;

/// The only key in a member's chitchat state. Its value is the signed record.
const KEY: &str = "record";

/// Stands for both ends of the exchange. This node's record is held like any other, so a peer can return a newer one.
const LINK_END: NodeId = NodeId(0);

/// Longer than any instance lives.
const ROUND_INTERVAL: Duration = Duration::from_secs(3600);

/// One member's state in chitchat.
pub(super) struct Entry {
    pub(super) member: NodeId,
    pub(super) version: u64,
    pub(super) text: Option<String>,
}

impl Entry {
    /// A member without a record needs an entry too, because chitchat ignores updates of nodes that it does not know.
    pub(super) fn of(member: NodeId, records: &Records) -> Self {
        let record = records.get(&member);
        let version = record.map_or(NO_VERSION, |record| record.version());
        Self { member, version, text: record.map(|record| record.text().into()) }
    }
}

/// The result of a [`step`].
pub(super) struct Outcome {
    /// The next message for the peer, unless the exchange is complete.
    pub(super) message: Option<Vec<u8>>,
    /// The records that the peer sent. They are not verified yet.
    pub(super) received: Vec<String>,
}

/// Handles a peer's message, or begins an exchange if there is none.
pub(super) async fn step(entries: &[Entry], incoming: Option<&[u8]>) -> anyhow::Result<Outcome> {
    let mut codec = Codec::open().await?;
    let (sender, inbox) = mpsc::channel(1);
    let mut instance = Instance::start(chitchat_id(LINK_END), "", ROUND_INTERVAL, inbox).await?;
    fill(&instance, entries).await;

    if let Some(incoming) = incoming {
        sender.send((LINK_END, codec.decode(incoming).await?)).await?;
        // An ACK gets no reply. Closing the inbox ends the wait below.
        drop(sender);
    } else {
        instance.handle.gossip(address_of(LINK_END))?;
    }

    let mut message = None;
    while let Some((recipient, envelope)) = instance.outbox.recv().await {
        // Chitchat also begins a round with random nodes when it starts.
        if recipient == LINK_END {
            message = Some(codec.encode(envelope).await?);
            break;
        }
    }

    Ok(Outcome { message, received: changed_texts(&instance, entries).await })
}

async fn fill(instance: &Instance, entries: &[Entry]) {
    let mut chitchat = instance.handle.chitchat().lock_owned().await;
    for Entry { member, version, text } in entries {
        let value = text.clone().map(|value| VersionedValue { value, version: *version, status: DeletionStatus::Set });
        let values = value.into_iter().map(|value| (KEY.to_owned(), value));
        chitchat.reset_node_state_if_update(&chitchat_id(*member), values, *version, 0);
    }
}

async fn changed_texts(instance: &Instance, entries: &[Entry]) -> Vec<String> {
    let chitchat = instance.handle.chitchat().lock_owned().await;
    let changed_text = |entry: &Entry| {
        let text = chitchat.node_state(&chitchat_id(entry.member))?.get(KEY)?;
        (entry.text.as_deref() != Some(text)).then(|| text.to_owned())
    };
    entries.iter().filter_map(changed_text).collect()
}

/// The address identifies the member, so the name and the generation stay empty.
fn chitchat_id(member: NodeId) -> ChitchatId {
    ChitchatId::new(String::new(), 0, address_of(member))
}
