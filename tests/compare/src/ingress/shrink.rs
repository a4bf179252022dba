//! Removes the parts of a failing case that its difference does not depend on.

use std::sync::Arc;

use anyhow::Result;

use crate::ingress::case::{Case, Ingress, Protocol, Request};
use crate::ingress::difference::Comparison;
use crate::ingress::inputs::is_comparable;
use crate::ingress::lab::Lab;
use crate::ingress::tally::Tally;

pub(crate) fn minimize(failure: &Comparison, lab: &mut Lab, tally: &Tally) -> Result<Comparison> {
    let mut smallest = failure.clone();

    // Requests come first and last, because they can be tried without a deployment.
    for simplify in [with_simpler_request, with_fewer_ingresses, with_simpler_ingress, with_simpler_request] {
        let mut next = 0;
        while let Some(case) = simplify(&smallest.case).get(next) {
            if is_comparable(case.class, &case.ingresses) {
                let trial = lab.compare_alone(case)?;
                if trial.difference() == failure.difference() && tally.is_failure(&trial) {
                    smallest = trial;
                    continue;
                }
            }
            next += 1;
        }
    }

    Ok(smallest)
}

/// Returns a copy of the list for each item, without that item.
fn omissions<T: Clone>(items: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..items.len()).map(|index| [&items[..index], &items[index + 1..]].concat())
}

fn with_fewer_ingresses(case: &Case) -> Vec<Case> {
    omissions(&case.ingresses).map(|ingresses| Case { ingresses: Arc::new(ingresses), ..case.clone() }).collect()
}

fn with_simpler_ingress(case: &Case) -> Vec<Case> {
    let mut cases = Vec::new();

    for (index, ingress) in case.ingresses.iter().enumerate() {
        for simpler in simpler_ingresses(ingress) {
            let mut case = case.clone();
            Arc::make_mut(&mut case.ingresses)[index] = simpler;
            cases.push(case);
        }
    }

    cases
}

fn simpler_ingresses(ingress: &Ingress) -> Vec<Ingress> {
    let copy = || ingress.clone();
    let mut simpler = vec![Ingress { tls: false, ..copy() }, Ingress { default_backend: None, ..copy() }];

    // Without any rule, a default backend would apply to other hosts.
    let fewer_rules = omissions(&ingress.rules).filter(|rules| !rules.is_empty());
    simpler.extend(fewer_rules.map(|rules| Ingress { rules, ..copy() }));
    simpler.extend(omissions(&ingress.middlewares).map(|middlewares| Ingress { middlewares, ..copy() }));

    for removed in ingress.annotations.keys() {
        let mut variant = copy();
        variant.annotations.retain(|name, _| name != removed && required_annotation(name) != Some(removed));
        simpler.push(variant);
    }

    simpler.retain(|variant| variant != ingress);
    simpler
}

/// Returns the annotation without which this one is invalid.
fn required_annotation(name: &str) -> Option<&'static str> {
    match name {
        "auth-type" => Some("auth-secret"),
        "auth-secret" => Some("auth-type"),
        "auth-signin" | "auth-response-headers" => Some("auth-url"),
        "auth-tls-verify-client" => Some("auth-tls-secret"),
        "permanent-redirect-code" => Some("permanent-redirect"),
        _ if name.starts_with("canary-") => Some("canary"),
        _ => None,
    }
}

fn with_simpler_request(case: &Case) -> Vec<Case> {
    let request = &case.request;
    let copy = || request.clone();

    let mut simpler = vec![
        Request { method: "GET".to_owned(), ..copy() },
        Request { protocol: Protocol::Http, ..copy() },
        Request { host: Some(request.server_name.clone()), ..copy() },
    ];
    simpler.extend(omissions(&request.headers).map(|headers| Request { headers, ..copy() }));

    let cuts = request.target.match_indices(['/', '?', '%']).filter(|(index, _)| *index > 0);
    if request.target.starts_with('/') {
        simpler.extend(cuts.map(|(index, _)| Request { target: request.target[..index].to_owned(), ..copy() }));
    }

    simpler.retain(|variant| variant != request);
    simpler.into_iter().map(|request| Case { request, ..case.clone() }).collect()
}
