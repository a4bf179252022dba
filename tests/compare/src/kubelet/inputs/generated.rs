//! Generates cases as seeded combinations of the traits in `data/kubelet/traits.yaml`, which describes the format.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use cluster::SeededRng;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::files::read_yaml;
use crate::json::{items, items_mut, merge};
use crate::kubelet::case::{Case, HOST_ROOT, REGISTRY, Role, empty_pod, stand_in};

/// The containers that a pod can have, and the percentage of pods that have each.
const SLOTS: [Slot; 6] = [
    Slot { name: "init1", role: Role::Init, percent: 15 },
    Slot { name: "side1", role: Role::Sidecar, percent: 15 },
    Slot { name: "init2", role: Role::Init, percent: 7 },
    Slot { name: "side2", role: Role::Sidecar, percent: 10 },
    Slot { name: "app1", role: Role::App, percent: 100 },
    Slot { name: "app2", role: Role::App, percent: 25 },
];

/// Each container of a run gets its own port, below the node port range, because some use the host's network.
const PORTS: std::ops::Range<usize> = 11_000..30_000;

#[derive(Clone, Copy, Debug)]
struct Slot {
    name: &'static str,
    role: Role,
    percent: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Trait {
    name: String,
    percent: u64,
    roles: Vec<Role>,
    claims: Vec<String>,
    spec: Value,
    container: Value,
    image: Value,
    behavior: Value,
    changes: Value,
    case: Value,
}

impl Trait {
    fn fits(&self, slot: &Slot) -> bool {
        self.roles.is_empty() || self.roles.contains(&slot.role)
    }
}

pub(crate) fn cases(data: &Path, seed: u64, count: u16) -> Result<Vec<Case>> {
    let traits: Vec<Trait> = serde_json::from_value(read_yaml(&data.join("traits.yaml"))?)?;

    (0..count).map(|number| generate(&traits, seed, number)).collect()
}

fn generate(traits: &[Trait], seed: u64, number: u16) -> Result<Case> {
    let name = format!("seed{seed}-{number:04}");
    let mut random = SeededRng::new(seed.rotate_left(16) ^ u64::from(number));

    // The traits take turns at being certain, so that a run misses none.
    let certain = &traits[usize::from(number) % traits.len()];
    let mut slots = Vec::new();
    while !slots.iter().any(|slot| certain.fits(slot)) {
        slots = SLOTS.into_iter().filter(|slot| random.below(100) < slot.percent).collect();
    }

    let mut case = json!({"name": name, "pod": empty_pod()});
    for slot in &slots {
        let mut container = stand_in(&name, slot.name);
        if slot.role == Role::Sidecar {
            container["restartPolicy"] = json!("Always");
        }
        merge(&mut case["pod"]["spec"][list_of(slot.role)], json!([container]));
    }

    let mut chosen = vec![certain];
    chosen.extend(traits.iter().filter(|candidate| random.below(100) < candidate.percent));

    let mut draft = Draft { name, number, slots, case, claims: BTreeSet::new() };
    for addition in chosen {
        draft.add(addition, &mut SeededRng::new(random.below(u64::MAX)))?;
    }

    let traits = draft.case["traits"].clone();
    serde_json::from_value(draft.case).with_context(|| format!("one of the traits {traits} is invalid"))
}

fn list_of(role: Role) -> &'static str {
    if role == Role::App { "containers" } else { "initContainers" }
}

/// A case under construction.
struct Draft {
    name: String,
    number: u16,
    slots: Vec<Slot>,
    case: Value,
    claims: BTreeSet<String>,
}

impl Draft {
    /// Adds a trait to a random container, unless none fits or the trait conflicts with an earlier one.
    fn add(&mut self, addition: &Trait, random: &mut SeededRng) -> Result<()> {
        let fitting: Vec<_> = self.slots.iter().copied().enumerate().filter(|(_, slot)| addition.fits(slot)).collect();
        if fitting.is_empty() {
            return Ok(());
        }
        let (position, slot) = *random.pick(&fitting);

        let claims = addition.claims.iter().chain([&addition.name]);
        let claims: BTreeSet<String> = claims.map(|claim| claim.replace("$NAME", slot.name)).collect();
        if !self.claims.is_disjoint(&claims) {
            return Ok(());
        }
        self.claims.extend(claims);

        let mut case = json!({"traits": [addition.name], "pod": {"spec": addition.spec}, "changes": []});
        let mut container = choose(&addition.container, random);
        merge(&mut case, choose(&addition.case, random));
        merge(&mut case["changes"], choose(&addition.changes, random));
        if !addition.behavior.is_null() {
            case["behaviors"][slot.name] = addition.behavior.clone();
        }
        if !addition.image.is_null() {
            case["images"][slot.name] = addition.image.clone();
            container["image"] = json!("$IMAGES/$NAME:1");
        }

        let case = self.substitute(&choose(&case, random), position)?;
        merge(&mut self.case, case);

        let container = self.substitute(&container, position)?;
        let list = items_mut(&mut self.case["pod"]["spec"], list_of(slot.role));
        merge(list.iter_mut().find(|spec| spec["name"] == slot.name).context("a container was renamed")?, container);
        Ok(())
    }

    fn substitute(&self, value: &Value, position: usize) -> Result<Value> {
        let port = PORTS.start + (usize::from(self.number) * SLOTS.len() + position) % PORTS.len();
        let [high, low] = self.number.to_be_bytes();

        let text = value
            .to_string()
            .replace("\"$PORT\"", &port.to_string())
            .replace("$SERVICE_IP", &format!("10.43.{}.{low}", high.saturating_add(1)))
            .replace("$IMAGES", &format!("{REGISTRY}/$CASE"))
            .replace("$HOST", &format!("{HOST_ROOT}/$CASE"))
            .replace("$CASE", &self.name)
            .replace("$NAME", self.slots[position].name);
        Ok(serde_json::from_str(&text)?)
    }
}

/// Replaces each `{any: [...]}` with one of its elements.
fn choose(value: &Value, random: &mut SeededRng) -> Value {
    match value {
        Value::Object(fields) if fields.contains_key("any") => choose(random.pick(items(&fields["any"])), random),
        Value::Object(fields) => fields.iter().map(|(name, field)| (name.clone(), choose(field, random))).collect(),
        Value::Array(elements) => elements.iter().map(|element| choose(element, random)).collect(),
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_depends_only_on_its_seed_and_number() {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/kubelet");
        let generate = |seed, count| cases(&data, seed, count).unwrap().swap_remove(7);

        assert_eq!(json!(generate(1, 8)), json!(generate(1, 200)));
        assert_ne!(generate(1, 8).traits, generate(2, 8).traits);
    }
}
