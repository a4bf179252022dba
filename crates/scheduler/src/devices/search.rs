//! Finds devices on one node that satisfy all requests of a set of claims.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#allocating-claims>.
//!
//! The search is depth-first over claims, requests, alternatives and devices. As upstream, the first solution wins.
//! Devices that are unsuitable on their own are filtered out beforehand. All nodes of one scheduling attempt share a
//! step budget.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use api::kinds::device_taint_rule::DeviceId;
use api::quantity::Quantity;

use super::Devices;
use super::capacity::{self, Consumed};
use super::claim::{Claim, Constraint, SubRequest};
use super::error::AllocationError;
use super::pool::{Pool, PoolId};
use super::selector::{DeviceMatches, SelectorEvaluator};
use super::slice::{CounterId, Device, Slice};
use crate::node::Node;

/// The maximum number of devices per claim.
const DEVICES_MAX: usize = 32;

/// A device that the node can access.
#[derive(Clone, Copy)]
pub(super) struct Offer<'a> {
    id: &'a PoolId,
    pool: &'a Pool,
    pub(super) slice: &'a Slice,
    pub(super) device: &'a Device,
    /// The device's index in the slice.
    index: usize,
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
    counters: BTreeMap<&'a PoolId, BTreeMap<&'a CounterId, Quantity>>,
    chosen: Vec<Chosen<'a>>,
    steps: &'s Cell<u32>,
}

/// Selects devices for all claims.
///
/// # Errors
/// Returns the reason, in upstream's wording, if there is no solution.
pub(super) fn search<'a>(
    devices: &'a Devices,
    evaluator: &SelectorEvaluator,
    claims: &[&'a Claim],
    node: &'a Node,
    steps: &Cell<u32>,
) -> Result<Vec<Chosen<'a>>, AllocationError> {
    let pools = devices.pools.of_node(node);

    let mut options = Options::new();
    for claim in claims {
        let mut requests = Vec::new();
        for request in &claim.requests {
            let mut subrequests = Vec::new();
            for subrequest in &request.subrequests {
                subrequests.extend(candidates(devices, evaluator, &pools, node, subrequest)?);
            }
            if subrequests.is_empty() {
                return Err(AllocationError::NoDevices);
            }
            requests.push(subrequests);
        }
        options.push(requests);
    }

    let counters = pools
        .iter()
        .filter(|(_, pool)| !pool.counters.is_empty())
        .map(|(id, pool)| (*id, remaining_counters(devices, pool)))
        .collect();

    let mut search = Search { devices, claims, options: &options, counters, chosen: Vec::new(), steps };
    if search.satisfy_from(0, 0) {
        Ok(search.chosen)
    } else if steps.get() == 0 {
        Err(AllocationError::OutOfSteps)
    } else {
        Err(AllocationError::NoDevices)
    }
}

