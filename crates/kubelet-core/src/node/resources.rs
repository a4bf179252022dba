//! Computes a node's `capacity` and `allocatable`.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/> and
//! <https://kubernetes.io/docs/tasks/administer-cluster/extended-resource-node/>.

use api::kinds::read::entries;
use api::quantity::{Format, Quantity};
use api_json::Value;

use super::ResourceList;
use super::host_info::HostInfo;
use crate::eviction_thresholds::Signal;
use crate::resources::quantity;

/// Billionths per unit.
const NANO: i128 = 1_000_000_000;

/// Returns capacity and allocatable. Allocatable is the capacity minus reservations and eviction thresholds. Extended
/// resources (`example.com/dongle`) keep the capacity stored in `status`, and their allocatable amount follows it.
pub(super) fn lists(host: &HostInfo, status: &Value) -> (ResourceList, ResourceList) {
    let (mut capacity, mut allocatable) = (ResourceList::new(), ResourceList::new());
    let native = native(host);
    let others = entries(status, "/capacity").filter(|(name, _)| !native.iter().any(|(native, ..)| native == name));
    for (name, amount) in others {
        capacity.insert(name.to_owned(), amount.clone());
        let amount = Quantity::from_json(amount).map(|all| rest(host, name, &all, None).to_string().into());
        allocatable.extend(amount.ok().map(|amount| (name.to_owned(), amount)));
    }
    for (name, all, headroom) in native {
        allocatable.insert(name.clone(), rest(host, &name, &all, Some(&headroom)).to_string().into());
        capacity.insert(name, all.to_string().into());
    }
    (capacity, allocatable)
}

/// Returns (name, capacity, amount to keep free) for each resource that the node measures itself.
fn native(host: &HostInfo) -> Vec<(String, Quantity, Quantity)> {
    let units = |count: i64, format| Quantity::from_nanos(i128::from(count) * NANO, format);
    let headroom = |amount| units(amount, Format::BinarySi);
    let cpu = Quantity::from_nanos(i128::from(host.cpu_milli) * (NANO / 1_000), Format::DecimalSi);
    let pages = |(size, count): &(i64, i64)| size.saturating_mul(*count);
    let huge_page_bytes = host.huge_pages.iter().map(pages).fold(0, i64::saturating_add);
    let mut all = vec![
        ("cpu".to_owned(), cpu, headroom(0)),
        (
            "memory".to_owned(),
            units(host.memory_bytes / 1_024 * 1_024, Format::BinarySi),
            headroom(
                host.eviction_thresholds.threshold(Signal::Memory, host.memory_bytes).saturating_add(huge_page_bytes),
            ),
        ),
        (
            "ephemeral-storage".to_owned(),
            units(host.disk_bytes / 1_024 * 1_024, Format::BinarySi),
            headroom(host.eviction_thresholds.threshold(Signal::Disk, host.disk_bytes)),
        ),
        ("pods".to_owned(), units(host.pods_max, Format::DecimalSi), headroom(0)),
    ];
    all.extend(host.huge_pages.iter().map(|one| {
        let name = format!("hugepages-{}", units(one.0, Format::BinarySi));
        (name, units(pages(one), Format::BinarySi), headroom(0))
    }));
    all
}

/// Returns the amount that is left for pods, at least zero.
fn rest(host: &HostInfo, name: &str, all: &Quantity, headroom: Option<&Quantity>) -> Quantity {
    let reserved = quantity(&host.reserved, name);
    let rest = reserved.iter().chain(headroom).fold(all.clone(), |rest, taken| rest.minus(taken));
    if rest.nanos() < 0 { Quantity::from_nanos(0, Format::DecimalSi) } else { rest }
}
