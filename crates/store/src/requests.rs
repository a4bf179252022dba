//! Remembers the outcomes of recent requests, so that a retry is not applied twice.

use std::sync::Arc;

use imbl::{OrdMap, Vector};

use crate::{Outcome, Refusal, RequestId, Revision};

/// Number of remembered outcomes. A proposer retries for a few seconds. This covers ten seconds at 3,000 writes per
/// second, and takes about 2 MB.
pub const REMEMBERED_REQUESTS: usize = 32_768;

/// An [`Outcome`] in 16 bytes. Nearly all are `Applied`.
#[derive(Clone, Debug, PartialEq)]
enum Answer {
    Applied(Revision),
    Refused(Arc<Refusal>),
}

/// The latest [`REMEMBERED_REQUESTS`] outcomes. The oldest is evicted first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Requests {
    answers: OrdMap<RequestId, Answer>,
    order: Vector<RequestId>,
}

impl Requests {
    pub(crate) fn outcome(&self, request: RequestId) -> Option<Outcome> {
        Some(match self.answers.get(&request)? {
            Answer::Applied(revision) => Outcome::Applied { revision: *revision },
            Answer::Refused(refusal) => Outcome::Refused(Refusal::clone(refusal)),
        })
    }

    /// Records the outcome of a new request.
    pub(crate) fn remember(&mut self, request: RequestId, outcome: &Outcome) {
        let answer = match outcome {
            Outcome::Applied { revision } => Answer::Applied(*revision),
            Outcome::Refused(refusal) => Answer::Refused(Arc::new(refusal.clone())),
        };
        self.order.push_back(request);
        self.answers.insert(request, answer);
        if self.order.len() > REMEMBERED_REQUESTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.answers.remove(&oldest);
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
