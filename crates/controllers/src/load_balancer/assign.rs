//! Assigns addresses to all Services in one pass, so that no address is assigned twice.
//!
//! A Service keeps its address while that address is valid. The others then choose in the order of their rank. The
//! result depends only on the cluster state.

use std::{collections::BTreeMap, net::IpAddr};

use api::meta;

use super::{
    nodes::{Nodes, with_endpoints},
    settings::{NAME, Range, Settings},
    wish::{Port, Wish, is_of},
};
use crate::View;

/// The result for one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The Service gets these addresses.
    Given(Vec<IpAddr>),
    /// The Service stays pending.
    Waits(Refusal),
}

/// Why a Service has no address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    /// The condition's reason, in CamelCase.
    pub(super) reason: &'static str,
    /// The condition's message.
    pub(super) message: String,
}

fn refuse<T>(reason: &'static str, message: String) -> Result<T, Refusal> {
    Err(Refusal { reason, message })
}

/// The addresses assigned so far.
struct Given<'w, 'a> {
    view: &'a dyn View,
    nodes: &'a Nodes,
    taken: BTreeMap<IpAddr, Vec<&'w Wish<'a>>>,
}

/// Returns one outcome per request, in order. `others` are Services whose addresses another load balancer assigned.
pub(super) fn assign<'w, 'a>(
    view: &'a dyn View,
    settings: &Settings,
    nodes: &'a Nodes,
    wishes: &'w [Wish<'a>],
    others: &'w [Wish<'a>],
) -> Vec<Outcome> {
    let mut given = Given { view, nodes, taken: BTreeMap::new() };
    others.iter().for_each(|other| given.note(other, &other.has));
    let mut order: Vec<usize> = (0..wishes.len()).collect();
    let pools: Vec<Option<Vec<Range>>> =
        wishes.iter().map(|wish| settings.pool(meta::namespace(wish.service))).collect();
    order.sort_by_cached_key(|at| {
        let may_stay =
            |ip: &IpAddr| pools[*at].as_ref().is_none_or(|pool| pool.iter().any(|range| range.contains(*ip)));
        (!wishes[*at].has.iter().any(may_stay), wishes[*at].rank())
    });
    let mut outcomes = vec![Outcome::Given(Vec::new()); wishes.len()];
    for at in order {
        let wish = &wishes[at];
        let found = match &pools[at] {
            Some(pool) => given.pooled(wish, pool),
            None => given.lent(wish),
        };
        outcomes[at] = match found {
            Ok(addresses) => {
                given.note(wish, &addresses);
                Outcome::Given(addresses)
            }
            Err(refusal) => Outcome::Waits(refusal),
        };
    }
    outcomes
}

impl<'w, 'a> Given<'w, 'a> {
    fn note(&mut self, wish: &'w Wish<'a>, addresses: &[IpAddr]) {
        addresses.iter().for_each(|ip| self.taken.entry(*ip).or_default().push(wish));
    }

    fn pooled(&self, wish: &Wish<'a>, pool: &[Range]) -> Result<Vec<IpAddr>, Refusal> {
        let (mut found, mut refused) = (Vec::new(), None);
        for family in wish.families() {
            match self.of_family(wish, pool, family) {
                Ok(ip) => found.push(ip),
                Err(refusal) if wish.needs_both() => return Err(refusal),
                Err(refusal) => drop(refused.get_or_insert(refusal)),
            }
        }
        match refused {
            Some(refusal) if found.is_empty() => Err(refusal),
            _ => Ok(found),
        }
    }

