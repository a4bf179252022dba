//! Quota usage of ResourceClaims, by DeviceClass and by the extended resource that a class backs.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_json::Value;
use jiff::Timestamp;

use super::{Amounts, Lookup, is_extended, number, usage};
use crate::kinds::device_class::DEVICE_CLASS;
use crate::kinds::pod::POD;
use crate::kinds::read::{items, text};
use crate::kinds::resource_claim::RESOURCE_CLAIM;
use crate::meta;

/// The annotation that marks a claim that the scheduler generated for a pod's extended resources.
pub const GENERATED_CLAIM: &str = "resource.kubernetes.io/extended-resource-claim";

/// The suffix after a device class name.
const DEVICES: &str = ".deviceclass.resource.k8s.io/devices";

/// The prefix of a device class's implicit extended resource. A pod that requests it gets a ResourceClaim, which is
/// what is counted.
const DEVICES_AS_RESOURCE: &str = "requests.deviceclass.resource.kubernetes.io/";

/// The usage of a request with `allocationMode: All`: the most devices that a claim can have.
const DEVICES_MAX: usize = 32;

/// Returns whether claims can count toward a quota resource.
pub(super) fn tracks(resource: &str) -> bool {
    resource.ends_with(DEVICES)
        || resource.starts_with(DEVICES_AS_RESOURCE)
        || (is_extended(resource) && resource.contains('/'))
}

/// Adds the number of devices per class. Among subrequests, the largest count for each class is used.
pub(super) fn add_by_class(claim: &Value, used: &mut Amounts) {
    let count = |device_request: &Value| match text(device_request, "/allocationMode") {
        "All" => DEVICES_MAX,
        _ => device_request
            .get("count")
            .and_then(Value::as_u64)
            .map_or(1, |count| usize::try_from(count).unwrap_or(DEVICES_MAX)),
    };

    let mut totals: BTreeMap<String, usize> = BTreeMap::new();
    for request in items(claim, "/spec/devices/requests") {
        let mut largest: BTreeMap<&str, usize> = BTreeMap::new();
        for device_request in request.get("exactly").into_iter().chain(items(request, "/firstAvailable")) {
            let known = largest.entry(text(device_request, "/deviceClassName")).or_default();
            *known = count(device_request).max(*known);
        }

        for (class, count) in largest {
            for name in [format!("{class}{DEVICES}"), format!("{DEVICES_AS_RESOURCE}{class}")] {
                *totals.entry(name).or_default() += count;
            }
        }
    }

    used.extend(totals.into_iter().map(|(name, count)| (name, number(count))));
}

/// Adds a claim's devices under the `extendedResourceName` of their classes. `used` is the claim's usage by class.
///
/// A pod's request for an extended resource is already charged to the pod, so the claim that was generated for it
/// counts only the devices beyond that request.
pub(super) fn add_by_extended_resource(lookup: &dyn Lookup, claim: &Value, now: Timestamp, used: &mut Amounts) {
    let mut extended = Amounts::new();
    for (resource, count) in used.iter() {
        let Some(class) = resource.strip_suffix(DEVICES).and_then(|name| lookup.get(&DEVICE_CLASS, "", name)) else {
            continue;
        };
        let name = text(&class, "/spec/extendedResourceName");
        if !name.is_empty() {
            let sum = extended.entry(format!("requests.{name}")).or_insert_with(|| number(0));
            *sum = sum.plus(count);
        }
    }

    let of_pod = generated_for(lookup, claim).map(|pod| usage(&POD, &pod, now)).unwrap_or_default();
    for (name, count) in extended {
        let rest = of_pod.get(&name).map_or(count.clone(), |charged| count.minus(charged));
        if rest.nanos() > 0 {
            used.insert(name, rest);
        }
    }
}

/// Returns the pod for which a claim was generated. Any client can set the annotation and the owner, so at most one
/// claim per pod qualifies: the one in the pod's status or, until the status is written, its only generated claim.
fn generated_for(lookup: &dyn Lookup, claim: &Value) -> Option<Arc<Value>> {
    let namespace = meta::namespace(claim);
    let name = meta::name(claim);
    let owner = generated_claim_owner(claim)?;
    let pod = lookup.get(&POD, namespace, text(owner, "/name")).filter(|pod| owner["uid"] == meta::uid(pod))?;

    let is_rival = |other: &Arc<Value>| {
        meta::name(other) != name && generated_claim_owner(other).is_some_and(|one| one["uid"] == owner["uid"])
    };
    let qualifies = match text(&pod, "/status/extendedResourceClaimStatus/resourceClaimName") {
        "" => !lookup.list(&RESOURCE_CLAIM, namespace).iter().any(is_rival),
        recorded => recorded == name,
    };
    qualifies.then_some(pod)
}

fn generated_claim_owner(claim: &Value) -> Option<&Value> {
    meta::controller_of(claim).filter(|_| meta::annotation(claim, GENERATED_CLAIM) == Some("true"))
}
