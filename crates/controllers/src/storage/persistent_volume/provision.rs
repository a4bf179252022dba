//! Dynamic provisioning: hands a claim to the provisioner of its StorageClass.
//! Spec: <https://kubernetes.io/docs/concepts/storage/dynamic-provisioning/>.

use api::kinds::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, STORAGE_PROVISIONER, STORAGE_PROVISIONER_BETA};
use api::kinds::storage_class::LOCAL;
use api_views::{PersistentVolumeClaim, StorageClass};

use super::{Run, bind, local, normal, pending, plan, warning};
use crate::Plan;
use crate::resource_ext::ResourceExt;

/// The name prefix of in-tree provisioners, none of which are supported.
const IN_TREE_PREFIX: &str = "kubernetes.io/";

/// Returns whether the class delays binding until a pod uses the claim.
pub(super) fn delays(class: &StorageClass) -> bool {
    class.volume_binding_mode() == "WaitForFirstConsumer"
}

impl Run<'_> {
    /// Requests a volume from the class's provisioner, built-in or external.
    pub(super) fn provision(&self, claim: &PersistentVolumeClaim, class: Option<&StorageClass>, name: &str) -> Plan {
        let failed = |why: String| plan(pending(claim, warning(claim, "ProvisioningFailed", why)));
        let Some(class) = class else { return failed(format!("storageclass.storage.k8s.io \"{name}\" not found")) };

        let provisioner = class.provisioner();
        if provisioner.starts_with(IN_TREE_PREFIX) {
            return failed(format!("no volume plugin matched name: {provisioner}"));
        }
        if claim.is_being_deleted() {
            return Plan::default();
        }

        // An external provisioner acts only on claims that name it in these annotations. Older ones read the beta key.
        let mut new = claim.clone();
        for key in [STORAGE_PROVISIONER, STORAGE_PROVISIONER_BETA] {
            bind::annotate(new.as_value_mut(), key, Some(provisioner));
        }

        match bind::changed(&PERSISTENT_VOLUME_CLAIM, claim.as_value(), new.into()) {
            Some(update) => plan(vec![update]),
            None if provisioner == LOCAL => local::provision(self.view, claim, class, self.now),
            None => plan(pending(claim, normal(claim, "ExternalProvisioning", external_message(provisioner)))),
        }
    }
}

fn external_message(provisioner: &str) -> String {
    format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    )
}
