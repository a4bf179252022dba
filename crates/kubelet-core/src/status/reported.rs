//! Reads a status that was reported earlier. It is all that remains of a container that was removed.

use api_views::{ContainerStateTerminated, ContainerStatus, PodCondition, PodStatus};

use crate::pod_spec::Kind;

pub(crate) fn condition<'a>(status: &'a PodStatus, kind: &str) -> Option<&'a PodCondition> {
    status.conditions().iter().find(|condition| condition.type_() == kind)
}

/// Returns a container's entry in a pod's status.
pub(crate) fn container<'a>(status: &'a PodStatus, kind: Kind, name: &str) -> Option<&'a ContainerStatus> {
    containers(status, kind).iter().find(|status| status.name() == name)
}

pub(crate) fn containers(status: &PodStatus, kind: Kind) -> &[ContainerStatus] {
    match kind {
        Kind::Init => status.init_container_statuses(),
        Kind::Main => status.container_statuses(),
        Kind::Ephemeral => status.ephemeral_container_statuses(),
    }
}

/// Returns how the latest attempt exited. While a container waits to restart, that is in `lastState`.
pub(crate) fn exit(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let is_latest = |exit: &&ContainerStateTerminated| {
        !exit.container_id().is_empty() && exit.container_id() == status.container_id()
    };
    status.state().terminated_opt().or_else(|| status.last_state().terminated_opt().filter(is_latest))
}

/// Returns whether any attempt has started.
pub(super) fn has_run(status: &ContainerStatus) -> bool {
    status.state().waiting_opt().is_none() || status.last_state().terminated_opt().is_some()
}
