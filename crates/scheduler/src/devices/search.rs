//! Finds devices on one node that satisfy all requests of a set of claims.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#allocating-claims>.
//!
//! The search is depth-first over claims, requests, alternatives and devices. As upstream, the first solution wins.
//! Devices that are unsuitable on their own are filtered out beforehand. All nodes of one scheduling attempt share a
//! step budget.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use api::quantity::Quantity;

use super::Devices;
use super::capacity::{self, Consumed};
use super::claim::{Claim, Constraint, SubRequest};
use super::pool::{Pool, PoolId};
use super::selector::{DeviceMatches, SelectorEvaluator};
use super::slice::{Device, Slice};
use crate::node::Node;

/// The maximum number of devices per claim.
const DEVICES_MAX: usize = 32;

/// The generic failure reason.
pub(super) const NONE: &str = "cannot allocate all claims";

/// The reason when the step budget runs out. The wording is upstream's, which uses a timeout.
pub(super) const TOO_LONG: &str = "timed out trying to allocate devices";

/// A device that the node can access.
#[derive(Clone, Copy)]
pub(super) struct Offer<'a> {
    id: &'a PoolId,
    pool: &'a Pool,
    pub(super) slice: &'a Slice,
    pub(super) device: &'a Device,
    /// The device's index in the slice.
    at: usize,
}

/// A subrequest and its candidate devices.
struct Candidates<'a> {
    subrequest: &'a SubRequest,
    need: usize,
    offers: Vec<Offer<'a>>,
}

/// A device selected for a claim.
pub(super) struct Chosen<'a> {
    /// The claim's index.
    pub(super) claim: usize,
    pub(super) subrequest: &'a SubRequest,
    pub(super) offer: Offer<'a>,
    pub(super) consumed: Consumed,
}

/// The position of the search.
#[derive(Clone, Copy)]
struct Position {
    claim: usize,
    request: usize,
    subrequest: usize,
}

/// The satisfiable subrequests, by claim and request.
type Options<'a> = Vec<Vec<Vec<Candidates<'a>>>>;

struct Search<'s, 'a> {
    devices: &'a Devices,
    claims: &'s [&'a Claim],
    options: &'s Options<'a>,
    /// The remaining counters of each pool.
    counters: BTreeMap<&'a PoolId, BTreeMap<&'a (String, String), Quantity>>,
    chosen: Vec<Chosen<'a>>,
    steps: &'s Cell<u32>,
}

/// Selects devices for all claims.
///
/// # Errors
/// Returns the reason, in upstream's wording, if there is no solution.
pub(super) fn search<'a>(
    devices: &'a Devices,
    rules: &SelectorEvaluator,
    claims: &[&'a Claim],
    node: &'a Node,
    steps: &Cell<u32>,
) -> Result<Vec<Chosen<'a>>, String> {
    let pools = devices.pools.of_node(node);
    let mut options = Options::new();
    for claim in claims {
        let mut requests = Vec::new();
        for request in &claim.requests {
            let mut subrequests = Vec::new();
            for subrequest in &request.subrequests {
                subrequests.extend(fitting(devices, rules, &pools, node, subrequest)?);
            }
            if subrequests.is_empty() {
                return Err(NONE.to_owned());
            }
            requests.push(subrequests);
        }
        options.push(requests);
    }
    let counters =
        pools.iter().filter(|(_, pool)| !pool.counters.is_empty()).map(|(id, pool)| (*id, left(devices, pool)));
    let counters = counters.collect();
    let mut search = Search { devices, claims, options: &options, counters, chosen: Vec::new(), steps };
    match search.request(0, 0) {
        true => Ok(search.chosen),
        false if steps.get() == 0 => Err(TOO_LONG.to_owned()),
        false => Err(NONE.to_owned()),
    }
}

