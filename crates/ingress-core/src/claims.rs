//! Decides which namespaces may serve a host. See ADR 090.
//!
//! A host belongs to the first namespace that claims it, and a wildcard reserves the hosts below it. The ledger holds
//! only granted claims and is never reordered, so a later claimant cannot displace an earlier one.

mod sharing;

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
pub use sharing::{CONFIG_MAP, Sharing};

use crate::host;
use crate::source::Name;

/// The party that wants to serve a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Claimant {
    /// The namespace of the Ingress, Gateway or route.
    pub namespace: String,
    /// The Gateway through which it serves the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Name>,
    /// Whether the claimant is a listener of that Gateway. A listener shares its hosts with the routes that it accepts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub listener: bool,
}

/// A request to serve the hosts that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Claim {
    /// A pattern of [`crate::host`].
    pub host: String,
    /// The claimant.
    pub claimant: Claimant,
}

/// The terms of a granted claim. They decide which wider rules and certificates of other namespaces still apply to its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Grant {
    /// The claim predates ownership enforcement. All such claims apply to each other's hosts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub legacy: bool,
    /// The namespaces under whose wildcard it was granted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub parents: BTreeSet<String>,
}

/// A claim was denied, because its host belongs to another namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("the host belongs to namespace {owner}")]
pub struct HostTaken {
    /// That namespace.
    pub owner: String,
}

/// Granted claims, by pattern. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Ledger(OrdMap<String, BTreeMap<Claimant, Grant>>);

impl Claimant {
    /// Whether one of the two is a listener and the other is attached to the same Gateway.
    fn is_attached_to(&self, other: &Self) -> bool {
        (self.listener || other.listener) && self.gateway == other.gateway
    }
}

impl Ledger {
    /// Returns the terms of a claim, if it is granted.
    #[must_use]
    pub fn get(&self, claim: &Claim) -> Option<&Grant> {
        self.0.get(&claim.host)?.get(&claim.claimant)
    }

    /// Records a granted claim.
    pub fn insert(&mut self, claim: Claim, grant: Grant) {
        self.0.entry(claim.host).or_default().insert(claim.claimant, grant);
    }

    /// Releases a claim.
    pub fn remove(&mut self, claim: &Claim) {
        let Some(holders) = self.0.get_mut(&claim.host) else { return };
        holders.remove(&claim.claimant);
        if holders.is_empty() {
            self.0.remove(&claim.host);
        }
    }

    /// Iterates over all granted claims.
    pub fn claims(&self) -> impl Iterator<Item = Claim> {
        self.0.iter().flat_map(|(host, holders)| {
            holders.keys().map(|claimant| Claim { host: host.clone(), claimant: claimant.clone() })
        })
    }

    /// Whether a namespace has a claim to exactly this pattern.
    #[must_use]
    pub fn holds(&self, namespace: &str, host: &str) -> bool {
        self.0.get(host).is_some_and(|holders| holders.keys().any(|holder| holder.namespace == namespace))
    }

    /// Whether all owners of a host serve it through Gateways of this namespace, which can terminate TLS for them.
    pub(crate) fn is_served_through(&self, namespace: &str, host: &str) -> bool {
        let is_through = |holder: &Claimant| holder.gateway.as_ref().is_some_and(|name| name.namespace == namespace);

        let holders = host::patterns(host).find_map(|pattern| self.0.get(&*pattern));
        holders.is_some_and(|holders| holders.keys().all(is_through))
    }

    /// Decides a new claim by the most specific pattern that covers it. The claims in `certificate_only` do not reserve
    /// the hosts below them. Their certificates apply to such a host only if an administrator shares it.
    ///
    /// # Errors
    /// Returns the namespace that owns the host if the claim is denied.
    pub fn decide(
        &self,
        claim: &Claim,
        sharing: &Sharing,
        certificate_only: &BTreeSet<&Claim>,
    ) -> Result<Grant, HostTaken> {
        let Claim { host, claimant } = claim;

        for (pattern, holders) in host::patterns(host).filter_map(|pattern| self.0.get_key_value(&*pattern)) {
            let is_wider = pattern != host;
            if pattern.is_empty() || (is_wider && is_top_level(pattern)) {
                continue;
            }

            let same_namespace = holders.iter().find(|(holder, _)| holder.namespace == claimant.namespace);
            let mut other_namespaces: BTreeSet<String> =
                holders.keys().map(|holder| holder.namespace.clone()).collect();
            other_namespaces.remove(&claimant.namespace);

            let is_shared = [pattern, host].iter().any(|shared| sharing.allows(shared, &claimant.namespace));
            if same_namespace.is_none() && !is_shared {
                let reserves = |holder: &Claimant| {
                    !certificate_only.contains(&Claim { host: pattern.clone(), claimant: holder.clone() })
                };
                if is_wider && !holders.keys().any(reserves) {
                    continue;
                }

                let consents = |namespace: &String| {
                    holders.keys().any(|holder| holder.namespace == *namespace && holder.is_attached_to(claimant))
                };
                if let Some(owner) = other_namespaces.iter().find(|namespace| !consents(namespace)) {
                    return Err(HostTaken { owner: owner.clone() });
                }
            }

            if is_wider {
                return Ok(Grant { legacy: false, parents: other_namespaces });
            }
            return Ok(same_namespace.map(|(_, grant)| grant.clone()).unwrap_or_default());
        }

        Ok(Grant::default())
    }

    /// Returns a test of whether a claimant's rules and certificates for `pattern` apply to a host of that pattern.
    ///
    /// They do not if another namespace has a more specific claim. Otherwise a wildcard or a rule without a host would receive
    /// whatever paths the owner leaves out.
    pub(crate) fn applies<'a>(&'a self, pattern: &str, host: &str) -> impl Fn(Option<&Claimant>) -> bool + use<'a> {
        let mut narrower = host::patterns(host).take_while(|candidate| candidate != pattern);
        let owners = narrower.find_map(|candidate| self.0.get(&candidate));
        let holders = if owners.is_some() { self.0.get(pattern) } else { None };

        move |claimant| {
            let Some(owners) = owners else { return true };
            let Some(claimant) = claimant else { return true };

            let is_legacy = holders.and_then(|holders| holders.get(claimant)).is_some_and(|grant| grant.legacy);
            owners.iter().any(|(owner, grant)| {
                owner.namespace == claimant.namespace
                    || (owner.gateway.is_some() && owner.gateway == claimant.gateway)
                    || (grant.legacy && is_legacy)
                    || grant.parents.contains(&claimant.namespace)
            })
        }
    }
}

/// Whether a pattern is like `*.com`. Such a wildcard must not reserve every domain below it.
fn is_top_level(pattern: &str) -> bool {
    pattern.starts_with('*') && pattern.matches('.').count() < 2
}
