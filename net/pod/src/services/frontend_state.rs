//! The kernel objects of one frontend: elements in a few maps, and a chain that all frontends with the same endpoint
//! count share. Does no I/O.
//!
//! An endpoint keeps its slot while it serves, and the last endpoint fills a freed slot. Adding or removing one
//! endpoint therefore changes two or three elements, however many endpoints there are.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::chain::{Chain, Fence, Serve, base, digit, header, tracks_affinity};
use super::frontend::{Family, Frontend, Verdict};

/// Offset basis and prime of FNV-1a, 32 bits (draft-eastlake-fnv).
const FNV_BASIS: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;

/// Maximum stand-ins per frontend. The clients of the oldest one select an endpoint again.
const STAND_INS_LIMIT: usize = 256;

/// An element of a set, or of a map if it has data. Ordered by set, then key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Element {
    /// The set's name.
    pub(crate) set: String,
    /// The key, as `nft -nn` prints it.
    pub(crate) key: String,
    /// The value, in the same syntax. Empty for sets.
    pub(crate) data: String,
}

impl Element {
    /// Creates an element in this IP family's variant of `set`.
    pub(crate) fn new(set: &str, family: Family, key: String, data: String) -> Self {
        Self { set: format!("{set}{}", digit(family)), key, data }
    }
}

/// The installed state of a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrontendState {
    /// The endpoints by slot. Empty if there are none.
    slots: Vec<Slot>,
    /// The oldest comes first.
    stand_ins: Vec<StandIn>,
    /// As in [`Verdict::Serve`].
    affinity_seconds: Option<u32>,
    masquerade: bool,
    /// Restricts the allowed clients.
    fence: Option<Fence>,
    /// Without endpoints, drop packets instead of rejecting them.
    drops: bool,
    /// Whether the address is a load balancer address.
    balanced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    endpoint: SocketAddr,
    /// The ID stored for session affinity. It is stable while the endpoint serves, and usually the same after a
    /// restart.
    id: u16,
}

/// Serves the sticky clients of an endpoint on an unreachable node. They keep its ID, so they return when it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StandIn {
    absent: Slot,
    endpoint: SocketAddr,
}

impl FrontendState {
    /// Computes the next state from the installed one.
    pub(super) fn next(before: Option<&Self>, verdict: &Verdict, balanced: bool) -> Self {
        let (endpoints, affinity_seconds, masquerade) = match verdict {
            Verdict::Serve { endpoints, affinity_seconds, masquerade } => {
                (endpoints.as_slice(), *affinity_seconds, *masquerade)
            }
            Verdict::Refuse | Verdict::Drop => (&[][..], None, false),
        };

        let mut missing = BTreeMap::<SocketAddr, usize>::new();
        for endpoint in endpoints {
            *missing.entry(*endpoint).or_default() += 1;
        }

        // Remove the slots that are no longer needed. The last slot moves into each gap.
        let mut slots = before.map(|state| state.slots.clone()).unwrap_or_default();
        let mut at = 0;
        while at < slots.len() {
            match missing.get_mut(&slots[at].endpoint) {
                Some(count @ 1..) => {
                    *count -= 1;
                    at += 1;
                }
                _ => drop(slots.swap_remove(at)),
            }
        }

        for (endpoint, count) in missing.into_iter().filter(|(_, count)| *count > 0) {
            // Only affinity uses the ID, and it never goes with repeated endpoints.
            let id = free_id(&slots, &endpoint);
            slots.extend(std::iter::repeat_n(Slot { endpoint, id }, count));
        }

        // Hashed clients must find an endpoint that comes back in its old slot.
        if affinity_seconds.is_some() && endpoints.iter().any(|endpoint| !tracks_affinity(Family::of(&endpoint.ip()))) {
            slots.sort_by_key(|slot| slot.endpoint);
        }

        Self {
            slots,
            stand_ins: Vec::new(),
            affinity_seconds,
            masquerade,
            fence: None,
            drops: *verdict == Verdict::Drop,
            balanced,
        }
    }

    /// Gives a stand-in to each endpoint that was removed because it is unreachable. A stand-in is another endpoint,
    /// which serves the absent one's sticky clients. If the endpoint never returns, its clients stay with the stand-in,
    /// so that they move only once.
    pub(super) fn keep_affinity(&mut self, before: &Self, is_unreachable: impl Fn(IpAddr) -> bool) {
        let Some(first) = self.slots.first() else { return };
        if self.affinity_seconds.is_none() || !tracks_affinity(Family::of(&first.endpoint.ip())) {
            return;
        }

        // An earlier slot is treated as its own stand-in, so that one loop covers both.
        let served = before.slots.iter().map(|slot| StandIn { absent: *slot, endpoint: slot.endpoint });
        for StandIn { absent, endpoint } in before.stand_ins.iter().copied().chain(served) {
            if self.slots.iter().any(|slot| slot.id == absent.id) {
                // The endpoint still serves, or is back.
                continue;
            }

            if self.endpoints().any(|serving| serving == endpoint) {
                self.stand_ins.push(StandIn { absent, endpoint });
            } else if is_unreachable(absent.endpoint.ip()) {
                let endpoint = self.slots[usize::from(absent.id) % self.slots.len()].endpoint;
                self.stand_ins.push(StandIn { absent, endpoint });
            }
        }

        self.stand_ins.drain(..self.stand_ins.len().saturating_sub(STAND_INS_LIMIT));
    }

