//! Sums the requests or limits of a pod's containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>.

use std::collections::BTreeMap;

use api::quantity::Quantity;
use serde_json::Value;

use super::quantity;
use crate::model::{Pod, Resources as ResourceRequirements};

/// Amounts by resource.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// Returns a pod's effective requests or limits, as selected by `of`, without overhead. This is the largest sum over
/// containers that run at the same time. Pod-level resources override it.
pub(crate) fn total(pod: &Pod, of: fn(&ResourceRequirements) -> &BTreeMap<String, Value>) -> Amounts {
    let (mut running, mut sidecars, mut peak) = (Amounts::new(), Amounts::new(), Amounts::new());
    for one in &pod.spec.containers {
        add(&mut running, of(&one.resources));
    }
    for one in &pod.spec.init_containers {
        if one.is_sidecar() {
            add(&mut running, of(&one.resources));
            add(&mut sidecars, of(&one.resources));
            raise(&mut peak, &sidecars);
        } else {
            // An init container runs alongside the sidecars that started before it.
            let mut beside = sidecars.clone();
            add(&mut beside, of(&one.resources));
            raise(&mut peak, &beside);
        }
    }
    raise(&mut peak, &running);
    let whole = pod.spec.resources.iter().flat_map(|whole| amounts(of(whole)));
    peak.extend(whole);
    peak
}

/// Adds a list to a sum.
pub(crate) fn add(sum: &mut Amounts, list: &BTreeMap<String, Value>) {
    for (name, amount) in amounts(list) {
        let sum = sum.entry(name).or_insert_with(|| amount.minus(&amount));
        *sum = sum.plus(&amount);
    }
}

fn amounts(list: &BTreeMap<String, Value>) -> impl Iterator<Item = (String, Quantity)> {
    list.keys().filter_map(|name| Some((name.clone(), quantity(list, name)?)))
}

fn raise(peak: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if peak.get(name).is_none_or(|old| old.nanos() < amount.nanos()) {
            peak.insert(name.clone(), amount.clone());
        }
    }
}
