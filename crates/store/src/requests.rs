//! Remembers the outcomes of recent requests, so that a retry is not applied twice.

use std::sync::Arc;

use imbl::{OrdMap, Vector};

use crate::{CommandRejection, Outcome, RequestId, Revision};

/// Number of remembered outcomes. A proposer retries for a few seconds. This covers ten seconds at 3,000 writes per
/// second, and takes about 2 MB.
pub const REMEMBERED_REQUESTS: usize = 32_768;

/// An [`Outcome`] in 16 bytes. Nearly all are `Applied`.
#[derive(Clone, Debug, PartialEq)]
enum CompactOutcome {
    Applied(Revision),
    Refused(Arc<CommandRejection>),
}

/// The latest [`REMEMBERED_REQUESTS`] outcomes. The oldest is evicted first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Requests {
    outcomes: OrdMap<RequestId, CompactOutcome>,
    order: Vector<RequestId>,
}

impl Requests {
    pub(crate) fn outcome(&self, request: RequestId) -> Option<Outcome> {
        Some(match self.outcomes.get(&request)? {
            CompactOutcome::Applied(revision) => Outcome::Applied { revision: *revision },
            CompactOutcome::Refused(rejection) => Outcome::Refused(CommandRejection::clone(rejection)),
        })
    }

    /// Records the outcome of a new request.
    pub(crate) fn remember(&mut self, request: RequestId, outcome: &Outcome) {
        let compact = match outcome {
            Outcome::Applied { revision } => CompactOutcome::Applied(*revision),
            Outcome::Refused(rejection) => CompactOutcome::Refused(Arc::new(rejection.clone())),
        };

        self.order.push_back(request);
        self.outcomes.insert(request, compact);

        // Eviction goes by count and not by age, because every node must forget the same requests.
        if self.order.len() > REMEMBERED_REQUESTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.outcomes.remove(&oldest);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Iterates over all outcomes, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RequestId, Outcome)> {
        self.order.iter().filter_map(|request| Some((*request, self.outcome(*request)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgets_only_the_oldest_request_beyond_the_limit() {
        let outcome = Outcome::Applied { revision: Revision(1) };
        let mut requests = Requests::default();

        // The IDs descend, so that the oldest is not also the smallest.
        let oldest = REMEMBERED_REQUESTS as u128;
        for id in (1..=oldest).rev() {
            requests.remember(RequestId(id), &outcome);
        }
        assert!(requests.outcome(RequestId(oldest)).is_some());

        requests.remember(RequestId(0), &outcome);
        let remembered = [oldest, oldest - 1, 0].map(|id| requests.outcome(RequestId(id)).is_some());
        assert_eq!(remembered, [false, true, true]);
    }
}
