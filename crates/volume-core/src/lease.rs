//! The lease under which a node runs the pods of a volume that can fail over (ADR 153).
//!
//! Any voter renews it after a linearizable read, and so does the witness, which is the node with the replica. Before
//! a failover the leader makes both stop, and then waits for longer than a lease lasts. Only durations cross the
//! network, so no two clocks are ever compared. The serializable types are a **stable format**.
//!
//! If either of the two nodes stops on purpose, the witness can *pledge* to allow no failover under the current terms.
//! The pods then need no renewals, and so outlast a stop of every control process. The witness is free again once
//! [`record_pledge`] has made those terms obsolete.

use std::time::Duration;

use serde::{Deserialize, Serialize};
pub use volume_types::lease::Terms;

use crate::record::{FenceState, Phase, Record};

/// A voter's response to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// The lease is renewed.
    Granted,
    /// A failover may follow, so the lease runs out.
    Denied,
    /// Another node has the volume.
    Replaced,
    /// The volume is deleted or no longer fails over, so the node drops the lease.
    Unneeded,
}

/// Decides a node's renewal. `owner` is the node in the PersistentVolume. It and the record must be from one
/// linearizable read that began after the request arrived.
#[must_use]
pub fn verdict(record: &Record, owner: Option<&str>, node: &str) -> Verdict {
    // The record changes hands before the PersistentVolume does.
    let committed = record.operation.as_ref().filter(|operation| operation.phase == Phase::Finishing);
    let Some(owner) = committed.map(|operation| operation.to.as_str()).or(owner) else { return Verdict::Unneeded };
    if owner != node {
        return Verdict::Replaced;
    }

    match &record.fence {
        None => Verdict::Unneeded,
        Some(_) if record.outage.is_some() => Verdict::Denied,
        Some(_) => Verdict::Granted,
    }
}

/// Rules out a failover until the node accepts new terms, because its control process is stopping on purpose. Returns
/// `None` if it is too late for that. The node may [`Lease::lift`] its lease once the returned record is stored.
#[must_use]
pub fn suspend(record: &Record, owner: Option<&str>, node: &str, revision: u64) -> Option<Record> {
    if verdict(record, owner, node) != Verdict::Granted {
        return None;
    }

    suspended(record, revision)
}

/// Takes over a witness's pledge for the terms `number`, by ruling out a failover until the node accepts new terms.
/// Returns `None` if the record has other terms already. A witness whose file is damaged passes 0.
#[must_use]
pub fn record_pledge(record: &Record, witness: &str, number: u64, revision: u64) -> Option<Record> {
    let terms = &record.fence.as_ref()?.terms;
    if terms.witness.as_deref() != Some(witness) || (number != terms.number && number != 0) {
        return None;
    }

    suspended(record, revision)
}

fn suspended(record: &Record, revision: u64) -> Option<Record> {
    let mut record = record.clone();
    let fence = record.fence.as_mut()?;
    fence.state = FenceState::Suspended;
    // A late acknowledgement of the previous terms must not end the suspension.
    fence.terms.number = revision + 1;

    Some(record)
}

/// A lease as its node has it. Times count from the machine's boot, and include any time that it was suspended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Its terms. They must survive a reboot, and be on disk before the leader learns that they were accepted.
    pub terms: Terms,
    /// When the pods must have stopped, or `None` if the fence is lifted. It must not survive a reboot.
    pub deadline: Option<Duration>,
    /// Whether the fence stays lifted, because the witness has pledged for these terms and has not been back since.
    pub is_pledged: bool,
}

impl Lease {
    /// Returns a lease without a pledge.
    #[must_use]
    pub fn new(terms: Terms, deadline: Option<Duration>) -> Self {
        Self { terms, deadline, is_pledged: false }
    }

    /// Returns a lease as it is after a reboot.
    #[must_use]
    pub fn expired(terms: Terms) -> Self {
        Self::new(terms, Some(Duration::ZERO))
    }

    /// Applies terms from the leader to the node's current lease, if it has one.
    #[must_use]
    pub fn accept(current: Option<Self>, terms: Terms, now: Duration) -> Self {
        let latest = now + terms.period();

        match current {
            Some(current) if current.terms.number >= terms.number => current,
            // The message may be arbitrarily old, so it never extends a lease.
            Some(Self { deadline: Some(deadline), .. }) => Self::new(terms, Some(deadline.min(latest))),
            _ => Self::new(terms, Some(latest)),
        }
    }

    /// Returns whether the pods may run.
    #[must_use]
    pub fn is_valid(&self, now: Duration) -> bool {
        self.deadline.is_none_or(|deadline| now < deadline)
    }

    /// Lets the pods run until a voter next renews or ends the lease.
    pub fn lift(&mut self) {
        self.deadline = None;
    }

    /// Applies the witness's pledge for the terms `number`.
    pub fn apply_pledge(&mut self, number: u64) {
        if number == self.terms.number {
            self.deadline = None;
            self.is_pledged = true;
        }
    }

    /// Applies a voter's response to a request that was sent at `sent` under the terms `number`. Returns `None` if the
    /// volume needs no lease any more.
    #[must_use]
    pub fn after_verdict(mut self, number: u64, sent: Duration, verdict: Verdict) -> Option<Self> {
        if number != self.terms.number {
            return Some(self);
        }

        match verdict {
            // The quorum may be the next to stop, and the witness can no longer renew the lease.
            Verdict::Granted if self.is_pledged => {}
            Verdict::Granted => self.deadline = self.deadline.max(Some(sent + self.terms.period())),
            Verdict::Denied => {}
            Verdict::Replaced => return Some(Self::expired(self.terms)),
            Verdict::Unneeded => return None,
        }

        Some(self)
    }

    /// Applies the witness's grant of a request that was sent at `sent` under the terms `number`.
    pub fn renew_by_witness(&mut self, number: u64, sent: Duration) {
        if number == self.terms.number {
            // The witness is back, perhaps with a release that knows no pledges.
            self.is_pledged = false;
            self.deadline = self.deadline.map(|deadline| deadline.max(sent + self.terms.period()));
        }
    }
}
