//! Decisions that involve more than one Ingress, Gateway or route: which namespace owns a host, and whose regular
//! expressions fit in memory.
//!
//! Every voter runs a [`Registry`] and publishes only what it allows, so data planes of any version follow the
//! decisions. The leader stores the granted claims.

mod wildcards;

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};

use crate::claims::{CONFIG_MAP, Claim, Claimant, Grant, HostTaken, Ledger, Sharing};
use crate::classes::is_class_part;
use crate::classes::shared_ports::Receiver;
use crate::gateway::Key;
use crate::ingress::Report;
use crate::regex::budget::{self, NAMESPACE_BYTES, TOTAL_BYTES};
use crate::source::{Listener, Name, Route, Source};
use crate::{host, solver};

/// The results that the controllers report in statuses and events. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Objects that are not served in full.
    pub rejections: OrdMap<Key, Rejection>,
    /// The Ingresses that Mesh serves.
    pub ingresses: OrdMap<Name, Report>,
    /// Names of the workers that may not serve Ingresses and Gateways.
    pub excluded_nodes: OrdSet<String>,
    /// The host patterns that both Mesh and Traefik have on shared ports, and which of them receives each.
    pub contested_hosts: OrdMap<String, Receiver>,
    /// See [`crate::classes::termination::Termination::misdirected`].
    pub misdirected_hosts: OrdMap<String, String>,
}

/// The parts of an object that are not served because of other objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejection {
    /// Denied host patterns, each with the namespace that owns it.
    pub hosts: BTreeMap<String, String>,
    /// The object's regular expressions do not fit in its namespace's share of memory.
    pub over_budget: bool,
}

impl Rejection {
    /// Returns reasons and messages for the object's author.
    #[must_use]
    pub fn messages(&self) -> Vec<(&'static str, String)> {
        let mut messages = Vec::new();
        if let Some((host, owner)) = self.hosts.first_key_value() {
            let more =
                if self.hosts.len() > 1 { format!(" (and {} more)", self.hosts.len() - 1) } else { String::new() };
            messages.push(("HostnameConflict", conflict(host, owner) + &more));
        }

        if self.over_budget {
            let namespace = NAMESPACE_BYTES >> 20;
            let total = TOTAL_BYTES >> 20;
            let message = format!(
                "rules with regular expressions return 503: older objects use this namespace's memory for them \
                 ({namespace} MiB at most, of {total} MiB in the cluster)"
            );
            messages.push(("RegexLimitExceeded", message));
        }
        messages
    }
}

/// The message for a denied host.
pub(crate) fn conflict(host: &str, owner: &str) -> String {
    format!(
        "host {} is not served: it belongs to namespace {owner}. An administrator can share it in ConfigMap kube-system/{CONFIG_MAP}",
        host::written(host)
    )
}

/// The sources of all objects, and the allowed part of each.
#[derive(Debug, Default)]
pub struct Registry {
    objects: BTreeMap<Key, Object>,
    /// The claims in the store.
    stored: Ledger,
    /// The stored claims plus those that the leader has yet to store.
    granted: Ledger,
    unstored: Vec<(Claim, Grant)>,
    unused: BTreeSet<Claim>,
    sharing: Sharing,
    /// False until the claims that existed before the upgrade are stored.
    enforced: bool,
    /// Whether all decisions must be recomputed.
    dirty: bool,
    /// Objects whose source must be published again.
    changed: BTreeSet<Key>,
}

#[derive(Debug)]
struct Object {
    source: Source,
    /// Each claim, with the revision at which the object was first seen to make it.
    claims: BTreeMap<Claim, u64>,
    /// The claims that only stand for a wildcard certificate.
    certificate_only: BTreeSet<Claim>,
    /// The hosts at which it only answers ACME challenges. They are not among `claims`, because a pending challenge
    /// must not keep a host from the namespace that is about to serve it.
    challenged: BTreeSet<Claim>,
    decision: Decision,
}

#[derive(Debug, Default, PartialEq)]
struct Decision {
    /// For each claim, in order: its terms, or the namespace that owns the host.
    claims: Vec<Result<Grant, HostTaken>>,
    /// The hosts at which it may not answer challenges.
    denied_challenges: BTreeMap<Claim, HostTaken>,
    over_budget: bool,
}

