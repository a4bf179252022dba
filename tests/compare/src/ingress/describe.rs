//! Describes a differing request with the fields that `data/ingress/deliberate.yaml` matches.

mod relation;

use self::relation::Relation;
use crate::difference::{ABSENT, Difference};
use crate::ingress::difference::{Comparison, Kind, Outcome};
use crate::ingress::uri::{self, Parts};

/// Returns `None` if both proxies did the same.
pub(super) fn describe(comparison: &Comparison, default_class: bool) -> Option<Difference> {
    let Comparison { case, reference, mesh } = comparison;
    let cause = comparison.difference()?;

    let mut difference = Difference {
        cause: cause.to_string(),
        traits: default_class.then(|| "default-class".to_owned()).into_iter().collect(),
        inputs: vec![("request", case.request.to_string())],
        reference: reference.to_string(),
        mesh: mesh.to_string(),
        normal_forms: Some([reference, mesh].map(normal_url)),
        ..of_kind(cause.kind)
    };
    difference.properties.push(("class", case.class.name().to_owned()));
    difference.properties.push(("decodedPath", uri::decode(Parts::of(&case.request.target).path)));

    for ingress in case.ingresses.iter() {
        let relations = Relation::FIELDS.into_iter().filter(|(_, relation)| relation.holds(ingress, comparison));
        difference.properties.extend(relations.map(|(field, _)| (field, ingress.to_string())));
        difference.inputs.push(("ingress", ingress.to_string()));
    }

    Some(difference)
}

fn of_kind(kind: Kind) -> Difference {
    Difference {
        rank: kind as u8,
        properties: vec![("kind", format!("{kind:?}"))],
        is_inexcusable: kind == Kind::Bypass,
        ..Difference::default()
    }
}

/// Returns the forwarded target or the `Location` in normal form.
fn normal_url(outcome: &Outcome) -> String {
    let url = outcome.delivery.as_ref().map(|delivery| &delivery.target).or(outcome.location.as_ref());
    url.map_or(ABSENT.to_owned(), |url| normal_form(url))
}

fn normal_form(url: &str) -> String {
    if let Some((sign_in, return_address)) = url.split_once("?rd=") {
        return format!("{sign_in}?rd={}", normal_form(&uri::decode(return_address)));
    }

    let parts = Parts::of(url);
    let origin = parts.origin.to_lowercase().replace(".:", ":");
    // A decoded question mark must not pass for the start of the query.
    let path = parts.resolved_path().replace('?', "%3F");
    let query = parts.rest.split('#').next().unwrap_or_default();
    let query = query.replace('"', "%22").replace('<', "%3C").replace('>', "%3E");

    format!("{}{path}{query}", origin.trim_end_matches(['.', ':']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_rule_can_excuse_a_bypass() {
        assert!(of_kind(Kind::Bypass).is_inexcusable);
        assert!(!of_kind(Kind::Status).is_inexcusable);
    }

    #[test]
    fn the_normal_form_hides_only_spelling() {
        assert_eq!(normal_form("https://A.test./x/..//%61?b#c"), "https://a.test/a?b");

        for other in ["/a/?b", "/A?b", "/a%3Fb", "/%2561?b", "/a?c"] {
            assert_ne!(normal_form(other), "/a?b");
        }
    }
}
