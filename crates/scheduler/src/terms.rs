//! Parsed affinity terms, spread constraints and tolerations.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/>,
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.

use std::collections::BTreeSet;
use std::iter;

use api::selector::{self, Operator, Requirement};
use api_json::Value;
use api_views::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, TolerationRef, TopologySpreadConstraint,
};

use crate::labels::{Labels, label, owned_strings, strings};
use crate::node::{Node, Taint};

/// A node selector term. All its requirements must hold; an empty term matches no node.
#[derive(Clone, Debug, Default)]
pub struct NodeTerm {
    labels: Vec<Requirement>,
    /// The values of each `In` requirement on the node's name.
    names_in: Vec<BTreeSet<String>>,
    /// The values of each `NotIn` requirement on the node's name.
    names_not_in: Vec<BTreeSet<String>>,
    /// Whether the term is malformed and matches nothing.
    broken: bool,
}

impl NodeTerm {
    /// Parses a node selector's terms, of which one must match.
    pub(crate) fn of_selector(selector: &NodeSelector) -> Vec<Self> {
        selector.node_selector_terms().iter().map(Self::of).collect()
    }

    /// Parses a term. One that is empty or invalid is marked as `broken`, and matches no node.
    pub(crate) fn of(source: &NodeSelectorTerm) -> Self {
        let is_empty = source.match_expressions().is_empty() && source.match_fields().is_empty();
        let mut term = Self { broken: is_empty, ..Self::default() };

        for expression in source.match_expressions() {
            match requirement(expression) {
                Some(requirement) => term.labels.push(requirement),
                None => term.broken = true,
            }
        }

        for field in source.match_fields() {
            let values = owned_strings(field.values());
            match (field.key(), field.operator()) {
                ("metadata.name", "In") => term.names_in.push(values),
                ("metadata.name", "NotIn") => term.names_not_in.push(values),
                _ => term.broken = true,
            }
        }
        term
    }

    /// Returns whether the node matches.
    #[must_use]
    pub fn matches(&self, node: &Node) -> bool {
        !self.broken
            && self.labels.iter().all(|requirement| requirement.matches(&node.labels))
            && self.names_in.iter().all(|names| names.contains(&node.name))
            && !self.names_not_in.iter().any(|names| names.contains(&node.name))
    }

    /// Returns the only nodes that can match, if the term lists them by name.
    pub(crate) fn named(&self) -> Option<BTreeSet<&str>> {
        let (first, others) = self.names_in.split_first()?;
        let in_all = first.iter().filter(|name| others.iter().all(|names| names.contains(*name)));
        Some(in_all.map(String::as_str).collect())
    }
}

fn requirement(expression: &NodeSelectorRequirement) -> Option<Requirement> {
    let operator = match expression.operator() {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return None,
    };

    let values: Vec<String> = owned_strings(expression.values());
    Requirement::new(expression.key(), operator, values).ok()
}

/// A preferred term and its weight.
#[derive(Clone, Debug)]
pub struct Preference<T> {
    /// The weight, from 1 to 100. Negated for anti-affinity.
    pub weight: i64,
    /// The preferred term.
    pub term: T,
}

/// A pod affinity or anti-affinity term.
#[derive(Clone, Debug)]
pub struct PodTerm {
    selector: selector::Labels,
    namespaces: BTreeSet<String>,
    namespace_selector: Option<selector::Labels>,
    /// The node label that defines the topology domains.
    pub topology_key: String,
}

impl PodTerm {
    /// Parses a term of a pod with this namespace and these labels.
    pub(crate) fn of(term: &PodAffinityTerm, namespace: &str, labels: &Labels) -> Self {
        let namespace_selector = term.namespace_selector_opt().map(|selector| read(selector.as_value(), iter::empty()));
        let mut namespaces: BTreeSet<String> = owned_strings(term.namespaces());
        if namespaces.is_empty() && namespace_selector.is_none() {
            namespaces.insert(namespace.to_owned());
        }

        let same = values_of(term.match_label_keys(), labels, Operator::In);
        let other = values_of(term.mismatch_label_keys(), labels, Operator::NotIn);
        Self {
            selector: read(term.label_selector().as_value(), same.chain(other)),
            namespaces,
            namespace_selector,
            topology_key: term.topology_key().to_owned(),
        }
    }

