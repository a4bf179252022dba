//! The settings of a CSIDriver object. SELinux is not supported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-driver-v1/>.

use std::collections::BTreeMap;

use api::kinds::read::{is_true, items, text};
use api_json::Value;

use super::CsiVolume;
use crate::model::Pod;

/// The spec of a CSIDriver. The default applies to drivers without such an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsiDriverSpec {
    /// `attachRequired`: a controller attaches volumes before they are mounted.
    pub attach_required: bool,
    /// `podInfoOnMount`.
    pod_info_on_mount: bool,
    /// `fsGroupPolicy`.
    group_policy: String,
    /// `tokenRequests`, as (audience, lifetime in seconds).
    pub tokens: Vec<(String, Option<i64>)>,
    /// Whether tokens are passed as secrets rather than as volume attributes.
    pub has_secret_tokens: bool,
    /// `requiresRepublish`: the volume is published periodically with fresh tokens.
    pub requires_republish: bool,
    /// `volumeLifecycleModes`.
    modes: Vec<String>,
    is_known: bool,
}

impl Default for CsiDriverSpec {
    fn default() -> Self {
        Self {
            attach_required: true,
            pod_info_on_mount: false,
            group_policy: String::new(),
            tokens: Vec::new(),
            has_secret_tokens: false,
            requires_republish: false,
            modes: vec!["Persistent".to_owned()],
            is_known: false,
        }
    }
}

impl CsiDriverSpec {
    /// Reads the spec of a CSIDriver object.
    #[must_use]
    pub fn read(driver: &Value) -> Self {
        let token =
            |one: &Value| (text(one, "/audience").to_owned(), one.get("expirationSeconds").and_then(Value::as_i64));
        let modes = items(driver, "/spec/volumeLifecycleModes").iter();
        Self {
            attach_required: driver.pointer("/spec/attachRequired").and_then(Value::as_bool).unwrap_or(true),
            pod_info_on_mount: is_true(driver, "/spec/podInfoOnMount"),
            group_policy: text(driver, "/spec/fsGroupPolicy").to_owned(),
            tokens: items(driver, "/spec/tokenRequests").iter().map(token).collect(),
            has_secret_tokens: is_true(driver, "/spec/serviceAccountTokenInSecrets"),
            requires_republish: is_true(driver, "/spec/requiresRepublish"),
            modes: modes.filter_map(|one| one.as_str().map(str::to_owned)).collect(),
            is_known: true,
        }
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    ///
    /// # Errors
    /// Returns upstream's error message if it does not.
    pub fn permit(&self, volume: &CsiVolume) -> Result<(), String> {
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
    pub fn pod_info(&self, pod: &Pod, volume: &CsiVolume) -> BTreeMap<String, String> {
        if !self.pod_info_on_mount {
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
    pub fn applies_fs_group(&self, volume: &CsiVolume) -> bool {
        let is_single_node = || volume.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        match self.group_policy.as_str() {
            _ if volume.read_only || volume.is_device => false,
            "None" => false,
            "File" => true,
            _ => !volume.fs_type.is_empty() && (volume.is_ephemeral() || is_single_node()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn driver_spec(spec: Value) -> CsiDriverSpec {
        CsiDriverSpec::read(&json!({ "spec": spec }))
    }

    #[test]
    fn checks_volume_lifecycle_modes() {
        let own = CsiVolume { driver: "d".into(), ..CsiVolume::default() };
        let claimed = CsiVolume { handle: "h".into(), ..own.clone() };
        assert_eq!(CsiDriverSpec::default().permit(&claimed), Ok(()));
        let check = |driver_spec: CsiDriverSpec, volume: &CsiVolume, expect: &str| {
            assert_eq!(driver_spec.permit(volume).unwrap_err(), expect);
        };
        check(
            CsiDriverSpec::default(),
            &own,
            "volume mode \"Ephemeral\" not supported by driver d (no CSIDriver object)",
        );
        let only = driver_spec(json!({ "volumeLifecycleModes": ["Ephemeral"] }));
        assert_eq!(only.permit(&own), Ok(()));
        let why = "volume mode \"Persistent\" not supported by driver d (only supports [\"Ephemeral\"])";
        check(only, &claimed, why);
    }

    #[test]
    fn applies_fs_group_according_to_policy() {
        let check = |policy: &str, fs_type: &str, mode: &str, read_only: bool, expect: bool| {
            let volume = CsiVolume {
                // An inline volume has neither a handle nor an access mode.
                handle: mode.into(),
                fs_type: fs_type.into(),
                access_modes: vec![mode.into()],
                read_only,
                ..CsiVolume::default()
            };
            let driver_spec = driver_spec(json!({ "fsGroupPolicy": policy }));
            assert_eq!(driver_spec.applies_fs_group(&volume), expect, "{policy} {fs_type} {mode}");
        };
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteOnce", false, true);
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteOncePod", false, true);
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteMany", false, false);
        check("ReadWriteOnceWithFSType", "", "ReadWriteOnce", false, false);
        check("ReadWriteOnceWithFSType", "ext4", "", false, true);
        check("File", "", "ReadWriteMany", false, true);
        check("File", "", "ReadWriteMany", true, false);
        check("None", "ext4", "ReadWriteOnce", false, false);
    }

    #[test]
    fn passes_pod_info_on_mount() {
        let metadata = json!({ "name": "p", "namespace": "n", "uid": "u" });
        let pod = Pod::read(&json!({ "metadata": metadata, "spec": { "serviceAccountName": "sa" } })).unwrap();
        let info = driver_spec(json!({ "podInfoOnMount": true })).pod_info(&pod, &CsiVolume::default());
        assert_eq!(info["csi.storage.k8s.io/ephemeral"], "true");
        assert_eq!(info["csi.storage.k8s.io/serviceAccount.name"], "sa");
        assert_eq!(info.len(), 5);
        assert!(CsiDriverSpec::default().pod_info(&pod, &CsiVolume::default()).is_empty());
    }
}
