//! Adds authorization webhooks to the authorizer chain.
//!
//! Authorizers are synchronous, and one check can make several requests to them. A check therefore first runs as a
//! rehearsal that collects the missing webhook decisions, and runs for real once they are all known.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use auth::decision::{AlwaysAllowed, Masters};
use auth::{Attributes, Authorizer, AuthzResult, Chain};
use futures::{StreamExt, stream};
use tracing::debug;

use crate::egress::webhook;
use crate::state::ServerState;
use crate::state::access::Authorization;

/// Maximum number of webhook calls for one check. Listing the namespaces that a user may read takes one per namespace.
const MAX_CALLS: usize = 4096;

/// Maximum number of rehearsals. A check that stops at its first denial reveals one request in each.
const MAX_ROUNDS: usize = 64;

const CONCURRENT_CALLS: usize = 16;

/// A webhook's position, and the review to send to it.
type Call = (usize, String);

/// The webhook decisions that one check needs.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    settings: Option<Arc<Authorization>>,
    known: HashMap<Call, AuthzResult>,
}

impl Decisions {
    /// Obtains the decisions that `check` needs. Without webhooks, `check` does not run.
    pub(crate) async fn prepare(shared: &ServerState, check: impl Fn(&dyn Authorizer)) -> Self {
        let mut decisions = Self { settings: shared.access.authorization.get(shared).await, ..Self::default() };
        let Some(settings) = decisions.settings.clone() else { return decisions };

        // A webhook's decision can lead `check` to further requests, so it runs until it needs no unknown decision.
        for _ in 0..MAX_ROUNDS {
            let missing = decisions.run(shared, &check).1;
            if missing.is_empty() || decisions.known.len() + missing.len() > MAX_CALLS {
                break;
            }

            let calls = stream::iter(missing).map(|call| decide(shared, &settings, call));
            decisions.known.extend(Box::pin(calls.buffer_unordered(CONCURRENT_CALLS).collect::<Vec<_>>()).await);
        }
        decisions
    }

    /// Runs a check. A request that still lacks a decision is denied.
    pub(crate) fn apply<T>(&self, shared: &ServerState, check: impl FnOnce(&dyn Authorizer) -> T) -> T {
        self.run(shared, check).0
    }

    /// Runs a check with the known decisions. Returns its result, and the webhook calls whose decisions it lacked.
    fn run<T>(&self, shared: &ServerState, check: impl FnOnce(&dyn Authorizer) -> T) -> (T, BTreeSet<Call>) {
        let missing = RefCell::default();
        let result = shared.authorizers.with(|_, built_in| {
            let Some(settings) = &self.settings else { return check(built_in) };
            let hook = |position| Hook { position, settings, known: &self.known, missing: &missing };
            let hooks: Vec<Hook<'_>> = (0..settings.config.webhooks.len()).map(hook).collect();
            let mut chain: Vec<&dyn Authorizer> = hooks.iter().map(|hook| hook as _).collect();
            chain.insert(settings.config.before_rbac, built_in);

            // These come first, so that no webhook can lock out the administrator or fail a health check.
            check(&Chain(&[&Masters, &AlwaysAllowed, &Chain(&chain)]))
        });
        (result, missing.into_inner())
    }
}

/// One webhook as a link of the chain.
struct Hook<'a> {
    position: usize,
    settings: &'a Authorization,
    known: &'a HashMap<Call, AuthzResult>,
    missing: &'a RefCell<BTreeSet<Call>>,
}

impl Authorizer for Hook<'_> {
    /// Returns the known decision. Without one, records the call as missing and denies the request.
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let call = match self.settings.config.webhooks[self.position].review(request) {
            Ok(review) => (self.position, review),
            Err(result) => return result,
        };
        self.known.get(&call).cloned().unwrap_or_else(|| {
            self.missing.borrow_mut().insert(call);
            AuthzResult::deny("the request needs too many calls to authorization webhooks")
        })
    }
}

/// Returns a webhook's decision from the cache, or else by calling it. If the call fails, its failure policy decides.
async fn decide(shared: &ServerState, settings: &Authorization, call: Call) -> (Call, AuthzResult) {
    let hook = &settings.config.webhooks[call.0];
    let key = format!("{} {}", call.0, call.1);
    if let Some(cached) = settings.decisions.get(&key) {
        return (call, cached);
    }

    let response = webhook::post(shared, &hook.connection, call.1.clone().into(), hook.timeout).await;
    let result = match response.and_then(webhook::successful).and_then(|body| hook.decision(&body)) {
        Ok((result, ttl)) => {
            settings.decisions.insert(&key, result.clone(), ttl);
            result
        }
        Err(error) => {
            debug!(webhook = hook.name, error, "failed to call an authorization webhook");
            hook.failed(&error)
        }
    };
    (call, result)
}