impl Registry {
    /// Sets or removes the source of an object that was last written at `revision`.
    pub fn set(&mut self, key: Key, source: Option<Source>, revision: u64) {
        let previous = self.objects.remove(&key);
        let Some(mut source) = source else {
            self.dirty |= previous.is_some();
            self.changed.insert(key);
            return;
        };

        let challenged = take_challenged(&mut source);

        // A claim dates from the write that first made it. If it dated from the object's creation, a tenant could win
        // a host by adding it to an old object.
        let since =
            |claim: &Claim| previous.as_ref().and_then(|old| old.claims.get(claim).copied()).unwrap_or(revision);
        let claims = std::mem::take(&mut source.claims).into_iter().map(|(claim, _)| (claim.clone(), since(&claim)));
        let claims: BTreeMap<Claim, u64> = claims.collect();
        let certificate_only: BTreeSet<Claim> =
            claims.keys().filter(|claim| wildcards::is_certificate_only(&source, claim)).cloned().collect();

        // The earlier decision remains valid if none of its inputs has changed.
        let unchanged = previous.filter(|old| {
            old.claims == claims
                && old.certificate_only == certificate_only
                && old.challenged == challenged
                && old.source.regex_bytes == source.regex_bytes
                && old.source.created == source.created
        });
        self.dirty |= unchanged.is_none();

        let decision = unchanged.map(|old| old.decision).unwrap_or_default();
        self.objects.insert(key.clone(), Object { source, claims, certificate_only, challenged, decision });
        self.changed.insert(key);
    }

    /// Records that a claim was added to or removed from the store.
    pub fn set_stored(&mut self, claim: Claim, grant: Option<Grant>) {
        match grant {
            Some(grant) => self.stored.insert(claim, grant),
            None => self.stored.remove(&claim),
        }
        self.dirty = true;
    }

    /// Sets the hosts that an administrator shares, and whether ownership is enforced yet. If it is not, every claim is granted.
    pub fn set_policy(&mut self, sharing: Sharing, enforced: bool) {
        self.sharing = sharing;
        self.enforced = enforced;
        self.dirty = true;
    }

    /// Makes all pending decisions. Returns the objects for which [`Self::allowed`] may have changed.
    pub fn resolve(&mut self) -> BTreeSet<Key> {
        if std::mem::take(&mut self.dirty) {
            let denied = self.decide_claims();
            let denied_challenges = self.denied_challenges();
            let over_budget = self.over_budget();

            for (key, object) in &mut self.objects {
                let outcome = |claim: &Claim| match self.granted.get(claim) {
                    Some(grant) => Ok(grant.clone()),
                    None => Err(denied.get(claim).cloned().unwrap_or_default()),
                };
                let claims = object.claims.keys().map(outcome).collect();
                let denials = object.challenged.iter().filter_map(|claim| denied_challenges.get_key_value(claim));
                let denied_challenges = denials.map(|(claim, taken)| (claim.clone(), taken.clone())).collect();

                let decision = Decision { claims, denied_challenges, over_budget: over_budget.contains(key) };
                if decision != object.decision {
                    object.decision = decision;
                    self.changed.insert(key.clone());
                }
            }
        }

        std::mem::take(&mut self.changed)
    }

    /// Decides the claims that are not stored, oldest first. Returns the denied ones with the owners of their hosts.
    fn decide_claims(&mut self) -> BTreeMap<Claim, HostTaken> {
        let all_claims = || self.objects.values().flat_map(|object| &object.claims);
        let used: BTreeSet<&Claim> = all_claims().map(|(claim, _)| claim).collect();
        self.unused = self.stored.claims().filter(|claim| !used.contains(claim)).collect();

        let mut pending: Vec<_> = all_claims().filter(|(claim, _)| self.stored.get(claim).is_none()).collect();
        pending.sort_by_key(|(claim, since)| (**since, !claim.claimant.listener));

        let certificate_only = self.certificate_only();
        let mut granted = self.stored.clone();
        let mut unstored = Vec::new();
        let mut denied = BTreeMap::new();
        for (claim, _) in pending {
            if granted.get(claim).is_some() {
                continue;
            }

            let decision = if self.enforced {
                granted.decide(claim, &self.sharing, &certificate_only)
            } else {
                Ok(Grant { legacy: true, ..Grant::default() })
            };
            match decision {
                Ok(grant) => {
                    granted.insert(claim.clone(), grant.clone());
                    unstored.push((claim.clone(), grant));
                }
                Err(taken) => _ = denied.insert(claim.clone(), taken),
            }
        }

        self.granted = granted;
        self.unstored = unstored;
        denied
    }

    /// Returns the challenges that may not be answered. A namespace may answer for a host that it could claim, and
    /// for the routes of its Gateways, whose certificates it provides.
    fn denied_challenges(&self) -> BTreeMap<Claim, HostTaken> {
        let mut denied = BTreeMap::new();
        if !self.enforced {
            return denied;
        }

        let certificate_only = self.certificate_only();
        for claim in self.objects.values().flat_map(|object| &object.challenged) {
            if let Err(taken) = self.granted.decide(claim, &self.sharing, &certificate_only)
                && !self.granted.is_served_through(&claim.claimant.namespace, &claim.host)
            {
                denied.insert(claim.clone(), taken);
            }
        }
        denied
    }

