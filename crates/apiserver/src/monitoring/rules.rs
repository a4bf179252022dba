//! Reads recording rules from PrometheusRule objects and from the ConfigMap `kube-system/prometheus-rules`, which has a
//! rule file under each key.
//!
//! Nothing is recorded: a rule is evaluated when a query uses its name, with the permissions of that query's user. The
//! rules of `kube-system`, and of namespaces with the label [`CLUSTER_WIDE`], apply to the whole cluster. All others
//! are confined to their namespace.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::namespace::NAMESPACE;
use api_json::Value;
use monitoring_promql::{Budget, Query, QueryError, Rule, labels_bytes};
use store::{Freshness, Key, Record, Revision, View};

use super::MonitoringRequest;
use crate::object;
use crate::state::ServerState;
use crate::state::monitoring::Rules;
use crate::status::ApiError;

/// The namespace and name of the ConfigMap with rule files.
const FILES: (&str, &str) = ("kube-system", "prometheus-rules");

/// The group and kind of the Prometheus operator's rule objects.
const OBJECTS: (&str, &str) = ("monitoring.coreos.com", "PrometheusRule");

/// The Namespace label that makes a namespace's rules cluster-wide. The `admin` and `edit` roles cannot set it.
const CLUSTER_WIDE: (&str, &str) = ("mesh.dev/cluster-rules", "true");

/// Objects that hold rules.
type Objects<'a> = Vec<(&'a Kind, &'a Arc<Record>)>;

/// The rules that one user's query can use.
pub(super) struct Store {
    shared: Arc<ServerState>,
    view: View,
    /// The namespaces whose metrics the user may read; `None` means all.
    readable: Option<BTreeSet<String>>,
}

impl Store {
    pub(super) async fn of(req: &MonitoringRequest<'_>, readable: Option<BTreeSet<String>>) -> Result<Self, ApiError> {
        let view = req.shared.storage.read(Freshness::Any).await?;
        Ok(Self { shared: req.shared.clone(), view, readable })
    }

    /// Expands the recorded names of a query and returns warnings. Blocking.
    pub(super) fn expand(&self, query: &mut Query, budget: &Budget) -> Result<Vec<String>, QueryError> {
        if !query.has_recorded_names() {
            return Ok(Vec::new());
        }

        let catalog = self.shared.catalogs.current().catalog.clone();
        let defined = catalog.kinds().find(|kind| (kind.group(), kind.kind()) == OBJECTS);
        let prefix = defined.map(|kind| (kind, object::prefix(kind, "")));

        let file = self.view.get(&object::key(&CONFIG_MAP, FILES.0, FILES.1));
        let mut cluster_wide: Objects<'_> = file.map(|record| (&CONFIG_MAP, record)).into_iter().collect();
        let mut namespaced: BTreeMap<&str, Objects<'_>> = BTreeMap::new();
        if let Some((kind, prefix)) = &prefix {
            for record in self.view.range(prefix, None) {
                let Some(namespace) = api::key::parse(&record.key).map(|key| key.namespace) else { continue };
                if self.is_cluster_wide(namespace) {
                    cluster_wide.push((*kind, record));
                } else if self.readable.as_ref().is_none_or(|all| all.contains(namespace)) {
                    namespaced.entry(namespace).or_default().push((*kind, record));
                }
            }
        }

        let lookup = Lookup {
            cluster_wide: self.cluster_wide_rules(&cluster_wide),
            namespaced,
            read: RefCell::default(),
            budget,
        };
        query.expand_rules(&lookup, budget)
    }

    fn is_cluster_wide(&self, namespace: &str) -> bool {
        let is_labeled =
            |record: &Arc<Record>| record.labels.iter().any(|(key, value)| (&**key, &**value) == CLUSTER_WIDE);
        namespace == FILES.0 || self.view.get(&object::key(&NAMESPACE, "", namespace)).is_some_and(is_labeled)
    }

