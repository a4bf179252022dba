//! The inputs of one evaluation, and its grace periods.

use std::cell::Cell;

use api::meta;
use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

use super::types::Observations;
use crate::View;

pub(super) struct Context<'a> {
    pub(super) view: &'a dyn View,
    pub(super) observations: &'a Observations,
    now: Timestamp,
    next_deadline: Cell<Option<SignedDuration>>,
}

impl<'a> Context<'a> {
    pub(super) fn new(view: &'a dyn View, observations: &'a Observations, now: Timestamp) -> Self {
        Self { view, observations, now, next_deadline: Cell::new(None) }
    }

    /// Returns whether a grace period has ended. If not, its end counts towards [`Context::next_deadline`].
    pub(super) fn has_elapsed(&self, since: Timestamp, seconds: i64) -> bool {
        let elapsed = self.now.duration_since(self.view.rebase(since));
        let remaining = SignedDuration::from_secs(seconds).saturating_sub(elapsed);
        if !remaining.is_positive() {
            return true;
        }

        self.next_deadline.set(Some(self.next_deadline.get().map_or(remaining, |next| next.min(remaining))));
        false
    }

    /// Like [`Context::has_elapsed`], for a field of an object. A missing time counts as the distant past.
    pub(super) fn has_lasted(&self, since: &str, seconds: i64) -> bool {
        meta::parse_time(since).is_none_or(|since| self.has_elapsed(since, seconds))
    }

    pub(super) fn is_older_than(&self, pod: &Pod, seconds: i64) -> bool {
        self.has_lasted(pod.metadata().creation_timestamp(), seconds)
    }

    pub(super) fn is_lost(&self, node: &str) -> bool {
        self.observations.lost_nodes.contains(node)
    }

    /// Returns the time until the first running grace period ends.
    pub(super) fn next_deadline(&self) -> Option<SignedDuration> {
        self.next_deadline.get()
    }
}
