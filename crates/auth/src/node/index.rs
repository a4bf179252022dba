//! Tracks the objects that each node uses through the pods bound to it. The index is updated as pods, PersistentVolumes,
//! VolumeAttachments, ResourceSlices and PodCertificateRequests change.

use std::collections::{HashMap, HashSet};

use api::kinds::pod::{MIRROR, claim_name};
use api::kinds::resource_claim::claims_of_pod;
use api::meta;
use api_json::Value;
use api_views::{Container, PersistentVolume, Pod, PodCertificateRequest, ResourceSlice, Volume, VolumeAttachment};

/// A pod's reference to an object in its namespace: the resource and the name.
type ObjectRef = (&'static str, String);

/// The objects that each node uses. Stores a few names per pod.
#[derive(Clone, Debug, Default)]
pub struct NodeIndex {
    pods: HashMap<(String, String), ScheduledPod>,
    /// For each node, the number of its pods that use each object.
    used: HashMap<String, HashMap<(String, ObjectRef), usize>>,
    volumes: HashMap<String, BoundVolume>,
    /// The PersistentVolumes that need each Secret on nodes, by the Secret's namespace and name.
    volumes_by_secret: HashMap<(String, String), HashSet<String>>,
    /// The node of each VolumeAttachment.
    attachments: HashMap<String, String>,
    /// The node of each ResourceSlice. Empty for a slice that several nodes share.
    slices: HashMap<String, String>,
    /// The node of each PodCertificateRequest, by namespace and name.
    certificate_requests: HashMap<(String, String), String>,
}

/// A PersistentVolume that is bound to a claim.
#[derive(Clone, Debug)]
struct BoundVolume {
    /// The namespace and name of the claim.
    claim: (String, String),
    /// The namespace and name of each Secret that nodes need to mount it.
    secrets: Vec<(String, String)>,
}

#[derive(Clone, Debug)]
struct ScheduledPod {
    node: String,
    uses: HashSet<ObjectRef>,
}

impl NodeIndex {
    /// Creates an empty index.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds or updates a pod.
    pub fn put(&mut self, pod: &Value) {
        let pod = Pod::of(pod);
        let namespace = pod.metadata().namespace();
        let name = pod.metadata().name();
        self.remove(namespace, name);

        let node = pod.spec().node_name().to_owned();
        if node.is_empty() {
            return;
        }

        // A mirror pod grants access to no other object.
        let mut uses = if meta::annotation(pod.as_value(), MIRROR).is_some() { HashSet::new() } else { uses(pod) };
        uses.insert(("pods", name.to_owned()));

        let used = self.used.entry(node.clone()).or_default();
        for object in &uses {
            *used.entry((namespace.to_owned(), object.clone())).or_default() += 1;
        }

        self.pods.insert((namespace.to_owned(), name.to_owned()), ScheduledPod { node, uses });
    }

    /// Removes a pod.
    pub fn remove(&mut self, namespace: &str, name: &str) {
        let Some(pod) = self.pods.remove(&(namespace.to_owned(), name.to_owned())) else { return };
        let Some(used) = self.used.get_mut(&pod.node) else { return };

        for object in pod.uses {
            let key = (namespace.to_owned(), object);
            if let Some(count) = used.get_mut(&key) {
                *count -= 1;
                if *count == 0 {
                    used.remove(&key);
                }
            }
        }

        if used.is_empty() {
            self.used.remove(&pod.node);
        }
    }

    /// Adds or updates a PersistentVolume.
    pub fn put_volume(&mut self, volume: &Value) {
        let name = meta::name(volume).to_owned();
        let spec = PersistentVolume::of(volume).spec();
        let claim = (spec.claim_ref().namespace().to_owned(), spec.claim_ref().name().to_owned());
        self.remove_volume(&name);
        if claim.1.is_empty() {
            return;
        }

        // The other Secrets of a CSI volume are for its controller.
        let csi = spec.csi();
        let secrets = [csi.node_publish_secret_ref(), csi.node_stage_secret_ref(), csi.node_expand_secret_ref()];
        let secrets = secrets.iter().map(|secret| (secret.namespace().to_owned(), secret.name().to_owned()));
        let secrets: Vec<(String, String)> = secrets.filter(|(_, name)| !name.is_empty()).collect();

        for secret in &secrets {
            self.volumes_by_secret.entry(secret.clone()).or_default().insert(name.clone());
        }
        self.volumes.insert(name, BoundVolume { claim, secrets });
    }

    /// Removes a PersistentVolume.
    pub fn remove_volume(&mut self, name: &str) {
        let Some(removed) = self.volumes.remove(name) else { return };
        for secret in removed.secrets {
            if let Some(volumes) = self.volumes_by_secret.get_mut(&secret) {
                volumes.remove(name);
                if volumes.is_empty() {
                    self.volumes_by_secret.remove(&secret);
                }
            }
        }
    }

    /// Records the node of a VolumeAttachment.
    pub fn put_attachment(&mut self, attachment: &Value) {
        let attachment = VolumeAttachment::of(attachment);
        self.attachments.insert(attachment.metadata().name().to_owned(), attachment.spec().node_name().to_owned());
    }

    /// Removes a VolumeAttachment.
    pub fn remove_attachment(&mut self, name: &str) {
        self.attachments.remove(name);
    }

    /// Whether a VolumeAttachment is for this node.
    #[must_use]
    pub fn has_attachment(&self, node: &str, name: &str) -> bool {
        self.attachments.get(name).is_some_and(|owner| owner == node)
    }

    /// Records the node of a ResourceSlice.
    pub fn put_slice(&mut self, slice: &Value) {
        let slice = ResourceSlice::of(slice);
        self.slices.insert(slice.metadata().name().to_owned(), slice.spec().node_name().to_owned());
    }

    /// Removes a ResourceSlice.
    pub fn remove_slice(&mut self, name: &str) {
        self.slices.remove(name);
    }

    /// Whether a ResourceSlice belongs to this node.
    #[must_use]
    pub fn has_slice(&self, node: &str, name: &str) -> bool {
        self.slices.get(name).is_some_and(|owner| owner == node)
    }

    /// Records the node of a PodCertificateRequest.
    pub fn put_certificate_request(&mut self, request: &Value) {
        let key = (meta::namespace(request).to_owned(), meta::name(request).to_owned());
        self.certificate_requests.insert(key, PodCertificateRequest::of(request).spec().node_name().to_owned());
    }

    /// Removes a PodCertificateRequest.
    pub fn remove_certificate_request(&mut self, namespace: &str, name: &str) {
        self.certificate_requests.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// Whether a PodCertificateRequest is for a pod of this node.
    #[must_use]
    pub fn has_certificate_request(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.certificate_requests.get(&(namespace.to_owned(), name.to_owned())).is_some_and(|owner| owner == node)
    }

    /// Returns whether the Secret is needed to mount a volume that a pod on the node uses.
    #[must_use]
    pub fn needs_volume_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let volumes = self.volumes_by_secret.get(&(namespace.to_owned(), name.to_owned()));
        volumes.is_some_and(|volumes| volumes.iter().any(|volume| self.uses_volume(node, volume)))
    }

    /// Returns whether a pod on the node references the claim bound to this PersistentVolume.
    #[must_use]
    pub fn uses_volume(&self, node: &str, name: &str) -> bool {
        let Some(BoundVolume { claim: (namespace, claim), .. }) = self.volumes.get(name) else { return false };
        self.uses(node, "persistentvolumeclaims", namespace, claim)
    }

    /// Returns whether the object is a pod on the node, or is referenced by one.
    #[must_use]
    pub fn uses(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
        // The key needs the resource's name as a static string.
        let Some(resource) = RESOURCES.iter().find(|known| **known == resource) else { return false };
        let key = (namespace.to_owned(), (*resource, name.to_owned()));
        self.used.get(node).is_some_and(|used| used.contains_key(&key))
    }
}

const RESOURCES: &[&str] =
    &["pods", "secrets", "configmaps", "serviceaccounts", "persistentvolumeclaims", "resourceclaims"];

/// Returns the names of the Secrets that a volume refers to. Most are empty.
fn secrets_of(volume: &Volume) -> [&str; 10] {
    [
        volume.secret().secret_name(),
        volume.csi().node_publish_secret_ref().name(),
        volume.flex_volume().secret_ref().name(),
        volume.cephfs().secret_ref().name(),
        volume.cinder().secret_ref().name(),
        volume.rbd().secret_ref().name(),
        volume.iscsi().secret_ref().name(),
        volume.azure_file().secret_name(),
        volume.scale_io().secret_ref().name(),
        volume.storageos().secret_ref().name(),
    ]
}

/// Returns whether a pod references any Secret.
#[must_use]
pub fn refers_to_secrets(pod: &Value) -> bool {
    uses(Pod::of(pod)).iter().any(|(resource, _)| *resource == "secrets")
}

/// Returns all objects that a pod references.
pub(super) fn uses(pod: &Pod) -> HashSet<ObjectRef> {
    let mut uses = HashSet::new();
    let mut add = |resource: &'static str, name: &str| {
        if !name.is_empty() {
            uses.insert((resource, name.to_owned()));
        }
    };

    add("serviceaccounts", pod.spec().service_account_name());
    for secret in pod.spec().image_pull_secrets() {
        add("secrets", secret.name());
    }

    for volume in pod.spec().volumes() {
        secrets_of(volume).into_iter().for_each(|name| add("secrets", name));
        add("configmaps", volume.config_map().name());
        for source in volume.projected().sources() {
            add("secrets", source.secret().name());
            add("configmaps", source.config_map().name());
        }
        if let Some(claim) = claim_name(pod.as_value(), volume.as_value()) {
            add("persistentvolumeclaims", &claim);
        }
    }

    claims_of_pod(pod.as_value()).for_each(|claim| add("resourceclaims", claim));
    add("resourceclaims", pod.status().extended_resource_claim_status().resource_claim_name());

    let ephemeral = pod.spec().ephemeral_containers().iter().map(|container| Container::of(container.as_value()));
    for container in pod.spec().containers().iter().chain(pod.spec().init_containers()).chain(ephemeral) {
        for source in container.env_from() {
            add("secrets", source.secret_ref().name());
            add("configmaps", source.config_map_ref().name());
        }
        for variable in container.env() {
            add("secrets", variable.value_from().secret_key_ref().name());
            add("configmaps", variable.value_from().config_map_key_ref().name());
        }
    }

    uses
}
