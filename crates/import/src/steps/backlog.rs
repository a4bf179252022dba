//! Tracks the steps that one pass over the plan leaves undone, and decides which later ones must wait for them.

use std::collections::BTreeSet;

use import_core::{ObjectId, Stage, Step};

#[derive(Default)]
pub(crate) struct Backlog<'a> {
    /// Whether the steps no longer wait for their preferred dependencies.
    is_overdue: bool,
    /// The objects with an undone step.
    objects: BTreeSet<&'a ObjectId>,
    /// The objects that are not in effect yet because of another.
    pub(crate) held: BTreeSet<&'a ObjectId>,
    /// The steps that failed, with their causes.
    pub(crate) failures: Vec<(&'a ObjectId, String)>,
    /// Whether another pass may get further.
    pub(crate) can_progress: bool,
}

impl<'a> Backlog<'a> {
    pub(crate) fn new(is_overdue: bool) -> Self {
        Self { is_overdue, ..Self::default() }
    }

    /// Returns whether a step can run now. Otherwise the step joins the backlog.
    pub(crate) fn admit(&mut self, step: &'a Step) -> bool {
        let id = &step.resource.id;
        if self.objects.contains(id) {
            return false;
        }

        let lacks_required = match &step.after {
            Some(after) => after.required.iter().any(|id| self.objects.contains(id)),
            None => !self.objects.is_empty(),
        };
        let awaits_preferred = !self.is_overdue && self.missing_preference(step).is_some();
        if !lacks_required && !awaits_preferred {
            return true;
        }

        self.can_progress |= awaits_preferred;
        self.objects.insert(id);
        if step.stage == Stage::Start {
            self.held.insert(id);
        }
        false
    }

    pub(crate) fn missing_preference(&self, step: &'a Step) -> Option<&'a ObjectId> {
        step.after.as_ref()?.preferred.iter().find(|id| self.objects.contains(id))
    }

    pub(crate) fn fail(&mut self, step: &'a Step, cause: String, is_temporary: bool) {
        self.objects.insert(&step.resource.id);
        self.failures.push((&step.resource.id, cause));
        self.can_progress |= is_temporary;
    }
}

#[cfg(test)]
mod tests {
    use import_core::{Action, Dependencies};

    use super::*;
    use crate::cluster::core;

    fn step(name: &str, required: &str, preferred: &str) -> Step {
        let ids = |name| [core("Pod", "n", name).id].into();
        let after = Some(Dependencies { required: ids(required), preferred: ids(preferred) });
        Step { stage: Stage::Start, resource: core("Pod", "n", name), action: Action::AwaitEndpoints, after }
    }

    #[test]
    fn a_failure_holds_back_only_the_steps_that_depend_on_it() {
        let steps = [
            step("server", "", ""),
            step("hook", "server", ""),
            step("checked", "hook", ""),
            step("injected", "", "hook"),
            step("unrelated", "", ""),
        ];

        for is_overdue in [false, true] {
            let mut backlog = Backlog::new(is_overdue);
            backlog.fail(&steps[0], String::new(), false);

            assert_eq!(steps.each_ref().map(|step| backlog.admit(step)), [false, false, false, is_overdue, true]);
            assert_eq!(backlog.can_progress, !is_overdue);
        }
    }

    #[test]
    fn a_step_of_release_0_3_waits_for_all_earlier_ones() {
        let stored = r#"{"stage": "start", "action": {"patch": {}}, "resource": {"apiVersion": "v1", "plural": "pods",
            "id": {"group": "", "kind": "Pod", "namespace": "n", "name": "old"}}}"#;
        let old: Step = serde_json::from_str(stored).unwrap();
        let other = step("other", "", "");

        let mut backlog = Backlog::new(false);
        assert!(backlog.admit(&old));

        backlog.fail(&other, String::new(), false);
        assert!(!backlog.admit(&old));
    }
}