/// Returns the candidates for a subrequest, or `None` if there are too few.
fn candidates<'a>(
    devices: &'a Devices,
    evaluator: &SelectorEvaluator,
    pools: &[(&'a PoolId, &'a Pool)],
    node: &'a Node,
    subrequest: &'a SubRequest,
) -> Result<Option<Candidates<'a>>, AllocationError> {
    let class_selectors =
        devices.classes.get(&subrequest.class).map(|class| class.spec.selectors.as_slice()).unwrap_or_default();

    let mut offers = Vec::new();
    for (id, pool) in pools {
        // A request for a number of devices can do without this pool. A request for all devices cannot.
        if let Some(problem) = pool.problem {
            if subrequest.count().is_none() {
                let (driver, name) = id;
                return Err(AllocationError::UnusablePool {
                    request: subrequest.name.clone(),
                    pool: format!("{driver}/{name}"),
                    problem,
                });
            }
            continue;
        }

        for slice in pool.current.iter().filter(|slice| slice.concerns(node)) {
            let selectors = class_selectors.iter().chain(&subrequest.selectors);
            let matches =
                selectors.map(|selector| evaluator.results(selector, slice)).collect::<Result<Vec<_>, _>>()?;

            for (index, device) in slice.spec.devices.iter().enumerate() {
                let offer = Offer { id, pool, slice, device, index };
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
        // A request for all devices fails if any matching device is not free.
        None if offers.iter().all(is_free) => offers.len(),
        None => return Ok(None),
    };

    Ok((need > 0 && offers.len() >= need).then_some(Candidates { subrequest, need, offers }))
}

/// Returns a pool's counters minus what its allocated devices consume.
fn remaining_counters<'a>(devices: &Devices, pool: &'a Pool) -> BTreeMap<&'a CounterId, Quantity> {
    let mut remaining: BTreeMap<_, _> = pool.counters.iter().map(|(name, amount)| (name, amount.clone())).collect();

    let pool_devices = pool.current.iter().flat_map(|slice| &slice.spec.devices);
    for device in pool_devices.filter(|device| devices.taken.get(&device.id).is_some()) {
        for (name, amount) in device.consumed_counters() {
            if let Some(remaining) = remaining.get_mut(&name) {
                *remaining = remaining.minus(amount);
            }
        }
    }
    remaining
}

impl Offer<'_> {
    /// Returns whether the device matches all selectors, given their results for its slice.
    fn meets(&self, results: &[DeviceMatches]) -> Result<bool, AllocationError> {
        for matches in results {
            match &matches[self.index] {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => {
                    return Err(AllocationError::Selector { device: self.device.id.clone(), error: error.clone() });
                }
            }
        }
        Ok(true)
    }

    /// Returns whether the device is unallocated, tolerated and has enough capacity.
    fn is_free(&self, devices: &Devices, subrequest: &SubRequest) -> bool {
        let usage = devices.taken.get(&self.device.id);
        let is_taken = usage.is_some_and(|usage| !self.device.allow_multiple_allocations || usage.exclusive > 0);
        if is_taken && !subrequest.admin_access {
            return false;
        }

        let spec = &self.slice.spec;
        let id = DeviceId { driver: &spec.driver, pool: &spec.pool.name, device: &self.device.name };
        let mut taints = self.device.blocking.iter().chain(devices.taint_rules.of_device(id));

        taints.all(|taint| subrequest.tolerates(taint)) && self.share(devices, subrequest, [].iter()).is_some()
    }

    /// Returns what a subrequest consumes of the device, or `None` if it does not fit beside the allocated and the
    /// `pending` shares.
    fn share<'b>(
        &self,
        devices: &'b Devices,
        subrequest: &SubRequest,
        pending: impl Iterator<Item = &'b Consumed> + Clone,
    ) -> Option<Consumed> {
        let usage = if subrequest.admin_access { None } else { devices.taken.get(&self.device.id) };
        let allocated = usage.map(|usage| &usage.consumed);

        capacity::share(
            self.device,
            &self.slice.spec.driver,
            &subrequest.capacity.requests,
            allocated.into_iter().chain(pending),
        )
    }
}

