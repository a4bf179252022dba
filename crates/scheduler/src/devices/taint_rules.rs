//! The taints that DeviceTaintRules add to devices.
//! Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-taints-and-tolerations>.

use std::collections::HashMap;

use api::kinds::device_taint_rule::{DeviceId, selects};
use api_views::DeviceTaintRule;

use crate::node::Taint;

/// The key of the rules that name no pool. No pool has this name.
const ANY_POOL: &str = "";

/// The rules whose taint blocks allocation, by the pool that they select and by name. A cluster can have a rule for
/// each node's pool, so a device is compared only with the rules that can select it.
#[derive(Clone, Debug, Default)]
pub(super) struct TaintRules(HashMap<String, HashMap<String, BlockingRule>>);

#[derive(Clone, Debug)]
struct BlockingRule {
    object: DeviceTaintRule,
    taint: Taint,
}

impl TaintRules {
    /// Adds, updates or removes a rule.
    pub(super) fn set(&mut self, name: &str, rule: Option<&DeviceTaintRule>) {
        self.0.retain(|_, rules| {
            rules.remove(name);
            !rules.is_empty()
        });

        let Some(rule) = rule else { return };
        // A device taint has the same fields as a node's.
        let taint = Taint::of(api_views::Taint::of(rule.spec().taint().as_value()));
        if taint.blocks_scheduling() {
            let pool = rule.spec().device_selector().pool_opt().unwrap_or(ANY_POOL);
            let rules = self.0.entry(pool.to_owned()).or_default();
            rules.insert(name.to_owned(), BlockingRule { object: rule.clone(), taint });
        }
    }

    /// Returns the NoSchedule and NoExecute taints that rules add to a device.
    pub(super) fn of_device<'a>(&'a self, id: DeviceId<'a>) -> impl Iterator<Item = &'a Taint> {
        let rules = [id.pool, ANY_POOL].into_iter().filter_map(|pool| self.0.get(pool)).flat_map(HashMap::values);
        rules.filter(move |rule| selects(&rule.object, id)).map(|rule| &rule.taint)
    }
}