/// Returns the candidates for a subrequest, or `None` if there are too few.
fn fitting<'a>(
    devices: &'a Devices,
    rules: &SelectorEvaluator,
    pools: &[(&'a PoolId, &'a Pool)],
    node: &'a Node,
    subrequest: &'a SubRequest,
) -> Result<Option<Candidates<'a>>, String> {
    let class = devices.classes.get(&subrequest.class).map(|class| class.spec.selectors.as_slice()).unwrap_or_default();
    let mut offers = Vec::new();
    for (id, pool) in pools {
        if let Some(reason) = pool.unusable {
            if subrequest.count().is_none() {
                let (driver, name) = id;
                return Err(format!(
                    "request {}: asks for all devices, but resource pool {driver}/{name} is {reason}",
                    subrequest.name
                ));
            }
            continue;
        }
        for slice in pool.current.iter().filter(|slice| slice.concerns(node)) {
            let matches = class.iter().chain(&subrequest.selectors).map(|selector| rules.results(selector, slice));
            let matches = matches.collect::<Result<Vec<_>, _>>()?;
            for (at, device) in slice.spec.devices.iter().enumerate() {
                let offer = Offer { id, pool, slice, device, at };
                if slice.access_of(device).reaches(node) && offer.meets(&matches)? {
                    offers.push(offer);
                }
            }
        }
    }
    let is_free = |offer: &Offer<'_>| offer.is_free(devices, subrequest);
    let need = match subrequest.count() {
        Some(count) => {
            offers.retain(is_free);
            count
        }
        None if offers.iter().all(is_free) => offers.len(),
        None => return Ok(None),
    };
    Ok((need > 0 && offers.len() >= need).then_some(Candidates { subrequest, need, offers }))
}

/// Returns a pool's counters minus what its allocated devices consume.
fn left<'a>(devices: &Devices, pool: &'a Pool) -> BTreeMap<&'a (String, String), Quantity> {
    let mut left: BTreeMap<_, _> = pool.counters.iter().map(|(name, amount)| (name, amount.clone())).collect();
    let all = pool.current.iter().flat_map(|slice| &slice.spec.devices);
    for device in all.filter(|device| devices.taken.get(&device.id).is_some()) {
        for (name, amount) in consumed(device) {
            if let Some(left) = left.get_mut(&name) {
                *left = left.minus(amount);
            }
        }
    }
    left
}

/// Returns the counters that a device consumes, by set and name.
fn consumed(device: &Device) -> impl Iterator<Item = ((String, String), &Quantity)> {
    let sets = device.consumes_counters.iter();
    sets.flat_map(|set| set.counters.iter().map(|(name, one)| ((set.name.clone(), name.clone()), &one.value.0)))
}

impl Offer<'_> {
    fn meets(&self, matches: &[DeviceMatches]) -> Result<bool, String> {
        for matches in matches {
            if !matches[self.at].clone()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the device is unallocated, tolerated and has enough capacity.
    fn is_free(&self, devices: &Devices, subrequest: &SubRequest) -> bool {
        let taken = devices.taken.get(&self.device.id);
        let is_taken = match self.device.allow_multiple_allocations {
            true => taken.is_some_and(|usage| usage.whole > 0),
            false => taken.is_some(),
        };
        (subrequest.admin_access || !is_taken)
            && self.device.blocking.iter().all(|taint| subrequest.tolerates(taint))
            && self.share(devices, subrequest, [].iter()).is_some()
    }

    fn share<'b>(
        &self,
        devices: &'b Devices,
        subrequest: &SubRequest,
        beside: impl Iterator<Item = &'b Consumed> + Clone,
    ) -> Option<Consumed> {
        let own = devices.taken.get(&self.device.id).map(|usage| &usage.consumed);
        let own = own.filter(|_| !subrequest.admin_access);
        capacity::share(
            self.device,
            &self.slice.spec.driver,
            &subrequest.capacity.requests,
            own.into_iter().chain(beside),
        )
    }
}

