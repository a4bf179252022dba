//! The three container lists of a pod, read as one.

use api_views::{Container, EphemeralContainer, Pod};

use super::RestartPolicy;

/// The list of the pod spec that a container is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `initContainers`, including sidecars.
    Init,
    /// `containers`.
    Main,
    /// `ephemeralContainers`.
    Ephemeral,
}

impl Kind {
    /// Returns the name of the spec field.
    #[must_use]
    pub const fn field(self) -> &'static str {
        match self {
            Self::Init => "initContainers",
            Self::Main => "containers",
            Self::Ephemeral => "ephemeralContainers",
        }
    }
}

/// Access to a pod's containers, whichever list they are in.
pub trait PodContainers {
    /// Returns the init and main containers, which are those that can have resources.
    fn regular_containers(&self) -> impl Iterator<Item = &Container>;

    /// Returns the init, main and ephemeral containers, in that order.
    fn all_containers(&self) -> impl Iterator<Item = (Kind, &Container)>;

    /// Returns the container with the given name.
    fn container(&self, name: &str) -> Option<(Kind, &Container)> {
        self.all_containers().find(|(_, container)| container.name() == name)
    }
}

impl PodContainers for Pod {
    fn regular_containers(&self) -> impl Iterator<Item = &Container> {
        self.spec().init_containers().iter().chain(self.spec().containers())
    }

    fn all_containers(&self) -> impl Iterator<Item = (Kind, &Container)> {
        let spec = self.spec();
        let init = spec.init_containers().iter().map(|container| (Kind::Init, container));
        let main = spec.containers().iter().map(|container| (Kind::Main, container));

        // An ephemeral container has every field of a container, and `targetContainerName`.
        let ephemeral = spec.ephemeral_containers().iter();
        let ephemeral = ephemeral.map(|container| (Kind::Ephemeral, Container::of(container.as_value())));

        init.chain(main).chain(ephemeral)
    }
}

/// Returns whether an init container is a sidecar, which keeps running.
#[must_use]
pub fn is_sidecar(container: &Container) -> bool {
    RestartPolicy::of_container(container) == Some(RestartPolicy::Always)
}

/// Returns the container whose PID namespace an ephemeral container joins. It is empty for every other container.
pub(crate) fn target_container_name(container: &Container) -> &str {
    EphemeralContainer::of(container.as_value()).target_container_name()
}

/// Returns whether the pod's containers get this extended resource from a ResourceClaim, instead of a device plugin.
#[must_use]
pub fn has_claim_for(pod: &Pod, resource: &str) -> bool {
    let mappings = pod.status().extended_resource_claim_status().request_mappings();
    resource.contains('/') && mappings.iter().any(|mapping| mapping.resource_name() == resource)
}
