//! The steps that take time on the simulated node, and the commands that its containers understand.

use std::time::Duration;

use super::{Behavior, World};
use crate::observed::ContainerState;
use crate::probe::Check;
use crate::step::{Hook, HookAction, Target};
use crate::text::{between, seconds};
use crate::{Outcome, Step};

/// The time to pull an image whose name starts with `slow`.
const SLOW_PULL: Duration = Duration::from_secs(8);

impl World {
    /// Begins a step and returns how long it takes.
    pub(super) fn begin(&mut self, step: &Step) -> Duration {
        match step {
            Step::PullImage { reference, .. } if reference.starts_with("slow") => SLOW_PULL,
            Step::StartContainer(target) => {
                self.note("start", target);
                Duration::ZERO
            }
            Step::RunHook { target, hook, action, timeout } => {
                self.note(if *hook == Hook::PostStart { "postStart" } else { "preStop" }, target);
                hook_duration(action).min(timeout.unwrap_or(Duration::MAX))
            }
            Step::StopContainer { target, deadline, grace_min } => {
                self.note("term", target);
                let grace = between(self.now, *deadline).max(*grace_min);
                let needed = match self.behavior(&target.name, target.attempt) {
                    Behavior::IgnoreSignals => Duration::MAX,
                    Behavior::Drain(count) => seconds(count),
                    _ => Duration::ZERO,
                };

                if needed > grace {
                    self.doomed.insert(target.name.clone());
                }
                needed.min(grace)
            }
            _ => Duration::ZERO,
        }
    }

    pub(super) fn note(&mut self, action: &str, target: &Target) {
        self.timeline.push(format!("{} {action} {}", self.second(), target.name));
    }

    /// Runs a probe. The commands `from N` and `until N` pass depending on the container's age in seconds.
    pub(super) fn passes(&mut self, target: &Target, check: &Check) -> bool {
        let Check::Exec { command } = check else { return (self.probes)(&target.name, self.second()) };
        let ContainerState::Running { started_at, .. } = self.container(target).state else { return false };

        let age = between(started_at, self.now);
        match command[0].as_str() {
            "from" => age >= seconds(command[1].parse().unwrap()),
            "until" => age < seconds(command[1].parse().unwrap()),
            _ => (self.probes)(&target.name, self.second()),
        }
    }
}

fn hook_duration(action: &HookAction) -> Duration {
    match action {
        HookAction::Sleep(duration) => *duration,
        HookAction::Check(_) => Duration::ZERO,
    }
}

/// A hook fails if it times out or runs `false`.
pub(super) fn hook_outcome(action: &HookAction, timeout: Option<Duration>) -> Outcome {
    let is_late = timeout.is_some_and(|timeout| hook_duration(action) > timeout);
    let is_false = matches!(action, HookAction::Check(Check::Exec { command }) if command[0] == "false");
    if is_late || is_false { Outcome::Failed { message: "no".into() } } else { Outcome::Done }
}
