//! The settings of a CSIDriver object. SELinux is not supported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-driver-v1/>.

use std::collections::BTreeMap;

use api::kinds::read::{is_true, items, text};
use serde_json::Value;

use super::Driven;
use crate::model::Pod;

/// The spec of a CSIDriver. The default applies to drivers without such an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manner {
    /// `attachRequired`: a controller attaches volumes before they are mounted.
    pub attaches: bool,
    /// `podInfoOnMount`.
    tells_pod: bool,
    /// `fsGroupPolicy`.
    group_policy: String,
    /// `tokenRequests`, as (audience, lifetime in seconds).
    pub tokens: Vec<(String, Option<i64>)>,
    /// Whether tokens are passed as secrets rather than as volume attributes.
    pub has_secret_tokens: bool,
    /// `requiresRepublish`: the volume is published periodically with fresh tokens.
    pub is_asked_again: bool,
    /// `volumeLifecycleModes`.
    modes: Vec<String>,
    is_known: bool,
}

impl Default for Manner {
    fn default() -> Self {
        Self {
            attaches: true,
            tells_pod: false,
            group_policy: String::new(),
            tokens: Vec::new(),
            has_secret_tokens: false,
            is_asked_again: false,
            modes: vec!["Persistent".to_owned()],
            is_known: false,
        }
    }
}

impl Manner {
    /// Reads the spec of a CSIDriver object.
    #[must_use]
    pub fn read(driver: &Value) -> Self {
        let token =
            |one: &Value| (text(one, "/audience").to_owned(), one.get("expirationSeconds").and_then(Value::as_i64));
        let modes = items(driver, "/spec/volumeLifecycleModes").iter();
        Self {
            attaches: driver.pointer("/spec/attachRequired").and_then(Value::as_bool).unwrap_or(true),
            tells_pod: is_true(driver, "/spec/podInfoOnMount"),
            group_policy: text(driver, "/spec/fsGroupPolicy").to_owned(),
            tokens: items(driver, "/spec/tokenRequests").iter().map(token).collect(),
            has_secret_tokens: is_true(driver, "/spec/serviceAccountTokenInSecrets"),
            is_asked_again: is_true(driver, "/spec/requiresRepublish"),
            modes: modes.filter_map(|one| one.as_str().map(str::to_owned)).collect(),
            is_known: true,
        }
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    ///
    /// # Errors
    /// Returns upstream's error message if it does not.
    pub fn permit(&self, volume: &Driven) -> Result<(), String> {
        let (mode, driver) = (if volume.is_ephemeral() { "Ephemeral" } else { "Persistent" }, &volume.driver);
        if self.modes.iter().any(|one| one == mode) {
            return Ok(());
        }
        let why = match self.is_known {
            false => "no CSIDriver object".to_owned(),
            true => format!("only supports {:?}", self.modes),
        };
        Err(format!("volume mode {mode:?} not supported by driver {driver} ({why})"))
    }

    /// Returns the pod information to add to the volume attributes.
    #[must_use]
    pub fn about(&self, pod: &Pod, volume: &Driven) -> BTreeMap<String, String> {
        if !self.tells_pod {
            return BTreeMap::new();
        }
        let rows = [
            ("pod.name", pod.metadata.name.clone()),
            ("pod.namespace", pod.metadata.namespace.clone()),
            ("pod.uid", pod.metadata.uid.clone()),
            ("serviceAccount.name", pod.spec.service_account_name.clone()),
            ("ephemeral", volume.is_ephemeral().to_string()),
        ];
        rows.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).collect()
    }

    /// Returns whether the kubelet applies `fsGroup` to the volume.
    #[must_use]
    pub fn gives_to_group(&self, volume: &Driven) -> bool {
        let is_one_nodes = || volume.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        match self.group_policy.as_str() {
            _ if volume.read_only || volume.is_device => false,
            "None" => false,
            "File" => true,
            _ => !volume.fs_type.is_empty() && is_one_nodes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn manner(spec: Value) -> Manner {
        Manner::read(&json!({ "spec": spec }))
    }

    #[test]
    fn checks_volume_lifecycle_modes() {
        let own = Driven { driver: "d".into(), ..Driven::default() };
        let claimed = Driven { handle: "h".into(), ..own.clone() };
        assert_eq!(Manner::default().permit(&claimed), Ok(()));
        let check = |manner: Manner, volume: &Driven, expect: &str| {
            assert_eq!(manner.permit(volume).unwrap_err(), expect);
        };
        check(Manner::default(), &own, "volume mode \"Ephemeral\" not supported by driver d (no CSIDriver object)");
        let only = manner(json!({ "volumeLifecycleModes": ["Ephemeral"] }));
        assert_eq!(only.permit(&own), Ok(()));
        let why = "volume mode \"Persistent\" not supported by driver d (only supports [\"Ephemeral\"])";
        check(only, &claimed, why);
    }

    #[test]
    fn applies_fs_group_according_to_policy() {
        let check = |policy: &str, fs_type: &str, mode: &str, read_only: bool, expect: bool| {
            let volume =
                Driven { fs_type: fs_type.into(), access_modes: vec![mode.into()], read_only, ..Driven::default() };
            let manner = manner(json!({ "fsGroupPolicy": policy }));
            assert_eq!(manner.gives_to_group(&volume), expect, "{policy} {fs_type} {mode}");
        };
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteOnce", false, true);
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteOncePod", false, true);
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteMany", false, false);
        check("ReadWriteOnceWithFSType", "", "ReadWriteOnce", false, false);
        check("File", "", "ReadWriteMany", false, true);
        check("File", "", "ReadWriteMany", true, false);
        check("None", "ext4", "ReadWriteOnce", false, false);
    }

    #[test]
    fn passes_pod_info_on_mount() {
        let metadata = json!({ "name": "p", "namespace": "n", "uid": "u" });
        let pod = Pod::read(&json!({ "metadata": metadata, "spec": { "serviceAccountName": "sa" } })).unwrap();
        let told = manner(json!({ "podInfoOnMount": true })).about(&pod, &Driven::default());
        assert_eq!(told["csi.storage.k8s.io/ephemeral"], "true");
        assert_eq!(told["csi.storage.k8s.io/serviceAccount.name"], "sa");
        assert_eq!(told.len(), 5);
        assert!(Manner::default().about(&pod, &Driven::default()).is_empty());
    }
}
