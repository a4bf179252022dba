//! Generates rounds from a seed. A round has many sets of Ingresses, each under its own domain, and their requests.

mod ingresses;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::SeededRng;
use serde::Deserialize;
use serde_json::Value;

pub(crate) use self::ingresses::is_comparable;
use crate::ingress::case::{Case, Class, Ingress};
use crate::ingress::fixtures::{self, HOSTLESS_SET, SETS};

const REQUESTS_PER_SET: usize = 100;
pub(crate) const REQUESTS_PER_ROUND: usize = REQUESTS_PER_SET * SETS as usize;

/// The content of `data/ingress/vocabulary.yaml`, which describes the format.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Vocabulary {
    hosts: Vec<String>,
    paths: Vec<String>,
    patterns: BTreeMap<Class, Vec<Vec<Ingress>>>,
    traits: BTreeMap<Class, Vec<ingresses::TraitGroup>>,
    pub(crate) middlewares: BTreeMap<String, Value>,
    requests: requests::RequestParts,
}

pub(crate) struct Round {
    pub(crate) ingresses: Vec<Ingress>,
    /// The cases of each set.
    pub(crate) cases: Vec<Vec<Case>>,
}

pub(crate) fn rounds(vocabulary: &Vocabulary, class: Class, seed: u64) -> impl Iterator<Item = Round> {
    let mut generator = Generator { vocabulary, class, rng: SeededRng::new(seed), set: HOSTLESS_SET };

    // Rules without a host affect every set, so only every other round has them.
    [true, false].into_iter().cycle().map(move |has_hostless| generator.round(has_hostless))
}

struct Generator<'a> {
    vocabulary: &'a Vocabulary,
    class: Class,
    rng: SeededRng,
    /// The set that is being generated.
    set: u8,
}

impl Generator<'_> {
    fn round(&mut self, has_hostless: bool) -> Round {
        self.set = HOSTLESS_SET;
        let hostless = if has_hostless { self.add_ingresses(Vec::new()) } else { Vec::new() };

        let mut round = Round { ingresses: hostless.clone(), cases: Vec::new() };
        for set in 1..=SETS {
            self.set = set;
            let ingresses = Arc::new(self.add_ingresses(hostless.clone()));
            let own = &ingresses[hostless.len()..];
            round.ingresses.extend_from_slice(own);

            let case = |_| Case { class: self.class, ingresses: ingresses.clone(), request: self.request(own) };
            round.cases.push((0..REQUESTS_PER_SET).map(case).collect());
        }

        round
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.rng.below(100) < percent
    }

    fn pick_text(&mut self, choices: &[String]) -> String {
        let choice = self.rng.pick(choices);
        self.fill_in_domain(choice)
    }

    fn fill_in_domain(&self, text: &str) -> String {
        let domain = fixtures::domain(self.set);
        text.replace("DOMAIN_UPPER", &domain.to_uppercase()).replace("DOMAIN", &domain)
    }
}
