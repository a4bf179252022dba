//! Computes a node's `capacity` and `allocatable`.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/> and
//! <https://kubernetes.io/docs/tasks/administer-cluster/extended-resource-node/>.

use api::{
    kinds::read::entries,
    quantity::{Format, Quantity},
};
use serde_json::Value;

use super::{ResourceList, facts::Facts};
use crate::{marks::Signal, resources::quantity};

/// Billionths per unit.
const NANO: i128 = 1_000_000_000;

/// Returns capacity and allocatable. Allocatable is the capacity minus reservations and eviction thresholds. Extended
/// resources (`example.com/dongle`) keep the capacity stored in `status`, and their allocatable amount follows it.
pub(super) fn lists(facts: &Facts, status: &Value) -> (ResourceList, ResourceList) {
    let (mut capacity, mut allocatable) = (ResourceList::new(), ResourceList::new());
    let own = own(facts);
    let others = entries(status, "/capacity").filter(|(name, _)| !own.iter().any(|(own, ..)| own == name));
    for (name, amount) in others {
        capacity.insert(name.to_owned(), amount.clone());
        let amount = Quantity::from_json(amount).map(|all| rest(facts, name, &all, None).to_string().into());
        allocatable.extend(amount.ok().map(|amount| (name.to_owned(), amount)));
    }
    for (name, all, kept) in own {
        allocatable.insert(name.clone(), rest(facts, &name, &all, Some(&kept)).to_string().into());
        capacity.insert(name, all.to_string().into());
    }
    (capacity, allocatable)
}

/// Returns (name, capacity, amount to keep free) for each resource that the node measures itself.
fn own(facts: &Facts) -> Vec<(String, Quantity, Quantity)> {
    let units = |count: i64, format| Quantity::from_nanos(i128::from(count) * NANO, format);
    let kept = |amount| units(amount, Format::BinarySi);
    let cpu = Quantity::from_nanos(i128::from(facts.cpu_milli) * (NANO / 1_000), Format::DecimalSi);
    let pages = |(size, count): &(i64, i64)| size.saturating_mul(*count);
    let set_aside = facts.huge_pages.iter().map(pages).fold(0, i64::saturating_add);
    let mut all = vec![
        ("cpu".to_owned(), cpu, kept(0)),
        (
            "memory".to_owned(),
            units(facts.memory_bytes / 1_024 * 1_024, Format::BinarySi),
            kept(facts.marks.left(Signal::Memory, facts.memory_bytes).saturating_add(set_aside)),
        ),
        (
            "ephemeral-storage".to_owned(),
            units(facts.disk_bytes / 1_024 * 1_024, Format::BinarySi),
            kept(facts.marks.left(Signal::Disk, facts.disk_bytes)),
        ),
        ("pods".to_owned(), units(facts.pods_max, Format::DecimalSi), kept(0)),
    ];
    all.extend(facts.huge_pages.iter().map(|one| {
        let name = format!("hugepages-{}", units(one.0, Format::BinarySi));
        (name, units(pages(one), Format::BinarySi), kept(0))
    }));
    all
}

/// Returns the amount that is left for pods, at least zero.
fn rest(facts: &Facts, name: &str, all: &Quantity, kept: Option<&Quantity>) -> Quantity {
    let reserved = quantity(&facts.reserved, name);
    let rest = reserved.iter().chain(kept).fold(all.clone(), |rest, taken| rest.minus(taken));
    if rest.nanos() < 0 { Quantity::from_nanos(0, Format::DecimalSi) } else { rest }
}
