//! CSIDriver: the capabilities and requirements of a CSI driver, read by kubelets and controllers.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-driver-v1/>.

use std::collections::BTreeSet;

use api_json::{Value, json};
use api_views::{CSIDriver, CSIDriverSpec, StorageTokenRequest};

use super::columns::{AGE, NAME};
use super::workload::{fill, prepare_update};
use super::{BuiltIn, Column, Hooks, Kind, Storage};
use crate::field::{Errors, Path};

/// CSIDriver of storage.k8s.io/v1.
pub static CSI_DRIVER: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    kind: "CSIDriver",
    list_kind: "CSIDriverList",
    plural: "csidrivers",
    singular: "csidriver",
    type_name: "io.k8s.api.storage.v1.CSIDriver",
    storage: Some(Storage { prefix: "storage.k8s.io/csidrivers", other: None }),
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_update,
        validate,
        validate_ratcheted,
        validate_update,
        warnings,
        warns_on_update: Hooks::spec_changed,
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

const COLUMNS: &[Column] = &[
    NAME,
    Column::flag("AttachRequired", "Whether volumes must be attached before they are mounted.", |driver, _| {
        spec(driver).attach_required().into()
    }),
    Column::flag("PodInfoOnMount", "Whether the driver receives pod information on mount.", |driver, _| {
        spec(driver).pod_info_on_mount().into()
    }),
    Column::flag("StorageCapacity", "Whether the driver reports storage capacity.", |driver, _| {
        spec(driver).storage_capacity().into()
    }),
    Column::text(
        "TokenRequests",
        "Audiences of the service account tokens that the driver receives.",
        0,
        |driver, _| {
            let audiences: Vec<&str> =
                spec(driver).token_requests().iter().map(StorageTokenRequest::audience).collect();
            if audiences.is_empty() { "<unset>".into() } else { audiences.join(",").into() }
        },
    ),
    Column::flag("RequiresRepublish", "Whether NodePublishVolume is called periodically.", |driver, _| {
        spec(driver).requires_republish().into()
    }),
    Column::text("Modes", "The supported volume lifecycle modes.", 0, |driver, _| {
        let modes = spec(driver).volume_lifecycle_modes().iter().filter_map(Value::as_str);
        modes.collect::<Vec<_>>().join(",").into()
    }),
    AGE,
];

const SPEC: Path<'static> = Path::new("spec");

const POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];

const MODES: &[&str] = &["Persistent", "Ephemeral"];

/// Minimum and maximum token lifetime, in seconds.
const TOKEN_SECONDS: (i64, i64) = (600, 1 << 32);

fn spec(driver: &Value) -> &CSIDriverSpec {
    CSIDriver::of(driver).spec()
}

fn default(driver: &mut Value) {
    fill(driver, "attachRequired", true);
    for field in
        ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount", "preventPodSchedulingIfMissing"]
    {
        fill(driver, field, false);
    }
    fill(driver, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if spec(driver).volume_lifecycle_modes().is_empty() {
        driver["spec"]["volumeLifecycleModes"] = json!(["Persistent"]);
    }
}

fn validate(driver: &Value, errors: &mut Errors) {
    let policy = spec(driver).fs_group_policy();
    if !POLICIES.contains(&policy) {
        errors.not_supported(&SPEC.child("fsGroupPolicy"), policy, POLICIES);
    }

    tokens(spec(driver).token_requests(), errors);
    for mode in spec(driver).volume_lifecycle_modes().iter().filter_map(Value::as_str) {
        if !MODES.contains(&mode) {
            errors.not_supported(&SPEC.child("volumeLifecycleModes"), mode, MODES);
        }
    }
}

fn warnings(driver: &Value) -> Vec<String> {
    const WARNING: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                           prevent possible logging of tokens in volume attributes";
    let spec = spec(driver);
    let applies = !spec.token_requests().is_empty() && spec.service_account_token_in_secrets_opt().is_none();
    applies.then(|| WARNING.to_owned()).into_iter().collect()
}

fn validate_ratcheted(driver: &Value, errors: &mut Errors) {
    const PERIOD: &str = "nodeAllocatableUpdatePeriodSeconds";
    const IN_SECRETS: &str = "serviceAccountTokenInSecrets";
    let spec = spec(driver);

    if let Some(seconds) = spec.node_allocatable_update_period_seconds_opt().filter(|seconds| *seconds < 10) {
        errors.invalid(&SPEC.child(PERIOD), seconds, "must be greater than or equal to 10 seconds");
    }
    if let Some(value) = spec.service_account_token_in_secrets_opt().filter(|_| spec.token_requests().is_empty()) {
        errors.invalid(
            &SPEC.child(IN_SECRETS),
            value,
            format!("{IN_SECRETS} is set but no tokenRequests are specified"),
        );
    }
}

fn tokens(requests: &[StorageTokenRequest], errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    let parent = SPEC.child("tokenRequests");
    for (index, request) in requests.iter().enumerate() {
        let path = parent.index(index);
        let audience = request.audience();
        if !seen.insert(audience) {
            errors.duplicate(&path.child("audience"), audience);
            continue;
        }

        let Some(seconds) = request.expiration_seconds_opt() else { continue };
        let (min_seconds, max_seconds) = TOKEN_SECONDS;
        if seconds < min_seconds {
            let why = "may not specify a duration less than 10 minutes";
            errors.invalid(&path.child("expirationSeconds"), seconds, why);
        }
        if seconds > max_seconds {
            let why = "may not specify a duration larger than 2^32 seconds";
            errors.invalid(&path.child("expirationSeconds"), seconds, why);
        }
    }
}

/// The misspelled path `attachedRequired` matches upstream.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let new = spec(new);
    let old = spec(old);

    if new.attach_required_opt() != old.attach_required_opt() {
        errors.invalid(&SPEC.child("attachedRequired"), new.attach_required(), "field is immutable");
    }
    if new.volume_lifecycle_modes() != old.volume_lifecycle_modes() {
        errors.invalid(
            &SPEC.child("volumeLifecycleModes"),
            new.volume_lifecycle_modes().to_vec(),
            "field is immutable",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_defaults_and_validates_tokens() {
        let mut driver = json!({ "spec": { "tokenRequests": [{ "audience": "a" }, { "audience": "a" }] } });
        (CSI_DRIVER.hooks().default)(&mut driver);
        assert_eq!(driver["spec"]["fsGroupPolicy"], "ReadWriteOnceWithFSType");
        assert_eq!(driver["spec"]["volumeLifecycleModes"], json!(["Persistent"]));
        assert_eq!(driver["spec"]["preventPodSchedulingIfMissing"], false);

        let mut errors = Errors::new();
        validate(&driver, &mut errors);
        assert_eq!(errors.to_string(), r#"spec.tokenRequests[1].audience: Duplicate value: "a""#);

        let mut other = driver.clone();
        other["spec"]["attachRequired"] = false.into();
        let mut errors = Errors::new();
        validate_update(&other, &driver, &mut errors);
        assert_eq!(errors.to_string(), "spec.attachedRequired: Invalid value: false: field is immutable");
    }
}
