//! Consumable capacity of shared devices.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#consumable-capacity>.

use std::collections::BTreeMap;

use api::quantity::{Format, Quantity};
use api_json::Value;
use serde::{Deserialize, Deserializer};

use super::slice::{Device, qualified};

/// Amounts by fully qualified capacity name.
pub(super) type Consumed = BTreeMap<String, Quantity>;

/// A stored quantity. An invalid one, which the API rejects anyway, counts as zero.
#[derive(Clone, Debug)]
pub(super) struct Amount(pub(super) Quantity);

impl Default for Amount {
    fn default() -> Self {
        Self(Quantity::from_nanos(0, Format::DecimalSi))
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(source)?;
        Ok(Quantity::from_json(&value).map_or_else(|_| Self::default(), Self))
    }
}

/// A device capacity and its request policy.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Capacity {
    pub(super) value: Amount,
    request_policy: Option<Policy>,
    /// The capacity's name as the driver published it.
    #[serde(skip)]
    pub(super) written: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Policy {
    default: Option<Amount>,
    valid_values: Vec<Amount>,
    valid_range: Option<Range>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Range {
    min: Option<Amount>,
    max: Option<Amount>,
    step: Option<Amount>,
}

impl Capacity {
    /// Returns the amount that a request consumes, or `None` if the policy does not allow it.
    fn taken(&self, requested: Option<&Quantity>) -> Option<Quantity> {
        let Some(policy) = &self.request_policy else {
            return Some(requested.unwrap_or(&self.value.0).clone());
        };
        let usual = policy.default.as_ref().map(|one| &one.0);
        let taken =
            requested.map_or_else(|| usual.unwrap_or(&self.value.0).clone(), |requested| policy.rounded(requested));
        (usual == Some(&taken) || policy.allows(&taken)).then_some(taken)
    }
}

impl Policy {
    /// Rounds a request up to the next valid amount.
    fn rounded(&self, requested: &Quantity) -> Quantity {
        if let Some(range) = &self.valid_range
            && let Some(Amount(min)) = &range.min
        {
            let step = range.step.as_ref().map_or(0, |step| step.0.nanos());
            let above = requested.nanos() - min.nanos();
            return match above {
                ..=0 => min.clone(),
                _ if step <= 0 => requested.clone(),
                _ => {
                    let steps = above / step + i128::from(above % step != 0);
                    min.plus(&Quantity::from_nanos(steps.saturating_mul(step), Format::DecimalSi))
                }
            };
        }
        self.valid_values.iter().map(|one| &one.0).find(|value| *value >= requested).unwrap_or(requested).clone()
    }

    fn allows(&self, taken: &Quantity) -> bool {
        let Some(range) = &self.valid_range else {
            return self.valid_values.is_empty() || self.valid_values.iter().any(|one| one.0 == *taken);
        };
        let min = range.min.as_ref().map_or(0, |min| min.0.nanos());
        let steps = |step: &Amount| step.0.nanos() <= 0 || (taken.nanos() - min) % step.0.nanos() == 0;
        range.max.as_ref().is_none_or(|max| *taken <= max.0) && range.step.as_ref().is_none_or(steps)
    }
}

/// Returns what a request consumes of a device, or `None` if too little capacity remains.
pub(super) fn share<'a>(
    device: &Device,
    driver: &str,
    requested: &BTreeMap<String, Amount>,
    others: impl Iterator<Item = &'a Consumed> + Clone,
) -> Option<Consumed> {
    let requested: Consumed =
        requested.iter().map(|(name, amount)| (qualified(name, driver), amount.0.clone())).collect();
    if !requested.keys().all(|name| device.capacity.contains_key(name)) {
        return None;
    }
    let take = |(name, capacity): (&String, &Capacity)| {
        let taken = capacity.taken(requested.get(name))?;
        let all = others.clone().filter_map(|other| other.get(name)).fold(taken.clone(), |sum, one| sum.plus(one));
        (all <= capacity.value.0).then(|| (name.clone(), taken))
    };
    device.capacity.iter().map(take).collect()
}

/// Adds or subtracts consumed capacity.
pub(super) fn add(to: &mut Consumed, more: &Consumed, is_addition: bool) {
    for (name, amount) in more {
        let sum = to.entry(name.clone()).or_insert_with(|| Amount::default().0);
        *sum = if is_addition { sum.plus(amount) } else { sum.minus(amount) };
    }
}
