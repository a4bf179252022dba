//! One lease, with what its node has learned from renewing it.

use std::time::Duration;

use volume_core::VolumeRef;
use volume_core::lease::{Lease, Verdict};

use crate::lease::messages::Ruling;

pub(super) struct HeldLease {
    /// It has only a handle if the lease's file is damaged.
    pub(super) volume: VolumeRef,
    pub(super) lease: Lease,
    pub(super) renew_at: Duration,
    /// Whether the latest verdict was [`Verdict::Replaced`].
    pub(super) is_replaced: bool,
}

/// The number of renewals that a lease must miss before its end is announced.
const MISSED_RENEWALS: u32 = 2;

impl HeldLease {
    pub(super) fn new(volume: VolumeRef, lease: Lease) -> Self {
        Self { volume, lease, renew_at: Duration::ZERO, is_replaced: false }
    }

    /// Returns the volume's name for messages, in a form that `mesh volume unfence` accepts.
    pub(super) fn label(&self) -> String {
        let VolumeRef { namespace, claim, handle, .. } = &self.volume;
        if claim.is_empty() { handle.clone() } else { format!("{namespace}/{claim}") }
    }

    /// Returns whether the lease is still valid, but has missed several renewals.
    pub(super) fn is_running_out(&self, now: Duration) -> bool {
        let Some(deadline) = self.lease.deadline.filter(|deadline| now < *deadline) else { return false };
        let period = Duration::from_secs(self.lease.terms.seconds.into());

        period.saturating_sub(deadline - now) > self.lease.terms.renewal_interval() * MISSED_RENEWALS
    }

    pub(super) fn is_named(&self, namespace: &str, name: &str) -> bool {
        let volume = &self.volume;
        (volume.namespace == namespace && volume.claim == name) || volume.name == name || volume.handle == name
    }

    /// Applies a voter's response to a request under the terms `number`. Returns whether the lease is still needed.
    pub(super) fn apply_ruling(&mut self, number: u64, sent: Duration, ruling: Ruling) -> bool {
        if number != self.lease.terms.number {
            return true;
        }
        if self.volume.name.is_empty() {
            self.lease.terms.seconds = ruling.seconds;
        }

        let Some(lease) = self.lease.clone().after_verdict(number, sent, ruling.verdict) else { return false };
        self.lease = lease;
        self.is_replaced = ruling.verdict == Verdict::Replaced;

        // The leader may call the failover off at any time, so a denied renewal stays due.
        if ruling.verdict != Verdict::Denied {
            self.renew_at = sent + self.lease.terms.renewal_interval();
        }
        true
    }

    /// Applies the witness's grant of a request under the terms `number`.
    pub(super) fn apply_grant(&mut self, number: u64, sent: Duration) {
        if number == self.lease.terms.number && !self.is_replaced {
            self.lease.renew_by_witness(number, sent);
            self.renew_at = sent + self.lease.terms.renewal_interval();
        }
    }
}
