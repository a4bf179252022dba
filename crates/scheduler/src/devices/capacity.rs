//! Consumable capacity of shared devices.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#consumable-capacity>.

use std::collections::BTreeMap;

use api::quantity::{Format, Quantity};
use api_json::Value;
use serde::{Deserialize, Deserializer};

use super::slice::{Device, qualified};
use crate::delta::Delta;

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
    pub(super) published_name: String,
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
    fn consumed_by(&self, requested: Option<&Quantity>) -> Option<Quantity> {
        // A request that does not name a capacity consumes all of it, unless the policy has a default.
        let Some(policy) = &self.request_policy else {
            return Some(requested.unwrap_or(&self.value.0).clone());
        };

        let default = policy.default.as_ref().map(|amount| &amount.0);
        let amount = match requested {
            Some(requested) => policy.rounded(requested),
            None => default.unwrap_or(&self.value.0).clone(),
        };

        let is_allowed = default == Some(&amount) || policy.allows(&amount);
        is_allowed.then_some(amount)
    }
}

impl Policy {
    /// Rounds a request up to the next valid amount.
    fn rounded(&self, requested: &Quantity) -> Quantity {
        if let Some(range) = &self.valid_range
            && let Some(Amount(min)) = &range.min
        {
            let excess = requested.nanos() - min.nanos();
            if excess <= 0 {
                return min.clone();
            }

            let step = range.step.as_ref().map_or(0, |step| step.0.nanos());
            if step <= 0 {
                return requested.clone();
            }

            let steps = excess / step + i128::from(excess % step != 0);
            return min.plus(&Quantity::from_nanos(steps.saturating_mul(step), Format::DecimalSi));
        }

        let next_valid = self.valid_values.iter().map(|valid| &valid.0).find(|valid| *valid >= requested);
        next_valid.unwrap_or(requested).clone()
    }

    fn allows(&self, amount: &Quantity) -> bool {
        let Some(range) = &self.valid_range else {
            return self.valid_values.is_empty() || self.valid_values.iter().any(|valid| valid.0 == *amount);
        };

        let min = range.min.as_ref().map_or(0, |min| min.0.nanos());
        let is_aligned = |step: &Amount| step.0.nanos() <= 0 || (amount.nanos() - min) % step.0.nanos() == 0;
        range.max.as_ref().is_none_or(|max| *amount <= max.0) && range.step.as_ref().is_none_or(is_aligned)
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

    let mut consumed = Consumed::new();
    for (name, capacity) in &device.capacity {
        let amount = capacity.consumed_by(requested.get(name))?;
        let in_use = others.clone().filter_map(|other| other.get(name));
        let total = in_use.fold(amount.clone(), |sum, used| sum.plus(used));
        if total > capacity.value.0 {
            return None;
        }
        consumed.insert(name.clone(), amount);
    }
    Some(consumed)
}

/// Adds or subtracts consumed capacity.
pub(super) fn update(totals: &mut Consumed, amounts: &Consumed, delta: Delta) {
    for (name, amount) in amounts {
        let total = totals.entry(name.clone()).or_insert_with(|| Amount::default().0);
        *total = match delta {
            Delta::Add => total.plus(amount),
            Delta::Remove => total.minus(amount),
        };
    }
}
