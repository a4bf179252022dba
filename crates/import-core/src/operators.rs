//! Recognizes the operators of custom resources by the permissions of their ServiceAccounts.

use std::collections::BTreeMap;

use api::kinds::read::items;
use api::meta;
use api_json::Value;

use crate::inventory::Inventory;
use crate::object::{ObjectId, built_in_id};
use crate::selection::parts::{account_of, bindings, role_of, subjects};
use crate::workloads::is_record;

/// The RBAC rules that allow each workload to write.
pub(crate) struct Operators<'a>(BTreeMap<ObjectId, Vec<&'a Value>>);

impl<'a> Operators<'a> {
    pub(crate) fn of(cluster: &Inventory<'a>) -> Self {
        let writes = |rule: &&Value| has_any(rule, "/verbs", &["*", "patch", "update"]);

        let mut by_account: BTreeMap<ObjectId, Vec<&Value>> = BTreeMap::new();
        for binding in bindings(cluster) {
            let Some(role) = cluster.get(&role_of(binding)) else { continue };
            for subject in subjects(binding) {
                by_account.entry(subject).or_default().extend(items(role, "/rules").iter().filter(writes));
            }
        }

        let mut by_workload = BTreeMap::new();
        for workload in cluster.workloads.iter().filter(|workload| !is_record(workload)) {
            let default_account = || built_in_id("ServiceAccount", meta::namespace(workload), "default");
            if let Some(rules) = by_account.get(&account_of(workload).unwrap_or_else(default_account)) {
                by_workload.insert(ObjectId::of(workload), rules.clone());
            }
        }
        Self(by_workload)
    }

    /// Returns whether a workload may write objects of an API group.
    pub(crate) fn may_write(&self, workload: &ObjectId, group: &str) -> bool {
        self.0.get(workload).into_iter().flatten().any(|rule| has_any(rule, "/apiGroups", &[group, "*"]))
    }

    /// Returns a workload that has its own rule for writing the status of a resource.
    pub(crate) fn manager(&self, group: &str, plural: &str) -> Option<&ObjectId> {
        let status = format!("{plural}/status");
        let manages =
            |rule: &&Value| has_any(rule, "/apiGroups", &[group]) && has_any(rule, "/resources", &[&status, "*"]);
        self.0.iter().find(|(_, rules)| rules.iter().any(manages)).map(|(workload, _)| workload)
    }
}

/// Returns whether the list at a JSON pointer has one of these names.
pub(crate) fn has_any(rule: &Value, list: &str, names: &[&str]) -> bool {
    items(rule, list).iter().filter_map(Value::as_str).any(|entry| names.contains(&entry))
}
