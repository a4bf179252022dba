//! The deliberate differences in `data/deliberate.yaml`, which describes the format.

use std::path::Path;

use anyhow::{Result, ensure};
use regex::Regex;
use serde::Deserialize;

use crate::DATA;
use crate::case::Case;
use crate::json::{read_text, read_yaml};

const MANUAL_PAGE: &str = "docs/differences.md";

#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct Pattern(Regex);

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(pattern: String) -> Result<Self, Self::Error> {
        Regex::new(&pattern).map(Self)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    quote: String,
    fact: Pattern,
    traits: Option<Pattern>,
    reference: Option<Pattern>,
    mesh: Option<Pattern>,
    except: Option<Pattern>,
}

impl Rule {
    fn covers(&self, case: &Case, fact: &str, reference: &str, mesh: &str) -> bool {
        let allows =
            |pattern: &Option<Pattern>, value| pattern.as_ref().is_none_or(|pattern| pattern.0.is_match(value));
        if !self.fact.0.is_match(fact) || !allows(&self.reference, reference) || !allows(&self.mesh, mesh) {
            return false;
        }
        if self.traits.is_some() && !case.traits.iter().any(|name| allows(&self.traits, name)) {
            return false;
        }

        self.except.as_ref().is_none_or(|Pattern(part)| part.replace_all(reference, "") == part.replace_all(mesh, ""))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Deliberate(Vec<Rule>);

impl Deliberate {
    /// Reads the rules. Fails if the manual does not list one of them.
    pub(crate) fn load(workspace: &Path) -> Result<Self> {
        let documents: Vec<Vec<Rule>> = read_yaml(&workspace.join(DATA).join("deliberate.yaml"))?;
        let rules: Vec<Rule> = documents.into_iter().flatten().collect();

        let page = read_text(&workspace.join(MANUAL_PAGE))?;
        for Rule { quote, .. } in &rules {
            ensure!(page.contains(quote), "deliberate.yaml quotes {quote:?}, which is not in {MANUAL_PAGE}");
        }

        Ok(Self(rules))
    }

    /// Returns the manual's words for a difference, if it is deliberate.
    pub(crate) fn find(&self, case: &Case, fact: &str, reference: &str, mesh: &str) -> Option<&str> {
        self.0.iter().find(|rule| rule.covers(case, fact, reference, mesh)).map(|rule| rule.quote.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_deliberate_difference() {
        Deliberate::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")).unwrap();
    }
}