    /// Returns the only namespaces that can match, or `None` if the term has a namespace selector.
    pub(crate) fn only_namespaces(&self) -> Option<&BTreeSet<String>> {
        self.namespace_selector.is_none().then_some(&self.namespaces)
    }

    /// Returns whether the term matches a pod, given its namespace, the namespace's labels and its own labels.
    pub(crate) fn matches(&self, namespace: &str, namespace_labels: &Labels, labels: &Labels) -> bool {
        let by_labels = || self.namespace_selector.as_ref().is_some_and(|selector| selector.matches(namespace_labels));
        (self.namespaces.contains(namespace) || by_labels()) && self.selector.matches(labels)
    }
}

/// Parses a LabelSelector and adds requirements. An invalid or absent selector matches nothing.
pub(crate) fn read(object: &Value, more: impl Iterator<Item = Requirement>) -> selector::Labels {
    match selector::Labels::from_object(object) {
        Ok(parsed) if object.is_object() => {
            selector::Labels::of(parsed.requirements().iter().cloned().chain(more).collect())
        }
        _ => selector::Labels::nothing(),
    }
}

/// Returns a requirement for each key that compares it with its value in `labels`.
fn values_of<'a>(keys: &'a [Value], labels: &'a Labels, operator: Operator) -> impl Iterator<Item = Requirement> + 'a {
    strings(keys).filter_map(move |key| {
        let value = label(labels, key)?;
        Requirement::new(key, operator, vec![value.to_owned()]).ok()
    })
}

/// A topology spread constraint.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The node label that defines the topology domains.
    pub topology_key: String,
    /// The maximum difference in pod counts between domains. At least 1.
    pub max_skew: i64,
    /// With fewer domains than this, the minimum pod count is taken as zero.
    pub min_domains: i64,
    /// Whether a violation rejects the node instead of lowering its score.
    pub required: bool,
    /// Whether nodes that the pod's node affinity excludes are ignored.
    pub honors_affinity: bool,
    /// Whether nodes with untolerated taints are ignored.
    pub honors_taints: bool,
    /// Selects the pods to count.
    pub selector: selector::Labels,
}

impl Spread {
    pub(crate) fn of(constraint: &TopologySpreadConstraint, labels: &Labels) -> Self {
        let same_values = values_of(constraint.match_label_keys(), labels, Operator::In);
        Self {
            topology_key: constraint.topology_key().to_owned(),
            max_skew: constraint.max_skew().max(1),
            min_domains: constraint.min_domains_opt().unwrap_or(1),
            required: constraint.when_unsatisfiable() == "DoNotSchedule",
            // The two policies have opposite defaults.
            honors_affinity: constraint.node_affinity_policy() != "Ignore",
            honors_taints: constraint.node_taints_policy() == "Honor",
            selector: read(constraint.label_selector().as_value(), same_values),
        }
    }
}

/// A pod's toleration. An empty key or effect matches all.
#[derive(Clone, Debug, Default)]
pub struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

impl Toleration {
    pub(crate) fn of(toleration: &api_views::Toleration) -> Self {
        Self {
            key: toleration.key().to_owned(),
            operator: toleration.operator().to_owned(),
            value: toleration.value().to_owned(),
            effect: toleration.effect().to_owned(),
        }
    }

    /// Returns whether the toleration matches a taint.
    #[must_use]
    pub fn covers(&self, taint: &Taint) -> bool {
        let Self { key, operator, value, effect } = self;
        TolerationRef { key, operator, value, effect }.tolerates(taint.into())
    }
}
