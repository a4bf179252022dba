//! Generates a set of overlapping Ingresses.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::Generator;
use crate::ingress::backend::PORTS;
use crate::ingress::case::{Backend, Class, Ingress, PathType, Rule};
use crate::ingress::fixtures::HOSTLESS_SET;
use crate::ingress::{nginx, traefik};

const INGRESSES_MAX: u16 = 5;

/// The share of sets that start with a pattern. Chance alone rarely puts a public rule behind a protected one.
const PATTERN_PERCENT: u64 = 60;

/// Two rules and a default backend.
const PORTS_PER_INGRESS: u16 = 3;
const _: () = assert!(PORTS.start + INGRESSES_MAX * PORTS_PER_INGRESS <= PORTS.end);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct TraitGroup {
    percent: u64,
    choices: Vec<BTreeMap<String, String>>,
    paths: Option<Vec<String>>,
    #[serde(default)]
    needs_host: bool,
}

/// Whether the reference accepts these Ingresses, and always routes them in the same way.
pub(crate) fn is_comparable(class: Class, ingresses: &[Ingress]) -> bool {
    if ingresses.iter().any(|ingress| ingress.rules.is_empty() && ingress.default_backend.is_none()) {
        return false;
    }

    match class {
        Class::Nginx => nginx::accepts(ingresses) && !has_protected_duplicate(ingresses),
        Class::Traefik => traefik::is_deterministic(ingresses),
    }
}

/// Mesh lets such a duplicate win if it was created in the same second, so the outcome would depend on the clock.
fn has_protected_duplicate(ingresses: &[Ingress]) -> bool {
    let mut older_paths = BTreeSet::new();

    for ingress in ingresses.iter().filter(|ingress| !ingress.is_enabled("canary")) {
        let is_protected = ingress.annotations.keys().any(|name| name.starts_with("auth-") || name.ends_with("-range"));

        for rule in &ingress.rules {
            let is_new = older_paths.insert((&rule.host, &rule.path, rule.path_type == PathType::Exact));
            if is_protected && !is_new {
                return true;
            }
        }
    }

    false
}

impl Generator<'_> {
    /// Appends the Ingresses of the current set.
    pub(super) fn add_ingresses(&mut self, mut ingresses: Vec<Ingress>) -> Vec<Ingress> {
        let first = ingresses.len();
        let count = if self.set == HOSTLESS_SET { 2 } else { *self.rng.pick(&[2, 3, 4, INGRESSES_MAX]) };

        let has_pattern = self.set != HOSTLESS_SET && self.chance(PATTERN_PERCENT);
        let pattern: &[Ingress] =
            if has_pattern { self.rng.pick(&self.vocabulary.patterns[&self.class]).as_slice() } else { &[] };

        for index in 0..count {
            let first_port = PORTS.start + index * PORTS_PER_INGRESS;
            let ingress = match pattern.get(usize::from(index)) {
                Some(template) => self.instantiate(template, first_port),
                None => self.ingress(&ingresses[first..], first_port),
            };
            ingresses.push(ingress);

            if !is_comparable(self.class, &ingresses) {
                ingresses.pop();
            }
        }

        ingresses
    }

    fn instantiate(&self, template: &Ingress, first_port: u16) -> Ingress {
        let mut ingress = template.clone();

        for value in ingress.annotations.values_mut() {
            *value = self.fill_in_domain(value);
        }
        for (rule, port) in ingress.rules.iter_mut().zip(first_port + 1..) {
            rule.host = self.fill_in_domain(&rule.host);
            rule.backend = Backend { service: self.set, port };
        }

        ingress
    }

    fn ingress(&mut self, siblings: &[Ingress], first_port: u16) -> Ingress {
        let vocabulary = self.vocabulary;
        let has_host = self.set != HOSTLESS_SET;
        let mut ingress = Ingress { tls: has_host && self.chance(25), ..Ingress::default() };

        let mut expressions = None;
        for group in &vocabulary.traits[&self.class] {
            if (has_host || !group.needs_host) && self.chance(group.percent) {
                for (name, value) in self.rng.pick(&group.choices) {
                    ingress.annotations.insert(name.clone(), self.fill_in_domain(value));
                }
                expressions = group.paths.as_deref().or(expressions);
            }
        }
        if self.class == Class::Traefik {
            ingress.middlewares = self.middlewares();
        }

        let is_canary = ingress.is_enabled("canary");
        if !is_canary && self.chance(if has_host { 8 } else { 40 }) {
            ingress.default_backend = Some(Backend { service: self.set, port: first_port });
            if !has_host {
                return ingress;
            }
        }

        let sibling_rules: Vec<&Rule> = siblings.iter().flat_map(|sibling| &sibling.rules).collect();
        for offset in 1..=*self.rng.pick(&[1, 1, 2]) {
            let backend = Backend { service: self.set, port: first_port + offset };

            // Canaries, and Traefik's pairs for two entry points, repeat the rule of another Ingress.
            let repeats = !sibling_rules.is_empty() && self.chance(if is_canary { 85 } else { 12 });
            let rule = if repeats {
                Rule { backend, ..(*self.rng.pick(&sibling_rules)).clone() }
            } else {
                self.rule(expressions, backend)
            };
            ingress.rules.push(rule);
        }

        ingress
    }

    fn middlewares(&mut self) -> Vec<String> {
        let names: Vec<String> = self.vocabulary.middlewares.keys().cloned().collect();
        let count = *self.rng.pick(&[0, 0, 1, 1, 1, 2, 2, 3]);

        (0..count).map(|_| self.pick_text(&names)).collect()
    }

    fn rule(&mut self, expressions: Option<&[String]>, backend: Backend) -> Rule {
        use PathType::{Exact, ImplementationSpecific, Prefix};

        let vocabulary = self.vocabulary;
        let host = if self.set == HOSTLESS_SET { String::new() } else { self.pick_text(&vocabulary.hosts) };
        let path = self.pick_text(expressions.unwrap_or(&vocabulary.paths));
        let path_type = match expressions {
            Some(_) => ImplementationSpecific,
            None => *self.rng.pick(&[Prefix, Prefix, Prefix, ImplementationSpecific, ImplementationSpecific, Exact]),
        };

        Rule { host, path, path_type, backend }
    }
}
