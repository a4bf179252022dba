//! Resource totals.
//! Spec: <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/>.

use std::collections::BTreeMap;

use api::quantity::Quantity;
use api_json::Map;

/// Resource amounts: CPU in millicores, memory and storage in bytes, and everything else in whole units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    /// CPU in millicores.
    pub milli_cpu: i64,
    /// Memory in bytes.
    pub memory: i64,
    /// Ephemeral storage in bytes.
    pub ephemeral_storage: i64,
    /// The pod capacity. Set only for nodes.
    pub pods: i64,
    /// All other resources, by name.
    pub extended: BTreeMap<String, i64>,
}

impl Amounts {
    /// Parses a map of quantities. Invalid ones, which the API rejects anyway, count as zero.
    #[must_use]
    pub fn of(quantities: &Map) -> Self {
        let mut amounts = Self::default();
        for (name, value) in quantities {
            if let Ok(quantity) = Quantity::from_json(value) {
                amounts.set(name, &quantity);
            }
        }
        amounts
    }

    fn set(&mut self, name: &str, quantity: &Quantity) {
        match name {
            "cpu" => self.milli_cpu = quantity.milli_value(),
            "memory" => self.memory = quantity.value(),
            "ephemeral-storage" => self.ephemeral_storage = quantity.value(),
            "pods" => self.pods = quantity.value(),
            other => _ = self.extended.insert(other.to_owned(), quantity.value()),
        }
    }

    /// Adds `other`. A sum that would overflow saturates.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, i64::saturating_add);
    }

    /// Subtracts `other`. This undoes [`Self::add`] only if the sum has not saturated.
    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, i64::saturating_sub);
        self.extended.retain(|_, amount| *amount != 0);
    }

    /// Takes the maximum of each resource.
    pub fn raise_to(&mut self, other: &Self) {
        self.combine(other, i64::max);
    }

    /// Returns whether any resource is larger than in `other`.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        let mut maximum = other.clone();
        maximum.raise_to(self);
        maximum != *other
    }

    /// Returns whether any resource has reached the limit of its type, so that the true sum may be larger.
    pub(crate) fn is_saturated(&self) -> bool {
        let standard = [self.milli_cpu, self.memory, self.ephemeral_storage];
        standard.iter().chain(self.extended.values()).any(|amount| *amount == i64::MAX)
    }

    fn combine(&mut self, other: &Self, operation: fn(i64, i64) -> i64) {
        self.milli_cpu = operation(self.milli_cpu, other.milli_cpu);
        self.memory = operation(self.memory, other.memory);
        self.ephemeral_storage = operation(self.ephemeral_storage, other.ephemeral_storage);

        for (name, amount) in &other.extended {
            match self.extended.get_mut(name) {
                Some(total) => *total = operation(*total, *amount),
                None => _ = self.extended.insert(name.clone(), operation(0, *amount)),
            }
        }
    }
}