    fn of_family(&self, wish: &Wish<'a>, pool: &[Range], family: &str) -> Result<IpAddr, Refusal> {
        let in_pool = |ip: &IpAddr| pool.iter().any(|range| range.contains(*ip));
        if !wish.asks.is_empty() {
            let Some(ip) = wish.asks.iter().find(|ip| is_of(ip, family)).copied() else {
                return refuse("AddressNotAsked", format!("the requested addresses include no {family} address"));
            };
            return match self.holder(wish, ip) {
                _ if !in_pool(&ip) => {
                    let namespace = meta::namespace(wish.service);
                    refuse(
                        "NotInPool",
                        format!("{ip} is not in a pool for namespace {namespace} in ConfigMap kube-system/{NAME}"),
                    )
                }
                _ if self.nodes.all.contains(&ip) => refuse("NodeAddress", format!("{ip} is a node's own address")),
                Some(holder) => refuse("AddressInUse", format!("{ip} is in use by Service {}", name(holder))),
                None => Ok(ip),
            };
        }
        let is_free = |ip: &IpAddr| self.holder(wish, *ip).is_none() && !self.nodes.all.contains(ip);
        let has = wish.has.iter().copied().find(|ip| is_of(ip, family) && in_pool(ip) && is_free(ip));
        let fitting = pool.iter().filter(|range| is_of(&range.first, family));
        let free = || fitting.flat_map(|range| range.addresses()).find(is_free);
        has.or_else(free).map_or_else(
            || {
                refuse(
                    "PoolExhausted",
                    format!("no {family} address is free: add addresses to a pool in ConfigMap kube-system/{NAME}"),
                )
            },
            Ok,
        )
    }

    /// Returns the Service that prevents this one from using a pool address.
    fn holder(&self, wish: &Wish<'a>, ip: IpAddr) -> Option<&'w Wish<'a>> {
        let holders = self.taken.get(&ip).into_iter().flatten().copied();
        holders.into_iter().find(|holder| !wish.shares_with(holder) || wish.clash(holder).is_some())
    }

    /// Assigns the nodes' addresses, where each port can belong to one Service. A Service with addresses keeps them
    /// even if the port is taken on a new node. A Service without any waits until the port is free on all nodes, so
    /// that clients reach it on every node.
    fn lent(&self, wish: &Wish<'a>) -> Result<Vec<IpAddr>, Refusal> {
        if let Some((port, whose)) = wish.ports.iter().find_map(|port| Some((*port, self.nodes.reserved(*port)?))) {
            return refuse(
                "NodePortReserved",
                format!(
                    "port {} on the nodes is reserved for {whose}: choose another port, or configure pools in \
                     ConfigMap kube-system/{NAME}",
                    told(port)
                ),
            );
        }
        let with_endpoints = wish.is_local.then(|| with_endpoints(self.view, wish.service));
        let nodes = self
            .nodes
            .serving
            .iter()
            .filter(|(name, _)| with_endpoints.as_ref().is_none_or(|some| some.contains(*name)));
        let addresses: Vec<IpAddr> = nodes.flat_map(|(_, addresses)| addresses).copied().collect();
        let by_family =
            wish.families().into_iter().flat_map(|family| addresses.iter().filter(move |ip| is_of(ip, family)));
        let wanted = by_family.copied().filter(|ip| wish.asks.is_empty() || wish.asks.contains(ip));
        let clash = |ip: &IpAddr| {
            let holders = self.taken.get(ip).into_iter().flatten();
            holders.into_iter().find_map(|holder| Some((wish.clash(holder)?, *holder)))
        };
        let (free, held): (Vec<IpAddr>, Vec<IpAddr>) = wanted.partition(|ip| clash(ip).is_none());
        match held.first().and_then(clash) {
            Some((port, holder)) if free.is_empty() || (wish.has.is_empty() && !wish.is_local) => refuse(
                "NodePortInUse",
                format!(
                    "port {} on the nodes is in use by Service {}: choose another port, or configure pools in \
                     ConfigMap kube-system/{NAME}",
                    told(port),
                    name(holder),
                ),
            ),
            None if free.is_empty() => refuse(
                "NoNode",
                "no node can serve this Service: no node has a matching address, or no node has a ready endpoint".to_owned(),
            ),
            _ => Ok(free),
        }
    }
}

fn told((protocol, port): Port<'_>) -> String {
    format!("{port}/{protocol}")
}

fn name(wish: &Wish<'_>) -> String {
    format!("{}/{}", meta::namespace(wish.service), meta::name(wish.service))
}
