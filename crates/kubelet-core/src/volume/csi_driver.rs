//! The settings of a CSIDriver object. SELinux is not supported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-driver-v1/>.

use std::collections::BTreeMap;

use api_views::{CSIDriver, Pod};

use super::CsiVolume;
use crate::pod_spec::strings;

/// A driver does not support a volume's lifecycle mode. The message matches upstream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("volume mode {mode:?} not supported by driver {driver} ({})", self.explanation())]
pub struct UnsupportedMode {
    mode: &'static str,
    driver: String,
    /// `None` if the driver has no CSIDriver object.
    supported: Option<Vec<String>>,
}

impl UnsupportedMode {
    fn explanation(&self) -> String {
        match &self.supported {
            Some(modes) => format!("only supports {modes:?}"),
            None => "no CSIDriver object".to_owned(),
        }
    }
}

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
    /// Whether the driver has a CSIDriver object.
    has_object: bool,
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
            has_object: false,
        }
    }
}

impl CsiDriverSpec {
    /// Reads the spec of a CSIDriver object.
    #[must_use]
    pub fn read(driver: &CSIDriver) -> Self {
        let spec = driver.spec();
        let requests = spec.token_requests().iter();

        Self {
            attach_required: spec.attach_required_opt().unwrap_or(true),
            pod_info_on_mount: spec.pod_info_on_mount(),
            group_policy: spec.fs_group_policy().to_owned(),
            tokens: requests.map(|request| (request.audience().to_owned(), request.expiration_seconds_opt())).collect(),
            has_secret_tokens: spec.service_account_token_in_secrets(),
            requires_republish: spec.requires_republish(),
            modes: strings(spec.volume_lifecycle_modes()),
            has_object: true,
        }
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    ///
    /// # Errors
    /// Fails if it does not.
    pub fn permit(&self, volume: &CsiVolume) -> Result<(), UnsupportedMode> {
        let mode = if volume.is_ephemeral() { "Ephemeral" } else { "Persistent" };
        if self.modes.iter().any(|supported| supported == mode) {
            return Ok(());
        }

        let supported = if self.has_object { Some(self.modes.clone()) } else { None };
        Err(UnsupportedMode { mode, driver: volume.driver.clone(), supported })
    }

    /// Returns the pod information to add to the volume attributes.
    #[must_use]
    pub fn pod_info(&self, pod: &Pod, volume: &CsiVolume) -> BTreeMap<String, String> {
        if !self.pod_info_on_mount {
            return BTreeMap::new();
        }

        let attributes = [
            ("pod.name", pod.metadata().name().to_owned()),
            ("pod.namespace", pod.metadata().namespace().to_owned()),
            ("pod.uid", pod.metadata().uid().to_owned()),
            ("serviceAccount.name", pod.spec().service_account_name().to_owned()),
            ("ephemeral", volume.is_ephemeral().to_string()),
        ];
        attributes.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).collect()
    }

    /// Returns whether the kubelet applies `fsGroup` to the volume.
    #[must_use]
    pub fn applies_fs_group(&self, volume: &CsiVolume) -> bool {
        if volume.read_only || volume.is_device {
            return false;
        }

        let is_single_node = || volume.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        match self.group_policy.as_str() {
            "None" => false,
            "File" => true,
            _ => !volume.fs_type.is_empty() && (volume.is_ephemeral() || is_single_node()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn driver_spec(spec: Value) -> CsiDriverSpec {
        CsiDriverSpec::read(&json!({ "spec": spec }).into())
    }

    #[test]
    fn checks_volume_lifecycle_modes() {
        let own = CsiVolume { driver: "d".into(), ..CsiVolume::default() };
        let claimed = CsiVolume { handle: "h".into(), ..own.clone() };
        assert_eq!(CsiDriverSpec::default().permit(&claimed), Ok(()));
        let check = |driver_spec: CsiDriverSpec, volume: &CsiVolume, expect: &str| {
            assert_eq!(driver_spec.permit(volume).unwrap_err().to_string(), expect);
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
        let pod = Pod::from(json!({ "metadata": metadata, "spec": { "serviceAccountName": "sa" } }));
        let info = driver_spec(json!({ "podInfoOnMount": true })).pod_info(&pod, &CsiVolume::default());
        assert_eq!(info["csi.storage.k8s.io/ephemeral"], "true");
        assert_eq!(info["csi.storage.k8s.io/serviceAccount.name"], "sa");
        assert_eq!(info.len(), 5);
        assert!(CsiDriverSpec::default().pod_info(&pod, &CsiVolume::default()).is_empty());
    }
}