    /// Filters the frontend's connections, unless it rejects all. One that drops still serves this node's clients.
    pub(super) fn set_fence(&mut self, fence: Fence) {
        if !self.slots.is_empty() || self.drops {
            self.fence = Some(fence);
        }
    }

    /// Iterates over the endpoints in slot order.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = SocketAddr> {
        self.slots.iter().map(|slot| slot.endpoint)
    }

    /// Returns the chains that the frontend needs.
    pub(super) fn chains(&self, frontend: &Frontend) -> impl Iterator<Item = Chain> {
        self.serve(frontend).map(Chain::Serve).into_iter().chain(self.fence.clone().map(Chain::Fence))
    }

    /// Returns the chain that selects an endpoint, or `None` without endpoints.
    fn serve(&self, frontend: &Frontend) -> Option<Serve> {
        (!self.slots.is_empty()).then(|| Serve {
            family: Family::of(&frontend.address),
            node_port: frontend.is_node_port(),
            masquerade: self.masquerade,
            inside: frontend.inside,
            affinity_seconds: self.affinity_seconds,
            endpoints: self.slots.len(),
        })
    }

    /// Returns the frontend's set and map elements.
    pub(super) fn elements(&self, frontend: &Frontend) -> Vec<Element> {
        let family = Family::of(&frontend.address);
        let key = format!("{} . {} . {}", frontend.address, frontend.protocol.number(), frontend.port);
        let element = |set: &str, key: String, data: String| Element::new(set, family, key, data);

        let balanced = self.is_listed(frontend).then(|| element("balanced", key.clone(), String::new()));
        let fenced = self.fence.as_ref().map(|fence| element("fenced", key.clone(), format!("jump {}", fence.name())));

        let Some(chain) = self.serve(frontend).map(Chain::Serve) else {
            let verdict = if self.drops { "drop" } else { "goto refuse" };
            return balanced.into_iter().chain(fenced).chain([element("refused", key, verdict.into())]).collect();
        };

        let map = if frontend.inside { "inside" } else { "services" };
        let mut elements = vec![element(map, key.clone(), format!("goto {}", chain.name()))];
        if frontend.inside {
            elements.push(element("spared", key.clone(), "accept".into()));
        }
        elements.extend(balanced);
        elements.extend(fenced);

        let base = base(self.masquerade, frontend.inside);
        for (slot, number) in self.slots.iter().zip(0u32..) {
            let slot_key = format!("{key} . {}", base | number);
            let target = format!("{} . {}", slot.endpoint.ip(), slot.endpoint.port());
            if self.affinity_seconds.is_some() && tracks_affinity(family) {
                let id = base | u32::from(slot.id);
                elements.push(element("ids", slot_key, id.to_string()));
                elements.push(element("sticky", format!("{key} . {id}"), target));
            } else {
                elements.push(element("slots", slot_key, target));
            }
        }

        for StandIn { absent, endpoint } in &self.stand_ins {
            let id = base | u32::from(absent.id);
            elements.push(element(
                "sticky",
                format!("{key} . {id}"),
                format!("{} . {}", endpoint.ip(), endpoint.port()),
            ));
        }
        elements
    }

    /// Returns the length of [`Self::elements`] without building them.
    pub(super) fn size(&self, frontend: &Frontend) -> usize {
        let is_sticky = self.affinity_seconds.is_some() && tracks_affinity(Family::of(&frontend.address));
        let per_slot = if is_sticky { 2 } else { 1 };
        let optional = [frontend.inside, self.fence.is_some(), self.is_listed(frontend)];
        let optional_count = optional.into_iter().filter(|is_present| *is_present).count();

        1 + optional_count + self.stand_ins.len() + self.slots.len() * per_slot
    }

    /// Returns whether the frontend has an element in the set `balanced`.
    fn is_listed(&self, frontend: &Frontend) -> bool {
        self.balanced && !frontend.inside
    }

    /// Returns the elements that this frontend may share with others.
    pub(super) fn shared(&self, frontend: &Frontend, is_own_pod: impl Fn(&IpAddr) -> bool) -> Vec<SharedElement> {
        let address = (!frontend.is_node_port()).then_some(SharedElement::Service(frontend.address));
        let pods = self.endpoints().map(|endpoint| endpoint.ip()).filter(is_own_pod).map(SharedElement::OwnPod);
        address.into_iter().chain(pods).collect()
    }
}