impl<'a> Search<'_, 'a> {
    /// Satisfies this request and all later ones.
    fn satisfy_from(&mut self, claim: usize, request: usize) -> bool {
        let Some(requests) = self.options.get(claim) else { return true };
        let Some(subrequests) = requests.get(request) else { return self.satisfy_from(claim + 1, 0) };

        (0..subrequests.len()).any(|subrequest| self.select_devices(Position { claim, request, subrequest }, 0, 0))
    }

    /// Selects more devices after the `done` already selected. Starts at index `from`, because their order does not
    /// matter.
    fn select_devices(&mut self, position: Position, done: usize, from: usize) -> bool {
        let candidates = &self.options[position.claim][position.request][position.subrequest];
        if done == candidates.need {
            return self.satisfy_from(position.claim, position.request + 1);
        }
        if done == 0 && !self.fits_in_claim(position, candidates.need) {
            return false;
        }

        for (index, offer) in candidates.offers.iter().enumerate().skip(from) {
            let too_few_left = candidates.offers.len() - index < candidates.need - done;
            if too_few_left || !self.take_step() {
                return false;
            }

            let Some(chosen) = self.choose(position.claim, candidates.subrequest, offer) else { continue };
            self.chosen.push(chosen);
            if self.select_devices(position, done + 1, index + 1) {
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
    fn fits_in_claim(&self, position: Position, need: usize) -> bool {
        let least = |subrequests: &Vec<Candidates<'_>>| {
            subrequests.iter().map(|candidates| candidates.need).min().unwrap_or_default()
        };
        let later: usize = self.options[position.claim][position.request + 1..].iter().map(least).sum();
        let earlier = self.chosen.iter().filter(|chosen| chosen.claim == position.claim).count();

        earlier + need + later <= DEVICES_MAX
    }

    /// Selects a device if it is compatible with all earlier selections.
    fn choose(&self, claim: usize, subrequest: &'a SubRequest, offer: &Offer<'a>) -> Option<Chosen<'a>> {
        let earlier_uses = self.chosen.iter().filter(|chosen| chosen.offer.device.id == offer.device.id);

        // Admin access can share an exclusive device, but only with other claims.
        let conflicts = |chosen: &Chosen<'_>| !subrequest.admin_access || chosen.claim == claim;
        if !offer.device.allow_multiple_allocations && earlier_uses.clone().any(conflicts) {
            return None;
        }

        let holds = |constraint: &Constraint| self.holds(claim, constraint, subrequest, offer);
        if !self.claims[claim].constraints.iter().all(holds) || !self.counters_suffice(offer) {
            return None;
        }

        let consumed = offer.share(self.devices, subrequest, earlier_uses.map(|chosen| &chosen.consumed))?;
        Some(Chosen { claim, subrequest, offer: *offer, consumed })
    }

    /// Whether a constraint of the claim at index `claim` still holds if the offered device is chosen too. Its
    /// attribute must equal that of all the devices chosen so far, or differ from all of them.
    fn holds(&self, claim: usize, constraint: &Constraint, subrequest: &SubRequest, offer: &Offer<'_>) -> bool {
        if !constraint.applies_to(subrequest) {
            return true;
        }

        let (name, must_match) = match (&constraint.match_attribute, &constraint.distinct_attribute) {
            (Some(name), _) => (name, true),
            (None, Some(name)) => (name, false),
            (None, None) => return false,
        };
        let Some(value) = offer.device.attributes.get(name) else { return false };

        let mut others =
            self.chosen.iter().filter(|chosen| chosen.claim == claim && constraint.applies_to(chosen.subrequest));
        others.all(|chosen| (chosen.offer.device.attributes.get(name) == Some(value)) == must_match)
    }

    /// Returns whether the pool has enough counters for the device. A device in use has already consumed them.
    fn counters_suffice(&self, offer: &Offer<'_>) -> bool {
        let Some(remaining) = self.counters.get(offer.id) else { return true };

        let is_allocated = |device: &Device| self.devices.taken.get(&device.id).is_some();
        if is_allocated(offer.device) || self.chosen.iter().any(|chosen| chosen.offer.device.id == offer.device.id) {
            return true;
        }

        // `remaining` does not account for the devices that this search has newly selected.
        let mut counted = BTreeSet::new();
        let mut selected: Vec<&Device> = Vec::new();
        for Chosen { offer: other, .. } in &self.chosen {
            if std::ptr::eq(other.pool, offer.pool) && counted.insert(&other.device.id) && !is_allocated(other.device) {
                selected.push(other.device);
            }
        }

        offer.device.consumed_counters().all(|(id, amount)| {
            let total = selected
                .iter()
                .flat_map(|device| device.consumed_counters())
                .filter(|(other, _)| *other == id)
                .fold(amount.clone(), |sum, (_, used)| sum.plus(used));
            remaining.get(&id).is_some_and(|remaining| total <= *remaining)
        })
    }
}
