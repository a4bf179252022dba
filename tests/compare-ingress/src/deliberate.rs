//! The deliberate differences in `data/deliberate.yaml`, which describes the format.

mod relation;

use std::fmt::Display;
use std::path::Path;

use anyhow::{Result, ensure};
use regex::Regex;
use serde::Deserialize;

use self::relation::Relation;
use crate::DATA;
use crate::case::Class;
use crate::difference::{Comparison, Kind, Outcome};
use crate::files::{read_text, read_yaml};
use crate::uri::{self, Parts};

/// The directory of the manual's pages about the ingress.
const MANUAL: &str = "docs/networking";

#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct Pattern(Regex);

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(pattern: String) -> Result<Self, Self::Error> {
        Regex::new(&pattern).map(Self)
    }
}

fn allows(pattern: &Option<Pattern>, value: &dyn Display) -> bool {
    pattern.as_ref().is_none_or(|Pattern(regex)| regex.is_match(&value.to_string()))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Rule {
    quote: String,
    kinds: Vec<Kind>,
    class: Option<Class>,
    #[serde(default)]
    default_class: bool,
    request: Option<Pattern>,
    decoded_path: Option<Pattern>,
    reference: Option<Pattern>,
    mesh: Option<Pattern>,
    ingress: Option<Pattern>,
    relation: Option<Relation>,
    except: Option<Pattern>,
}

impl Rule {
    fn covers(&self, kind: Kind, comparison: &Comparison) -> bool {
        let Comparison { case, reference, mesh } = comparison;
        if !self.kinds.contains(&kind) || self.class.is_some_and(|class| class != case.class) {
            return false;
        }

        allows(&self.reference, reference)
            && allows(&self.mesh, mesh)
            && allows(&self.request, &case.request)
            && allows(&self.decoded_path, &uri::decode(Parts::of(&case.request.target).path))
            && self.allows_ingresses(comparison)
            && self.except.as_ref().is_none_or(|part| url_without(reference, part) == url_without(mesh, part))
    }

    fn allows_ingresses(&self, comparison: &Comparison) -> bool {
        let mut matching = comparison.case.ingresses.iter().filter(|ingress| allows(&self.ingress, ingress));

        self.ingress.is_none()
            || matching.any(|ingress| self.relation.is_none_or(|relation| relation.holds(ingress, comparison)))
    }
}

/// Returns the forwarded target or the `Location` in normal form, without the matches of a pattern.
fn url_without(outcome: &Outcome, Pattern(part): &Pattern) -> Option<String> {
    let url = outcome.delivery.as_ref().map(|delivery| &delivery.target).or(outcome.location.as_ref())?;
    Some(part.replace_all(&normal_form(url), "").into_owned())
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

    format!("{}{path}{query}", origin.trim_end_matches(['.', ':']))
}

#[derive(Debug)]
pub(crate) struct Deliberate(Vec<Rule>);

impl Deliberate {
    /// Reads the rules for a run with or without `--default-class`. Fails if the manual does not list one of them.
    pub(crate) fn load(workspace: &Path, default_class: bool) -> Result<Self> {
        let mut rules: Vec<Rule> = read_yaml(&workspace.join(DATA).join("deliberate.yaml"))?;

        let mut manual = String::new();
        for page in workspace.join(MANUAL).read_dir()? {
            manual += &read_text(&page?.path())?;
        }
        for Rule { quote, .. } in &rules {
            ensure!(manual.contains(quote), "deliberate.yaml quotes {quote:?}, which is not in {MANUAL}");
        }

        rules.retain(|rule| default_class || !rule.default_class);
        Ok(Self(rules))
    }

    /// Returns the manual's words for a difference, if it is deliberate.
    pub(crate) fn find(&self, comparison: &Comparison) -> Option<&str> {
        let kind = comparison.difference()?.kind;
        self.0.iter().find(|rule| rule.covers(kind, comparison)).map(|rule| rule.quote.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_deliberate_difference() {
        Deliberate::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), true).unwrap();
    }

    #[test]
    fn the_normal_form_hides_only_spelling() {
        assert_eq!(normal_form("https://A.test./x/..//%61?b#c"), "https://a.test/a?b");

        for other in ["/a/?b", "/A?b", "/a%3Fb", "/%2561?b", "/a?c"] {
            assert_ne!(normal_form(other), "/a?b");
        }
    }
}
