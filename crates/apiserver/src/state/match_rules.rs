//! The parsed match rules of an admission webhook or policy.

use api::kinds::read::{items, text};
use api::selector::Labels;
use api_json::Value;

/// The rules and selectors of a webhook, policy or binding.
#[derive(Debug)]
pub(crate) struct MatchCriteria {
    /// Whether `matchPolicy` is `Exact`.
    pub(crate) exact: bool,
    pub(crate) rules: Vec<Value>,
    pub(crate) excluded: Vec<Value>,
    pub(crate) namespaces: Labels,
    pub(crate) objects: Labels,
}

impl MatchCriteria {
    /// Reads `rules` (or `resourceRules` and `excludeResourceRules`), `namespaceSelector` and `objectSelector`.
    pub(crate) fn read(source: &Value) -> Self {
        let labels = |field: &str| {
            let written =
                source.get(field).filter(|selector| selector.as_object().is_some_and(|fields| !fields.is_empty()));
            written.map_or_else(Labels::default, |written| {
                Labels::from_object(written).unwrap_or_else(|_| Labels::nothing())
            })
        };
        let rules = [items(source, "/rules"), items(source, "/resourceRules")].concat();
        Self {
            exact: text(source, "/matchPolicy") == "Exact",
            rules,
            excluded: items(source, "/excludeResourceRules").to_vec(),
            namespaces: labels("namespaceSelector"),
            objects: labels("objectSelector"),
        }
    }
}