    /// Returns the rules in `objects`. They are parsed again only if an object has changed since the last call.
    fn cluster_wide_rules(&self, objects: &Objects<'_>) -> Arc<Rules> {
        let versions: Vec<(Key, Revision)> =
            objects.iter().map(|(_, record)| (record.key.clone(), record.modified)).collect();

        let mut cached = self.shared.monitoring.rules.0.lock();
        if cached.0 != versions {
            let mut rules = Rules::new();
            objects.iter().for_each(|(kind, record)| read(&object::served(kind, record), &mut rules));
            *cached = (versions, Arc::new(rules));
        }
        cached.1.clone()
    }
}

/// Finds rules for one query. A namespace's objects are decoded only if the query selects that namespace.
struct Lookup<'a> {
    cluster_wide: Arc<Rules>,
    namespaced: BTreeMap<&'a str, Objects<'a>>,
    read: RefCell<BTreeMap<&'a str, Vec<Rules>>>,
    budget: &'a Budget,
}

impl Lookup<'_> {
    /// Parses the rules of one object, and charges their size to the query's budget.
    fn decode(&self, kind: &Kind, record: &Record) -> Result<Rules, QueryError> {
        let mut rules = Rules::new();
        read(&object::served(kind, record), &mut rules);
        let bytes = |(name, all): (&String, &Vec<Rule>)| {
            name.len() + all.iter().map(|(text, labels)| text.len() + labels_bytes(labels)).sum::<usize>()
        };
        self.budget.reserve(rules.iter().map(bytes).sum())?;
        Ok(rules)
    }
}

impl monitoring_promql::Rules for Lookup<'_> {
    fn cluster_wide(&self, name: &str) -> Vec<Rule> {
        self.cluster_wide.get(name).cloned().unwrap_or_default()
    }

    fn namespaced(&self, name: &str, is_selected: &dyn Fn(&str) -> bool) -> Result<Vec<(String, Rule)>, QueryError> {
        let mut read = self.read.borrow_mut();
        let mut found = Vec::new();
        for (&namespace, objects) in self.namespaced.iter().filter(|(namespace, _)| is_selected(namespace)) {
            self.budget.spend(objects.len())?;
            if !read.contains_key(namespace) {
                let decoded = objects.iter().map(|(kind, record)| self.decode(kind, record));
                read.insert(namespace, decoded.collect::<Result<_, _>>()?);
            }

            let rules = read[namespace].iter().filter_map(|rules| rules.get(name)).flatten();
            found.extend(rules.map(|rule| (namespace.to_owned(), rule.clone())));
        }
        Ok(found)
    }
}

/// Adds the recording rules of an object, skipping invalid entries.
fn read(object: &Value, rules: &mut Rules) {
    // Only the administrator's ConfigMap holds YAML. A PrometheusRule may have any field, including `data`.
    let files = object.pointer("/data").filter(|_| api::meta::kind(object) != OBJECTS.1);
    let files = files.and_then(Value::as_object).into_iter().flatten();
    let files = files.filter_map(|(_, text)| serde_saphyr::from_str(text.as_str()?).ok());
    let groups: Vec<Value> = files.chain(object.pointer("/spec").cloned()).collect();
    let groups = groups.iter().filter_map(|file| file["groups"].as_array()).flatten();

    for rule in groups.filter_map(|group| group["rules"].as_array()).flatten() {
        let (Some(name), Some(text)) = (rule["record"].as_str(), rule["expr"].as_str()) else { continue };
        let labels = rule["labels"].as_object().into_iter().flatten();
        let labels = labels.filter_map(|(label, value)| Some((label.clone(), value.as_str()?.to_owned())));
        rules.entry(name.to_owned()).or_default().push((text.to_owned(), labels.collect()));
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn reads_rules_from_files_and_objects() {
        let file = "groups:\n- name: a\n  rules:\n  - {record: 'a:b', expr: sum(c), labels: {d: e}}\n  - {alert: f, expr: g}\n";
        let mut rules = Rules::new();
        read(&json!({ "data": { "a.yaml": file, "b": "groups: [" } }), &mut rules);
        read(&json!({ "spec": { "groups": [{ "rules": [{ "record": "a:b", "expr": "h" }] }] } }), &mut rules);
        let labels = [("d".to_owned(), "e".to_owned())].into();
        assert_eq!(
            rules,
            [("a:b".to_owned(), vec![("sum(c)".to_owned(), labels), ("h".to_owned(), Default::default())])].into()
        );
    }
}
