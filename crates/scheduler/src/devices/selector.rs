//! Evaluates CEL device selectors.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-class>.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api_cel::{COST_EXCEEDED, Datum, Rule, Steps};
use api_json::Value;
use serde::Deserialize;

use super::error::{AllocationError, SelectorError};
use super::slice::{Device, Slice};

/// Cost units that all selectors of a pod may use in one scheduling attempt, on all nodes together.
const COST_MAX: i64 = 5_000_000;

/// Cost units for preparing a device, and each of its attributes and capacities, for an evaluation.
const DEVICE_COST: usize = 20;
const ATTRIBUTE_COST: usize = 4;

/// Cost units for caching the results of one selector for one slice.
const MEMO_COST: usize = 10;

/// Cost units for parsing one byte of a selector.
const PARSE_COST: usize = 4;

/// How much work one cost unit pays for: reading cached results, and hashing a selector's text.
const RESULTS_PER_UNIT: usize = 16;
const HASHED_BYTES_PER_UNIT: usize = 64;

/// Whether each device of a slice matches a selector. An error most often means that the device lacks an attribute.
pub(super) type DeviceMatches = Arc<Vec<Result<bool, SelectorError>>>;

/// A device selector of a class or claim.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Selector {
    cel: Cel,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Cel {
    expression: String,
}

impl Selector {
    fn text(&self) -> &str {
        &self.cel.expression
    }
}

/// Evaluates selectors during one scheduling attempt, within its budget.
#[derive(Debug)]
pub(super) struct SelectorEvaluator {
    steps: RefCell<Steps>,
    parsed: RefCell<HashMap<String, Rule>>,
    /// Keyed by the addresses of the selector and the slice, which are borrowed for the whole attempt. A slice's own
    /// cache can evict results, but the chosen node must get the same ones again.
    results: RefCell<HashMap<(*const Selector, *const Slice), DeviceMatches>>,
}

impl SelectorEvaluator {
    pub(super) fn new() -> Self {
        Self { steps: Steps::new(COST_MAX).into(), parsed: RefCell::default(), results: RefCell::default() }
    }

    /// Resets the budget.
    pub(super) fn refill(&self) {
        self.steps.replace(Steps::new(COST_MAX));
    }

    fn spend(&self, units: usize) -> Result<(), AllocationError> {
        if self.steps.borrow().spend(units as u64) { Ok(()) } else { Err(AllocationError::OverBudget) }
    }

    /// Returns whether each device of a slice matches a selector.
    ///
    /// # Errors
    /// Fails if the budget is exhausted. Slices cache the completed results, so the next attempt gets further.
    pub(super) fn results(&self, selector: &Selector, slice: &Slice) -> Result<DeviceMatches, AllocationError> {
        self.spend(1 + slice.spec.devices.len() / RESULTS_PER_UNIT)?;
        let key = (std::ptr::from_ref(selector), std::ptr::from_ref(slice));
        if let Some(results) = self.results.borrow().get(&key) {
            return Ok(results.clone());
        }

        self.spend(MEMO_COST + selector.text().len() / HASHED_BYTES_PER_UNIT)?;
        let results = slice.selector_results(selector.text(), || self.evaluate(selector.text(), slice))?;
        self.results.borrow_mut().insert(key, results.clone());
        Ok(results)
    }

    /// Evaluates the selector `text` for each device of a slice. A selector's own error is part of that device's
    /// result. The call fails only if the budget of the scheduling attempt runs out.
    fn evaluate(&self, text: &str, slice: &Slice) -> Result<DeviceMatches, AllocationError> {
        let mut parsed = self.parsed.borrow_mut();
        if !parsed.contains_key(text) {
            self.spend(PARSE_COST * text.len())?;
        }
        let rule = parsed.entry(text.to_owned()).or_insert_with(|| Rule::stored(text));

        let mut results = Vec::new();
        for device in &slice.spec.devices {
            self.spend(DEVICE_COST + ATTRIBUTE_COST * (device.attributes.len() + device.capacity.len()))?;
            let result = rule.evaluate(&[("device", &datum(&slice.spec.driver, device))], &self.steps.borrow());

            // Running out of the attempt's budget says nothing about the selector, and must not be cached.
            self.spend(0)?;

            let matched = match result.as_ref().map(Datum::as_bool) {
                Ok(Some(matches)) => Ok(matches),
                Ok(None) => Err(SelectorError::NotBoolean),
                Err(error) => Err(SelectorError::Runtime(error.to_string())),
            };
            if result.is_err_and(|error| error == COST_EXCEEDED) {
                // Do not spend the same cost again on the remaining devices.
                results.resize(slice.spec.devices.len(), matched);
                break;
            }
            results.push(matched);
        }
        Ok(results.into())
    }
}

/// Converts a device to the CEL `device` variable. An unknown domain yields an empty map, not an error.
fn datum(driver: &str, device: &Device) -> Datum {
    let attributes = device.attributes.iter().map(|(name, value)| (name, attribute(value)));
    let capacity =
        device.capacity.iter().map(|(name, capacity)| (name, Datum::quantity(&capacity.value.0.to_string())));

    let fields = [
        ("driver", Datum::text(driver)),
        ("attributes", by_domain(attributes)),
        ("capacity", by_domain(capacity)),
        ("allowMultipleAllocations", Datum::bool(device.allow_multiple_allocations)),
    ];
    Datum::map(fields.map(|(name, value)| (name.to_owned(), value)))
}

/// Turns values named `DOMAIN/ID` into a CEL map by domain and then by ID. An unknown domain yields an empty map.
fn by_domain<'a>(values: impl Iterator<Item = (&'a String, Datum)>) -> Datum {
    let mut domains: BTreeMap<&str, Vec<(String, Datum)>> = BTreeMap::new();
    for (name, value) in values {
        if let Some((domain, id)) = name.split_once('/') {
            domains.entry(domain).or_default().push((id.to_owned(), value));
        }
    }

    let domains = domains.into_iter().map(|(domain, values)| (domain.to_owned(), Datum::map(values)));
    Datum::map_with_default(domains, Datum::map([]))
}

fn attribute(value: &Value) -> Datum {
    if let Some(version) = value.get("version").and_then(Value::as_str) {
        return Datum::version(version);
    }

    let scalar = ["string", "int", "bool"].into_iter().find_map(|field| value.get(field));
    scalar.map_or(Datum::NULL, Datum::json)
}
