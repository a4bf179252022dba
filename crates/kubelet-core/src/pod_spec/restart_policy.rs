//! `restartPolicy`, of a pod or a container.

use api_views::Container;

/// When exited containers are restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Restart after every exit.
    Always,
    /// Restart after a failure.
    OnFailure,
    /// Never restart.
    Never,
}

impl RestartPolicy {
    /// Returns the container's policy, or `None` if the pod's applies.
    pub(crate) fn of_container(container: &Container) -> Option<Self> {
        Self::parse(container.restart_policy())
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "Always" => Some(Self::Always),
            "OnFailure" => Some(Self::OnFailure),
            "Never" => Some(Self::Never),
            _ => None,
        }
    }
}