/// An element that several frontends may need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SharedElement {
    /// A Service address, whose other ports are rejected.
    Service(IpAddr),
    /// A local endpoint, which may reach itself through a Service (hairpin).
    OwnPod(IpAddr),
}

impl SharedElement {
    pub(super) fn element(&self) -> Element {
        match self {
            Self::Service(ip) => Element::new("addresses", Family::of(ip), ip.to_string(), String::new()),
            Self::OwnPod(ip) => Element::new("hairpin", Family::of(ip), format!("{ip} . {ip}"), String::new()),
        }
    }
}

/// Returns the filter for `loadBalancerSourceRanges`.
pub(super) fn source_fence(family: Family, clients: &[IpNet]) -> Fence {
    let ours = clients.iter().filter(|range| Family::of(&range.addr()) == family);
    let allow = |range: &IpNet| format!("{} saddr {} return", header(family), range.trunc());

    let mut rules: Vec<String> = ours.map(allow).collect();
    rules.sort();
    rules.dedup();
    Fence { family, rules }
}

/// Returns the endpoint's hash, or the next free ID after it. There are never more endpoints than IDs.
fn free_id(slots: &[Slot], endpoint: &SocketAddr) -> u16 {
    let text = endpoint.to_string();
    let hash = text.bytes().fold(FNV_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME));
    let first = (hash ^ (hash >> 16)) as u16;

    let taken = |id: &u16| slots.iter().any(|slot| slot.id == *id);
    (0..=u16::MAX).map(|step| first.wrapping_add(step)).find(|id| !taken(id)).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::objects::Protocol;

    fn next(before: Option<&FrontendState>, verdict: &Verdict) -> FrontendState {
        FrontendState::next(before, verdict, false)
    }

    const FRONT: &str = "10.43.0.5 . 6 . 80";

    fn frontend() -> Frontend {
        Frontend::new("10.43.0.5".parse().unwrap(), Protocol::Tcp, 80)
    }

    fn serve(hosts: &[u8], affinity_seconds: Option<u32>) -> Verdict {
        let endpoints = hosts.iter().map(|host| SocketAddr::from(([10, 42, 0, *host], 8080))).collect();
        Verdict::Serve { endpoints, affinity_seconds, masquerade: false }
    }

    /// Applies the endpoint lists in order, then checks the last octet of each slot's endpoint.
    fn check(verdicts: &[&[u8]], expect: &[u8]) {
        let mut state = None;
        for hosts in verdicts {
            state = Some(next(state.as_ref(), &serve(hosts, None)));
        }
        let hosts = state.iter().flat_map(FrontendState::endpoints).map(|one| match one.ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => 0,
        });
        assert_eq!(hosts.collect::<Vec<_>>(), expect, "{verdicts:?}");
    }

    #[test]
    fn endpoints_keep_slots_and_last_fills_gap() {
        check(&[&[1, 2, 3]], &[1, 2, 3]);
        check(&[&[1, 2, 3], &[2, 3]], &[3, 2]);
        check(&[&[2, 3], &[1, 2, 3]], &[2, 3, 1]);
        check(&[&[1, 2, 3, 4], &[9]], &[9]);
        check(&[&[1, 2], &[], &[2]], &[2]);
    }

    fn texts(state: &FrontendState) -> Vec<String> {
        state.elements(&frontend()).iter().map(|one| format!("{} {} : {}", one.set, one.key, one.data)).collect()
    }

    #[test]
    fn elements_name_the_slot_and_the_chain() {
        let plain = next(None, &serve(&[1, 2], None));
        assert_eq!(
            texts(&plain),
            [
                format!("services4 {FRONT} : goto serve4_2"),
                format!("slots4 {FRONT} . 1296367616 : 10.42.0.1 . 8080"),
                format!("slots4 {FRONT} . 1296367617 : 10.42.0.2 . 8080"),
            ]
        );
        let dropping = next(Some(&plain), &Verdict::Drop);
        assert_eq!(texts(&dropping), [format!("refused4 {FRONT} : drop")]);
        assert_eq!(texts(&next(None, &Verdict::Refuse)), [format!("refused4 {FRONT} : goto refuse")]);
    }

    #[test]
    fn affinity_ids_survive_restart() {
        let first = next(None, &serve(&[1, 2, 3], Some(60)));
        let grown = next(Some(&next(Some(&first), &serve(&[3], Some(60)))), &serve(&[1, 3], Some(60)));
        let fresh = next(None, &serve(&[1, 3], Some(60)));
        let sticky = |state: &FrontendState| {
            let mut all = texts(state);
            all.retain(|text| text.starts_with("sticky4"));
            all.sort();
            all
        };
        assert_eq!(sticky(&grown), sticky(&fresh));
        assert_eq!(sticky(&fresh).len(), 2);
        assert!(texts(&fresh)[0].ends_with("goto serve4_2_for_60"));
    }
}