    /// Returns the wildcard claims for which no object has a rule.
    fn certificate_only(&self) -> BTreeSet<&Claim> {
        let mut claims: BTreeSet<&Claim> = self.objects.values().flat_map(|object| &object.certificate_only).collect();
        for object in self.objects.values() {
            for routed in object.claims.keys().filter(|claim| !object.certificate_only.contains(claim)) {
                claims.remove(routed);
            }
        }

        claims
    }

    fn over_budget(&self) -> BTreeSet<Key> {
        let mut users: Vec<_> = self.objects.iter().filter(|(_, object)| object.source.regex_bytes > 0).collect();
        users.sort_by_key(|(_, object)| object.source.created.as_str());

        let users =
            users.into_iter().map(|(key, object)| (key, key.name.namespace.as_str(), object.source.regex_bytes));
        budget::over_budget(&users.collect::<Vec<_>>()).into_iter().cloned().collect()
    }

    /// Returns the part of an object that data planes may serve, and what was removed.
    #[must_use]
    pub fn allowed(&self, key: &Key) -> Option<(Source, Rejection)> {
        let Object { source, claims, certificate_only, decision, .. } = self.objects.get(key)?;
        let mut source = source.clone();

        let mut denied = BTreeMap::new();
        for (claim, outcome) in claims.keys().zip(&decision.claims) {
            match outcome {
                Ok(grant) => source.claims.push((claim.clone(), grant.clone())),
                Err(HostTaken { owner }) => _ = denied.insert((claim.host.as_str(), &claim.claimant), owner),
            }
        }

        for (claim, HostTaken { owner }) in &decision.denied_challenges {
            denied.insert((claim.host.as_str(), &claim.claimant), owner);
        }

        let mut rejection = Rejection { over_budget: decision.over_budget, ..Rejection::default() };
        let mut is_granted = |host: &str, claimant: Option<&Claimant>| {
            let Some(claimant) = claimant else { return true };
            let Some(&owner) = denied.get(&(host, claimant)) else { return true };
            rejection.hosts.insert(host.to_owned(), owner.clone());
            false
        };
        let mut remove_denied = |listeners: &mut Vec<Listener>, routes: &mut Vec<Route>| {
            for claim in certificate_only.iter().filter(|claim| denied.contains_key(&(&*claim.host, &claim.claimant))) {
                wildcards::narrow(&claim.host, listeners, routes);
            }

            listeners.retain(|listener| is_granted(&listener.host, listener.claimant.as_ref()));
            for route in routes.iter_mut() {
                route.hosts.retain(|host| is_granted(host, route.claimant.as_ref()));
            }
            routes.retain(|route| !route.hosts.is_empty());
        };

        // A Gateway with dedicated addresses cannot take traffic from other tenants, so it serves denied hosts too.
        remove_denied(&mut source.listeners, &mut source.routes);
        for part in source.dedicated.iter_mut().filter(|part| is_class_part(part)) {
            remove_denied(&mut part.listeners, &mut part.routes);
        }

        if decision.over_budget {
            budget::block_all(source.rules_mut());
        }
        Some((source, rejection))
    }

    /// Iterates over the allowed parts of all objects.
    pub fn all_allowed(&self) -> impl Iterator<Item = Source> {
        self.objects.keys().filter_map(|key| self.allowed(key)).map(|(source, _)| source)
    }

    /// Whether a namespace may order a certificate for a host.
    #[must_use]
    pub fn holds(&self, namespace: &str, host: &str) -> bool {
        self.granted.holds(namespace, host)
    }

    /// Granted claims that the leader has yet to store, oldest first.
    #[must_use]
    pub fn unstored(&self) -> &[(Claim, Grant)] {
        &self.unstored
    }

    /// Stored claims that no object makes any more. They count until the leader releases them.
    #[must_use]
    pub fn unused(&self) -> &BTreeSet<Claim> {
        &self.unused
    }

    /// Whether the claims that existed before the upgrade are stored.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.enforced
    }
}

/// Removes the claims of a source that does nothing but answer ACME challenges, and returns them.
fn take_challenged(source: &mut Source) -> BTreeSet<Claim> {
    let parts = &source.dedicated;
    let routes: Vec<&Route> = source.routes.iter().chain(parts.iter().flat_map(|part| &part.routes)).collect();
    let mut listeners = source.listeners.iter().chain(parts.iter().flat_map(|part| &part.listeners));

    // A Gateway has claims but no routes, and an Ingress with a certificate claims its hosts through listeners.
    let is_solver = !routes.is_empty()
        && routes.into_iter().all(solver::is_solver)
        && listeners.all(|listener| listener.claimant.is_none());
    if !is_solver {
        return BTreeSet::new();
    }

    std::mem::take(&mut source.claims).into_iter().map(|(claim, _)| claim).collect()
}

#[cfg(test)]
mod tests;