impl<'a> Search<'_, 'a> {
    /// Satisfies this request and all later ones.
    fn request(&mut self, claim: usize, request: usize) -> bool {
        let Some(requests) = self.options.get(claim) else { return true };
        let Some(subrequests) = requests.get(request) else { return self.request(claim + 1, 0) };
        (0..subrequests.len()).any(|subrequest| self.devices(Position { claim, request, subrequest }, 0, 0))
    }

    /// Selects more devices after the `done` already selected. Starts at index `from`, because their order does not
    /// matter.
    fn devices(&mut self, at: Position, done: usize, from: usize) -> bool {
        let fitting = &self.options[at.claim][at.request][at.subrequest];
        if done == fitting.need {
            return self.request(at.claim, at.request + 1);
        }
        if done == 0 && !self.fits_in_claim(at, fitting.need) {
            return false;
        }
        for (index, offer) in fitting.offers.iter().enumerate().skip(from) {
            if fitting.offers.len() - index < fitting.need - done || !self.take_step() {
                return false;
            }
            let Some(chosen) = self.choose(at.claim, fitting.subrequest, offer) else { continue };
            self.chosen.push(chosen);
            if self.devices(at, done + 1, index + 1) {
                return true;
            }
            self.chosen.pop();
        }
        false
    }

    fn take_step(&self) -> bool {
        self.steps.set(self.steps.get().saturating_sub(1));
        self.steps.get() > 0
    }

    /// Returns whether the claim can hold `need` more devices plus the minimum for its later requests.
    fn fits_in_claim(&self, at: Position, need: usize) -> bool {
        let least =
            |subrequests: &Vec<Candidates<'_>>| subrequests.iter().map(|one| one.need).min().unwrap_or_default();
        let later: usize = self.options[at.claim][at.request + 1..].iter().map(least).sum();
        self.chosen.iter().filter(|one| one.claim == at.claim).count() + need + later <= DEVICES_MAX
    }

    /// Selects a device if it is compatible with all earlier selections.
    fn choose(&self, claim: usize, subrequest: &'a SubRequest, offer: &Offer<'a>) -> Option<Chosen<'a>> {
        let same = self.chosen.iter().filter(|one| one.offer.device.id == offer.device.id);
        let is_whole = !offer.device.allow_multiple_allocations;
        let clashes = is_whole && same.clone().any(|one| !subrequest.admin_access || one.claim == claim);
        let holds = |constraint: &Constraint| self.holds(claim, constraint, subrequest, offer);
        let fits = !clashes && self.claims[claim].constraints.iter().all(holds) && self.counters_suffice(offer);
        let consumed = fits.then(|| offer.share(self.devices, subrequest, same.map(|one| &one.consumed)))??;
        Some(Chosen { claim, subrequest, offer: *offer, consumed })
    }

    fn holds(&self, claim: usize, constraint: &Constraint, subrequest: &SubRequest, offer: &Offer<'_>) -> bool {
        if !constraint.applies_to(subrequest) {
            return true;
        }
        let (name, alike) = match (&constraint.match_attribute, &constraint.distinct_attribute) {
            (Some(name), _) => (name, true),
            (None, Some(name)) => (name, false),
            (None, None) => return false,
        };
        let Some(value) = offer.device.attributes.get(name) else { return false };
        let mut others = self.chosen.iter().filter(|one| one.claim == claim && constraint.applies_to(one.subrequest));
        others.all(|one| (one.offer.device.attributes.get(name) == Some(value)) == alike)
    }

    /// Returns whether the pool has enough counters for the device. A device in use has already consumed them.
    fn counters_suffice(&self, offer: &Offer<'_>) -> bool {
        let Some(left) = self.counters.get(offer.id) else { return true };
        let chosen =
            self.chosen.iter().filter(|one| std::ptr::eq(one.offer.pool, offer.pool)).map(|one| one.offer.device);
        let mut counted = BTreeSet::from([offer.device.id.as_str()]);
        let is_new = |device: &&Device| self.devices.taken.get(&device.id).is_none();
        let others: Vec<&Device> = chosen.filter(|one| counted.insert(&one.id)).filter(is_new).collect();
        let is_used = !is_new(&offer.device) || self.chosen.iter().any(|one| one.offer.device.id == offer.device.id);
        is_used
            || consumed(offer.device).all(|(name, amount)| {
                let same = others.iter().flat_map(|device| consumed(device)).filter(|(other, _)| *other == name);
                let all = same.fold(amount.clone(), |sum, (_, one)| sum.plus(one));
                left.get(&name).is_some_and(|left| all <= *left)
            })
    }
}
