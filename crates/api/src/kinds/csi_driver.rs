//! CSIDriver: the capabilities and requirements of a CSI driver, read by kubelets and controllers.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-driver-v1/>.

use std::collections::BTreeSet;

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{is_true, items, text};
use super::workload::{fill, prepare_update};
use super::{Column, Hooks, Kind, Storage};
use crate::field::{Errors, Path};

/// CSIDriver of storage.k8s.io/v1.
pub static CSI_DRIVER: Kind = Kind {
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
    ..Kind::STORED
};

const COLUMNS: &[Column] = &[
    NAME,
    Column::flag("AttachRequired", "Whether volumes must be attached before they are mounted.", |driver, _| {
        is_true(driver, "/spec/attachRequired").into()
    }),
    Column::flag("PodInfoOnMount", "Whether the driver receives pod information on mount.", |driver, _| {
        is_true(driver, "/spec/podInfoOnMount").into()
    }),
    Column::flag("StorageCapacity", "Whether the driver reports storage capacity.", |driver, _| {
        is_true(driver, "/spec/storageCapacity").into()
    }),
    Column::text(
        "TokenRequests",
        "Audiences of the service account tokens that the driver receives.",
        0,
        |driver, _| {
            let audiences: Vec<&str> =
                items(driver, "/spec/tokenRequests").iter().map(|one| text(one, "/audience")).collect();
            if audiences.is_empty() { "<unset>".into() } else { audiences.join(",").into() }
        },
    ),
    Column::flag("RequiresRepublish", "Whether NodePublishVolume is called periodically.", |driver, _| {
        is_true(driver, "/spec/requiresRepublish").into()
    }),
    Column::text("Modes", "The supported volume lifecycle modes.", 0, |driver, _| {
        let modes = items(driver, "/spec/volumeLifecycleModes").iter().filter_map(Value::as_str);
        modes.collect::<Vec<_>>().join(",").into()
    }),
    AGE,
];

const SPEC: Path<'static> = Path::new("spec");

const POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];

const MODES: &[&str] = &["Persistent", "Ephemeral"];

/// Minimum and maximum token lifetime, in seconds.
const TOKEN_SECONDS: (i64, i64) = (600, 1 << 32);

fn default(driver: &mut Value) {
    fill(driver, "attachRequired", true);
    for field in
        ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount", "preventPodSchedulingIfMissing"]
    {
        fill(driver, field, false);
    }
    fill(driver, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if items(driver, "/spec/volumeLifecycleModes").is_empty() {
        driver["spec"]["volumeLifecycleModes"] = json!(["Persistent"]);
    }
}

fn validate(driver: &Value, errors: &mut Errors) {
    let policy = text(driver, "/spec/fsGroupPolicy");
    if !POLICIES.contains(&policy) {
        errors.not_supported(&SPEC.child("fsGroupPolicy"), policy, POLICIES);
    }

    tokens(items(driver, "/spec/tokenRequests"), errors);
    for mode in items(driver, "/spec/volumeLifecycleModes").iter().filter_map(Value::as_str) {
        if !MODES.contains(&mode) {
            errors.not_supported(&SPEC.child("volumeLifecycleModes"), mode, MODES);
        }
    }
}

fn warnings(driver: &Value) -> Vec<String> {
    const WARNING: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                           prevent possible logging of tokens in volume attributes";
    let spec = &driver["spec"];
    let applies = !spec["tokenRequests"].is_null() && spec["serviceAccountTokenInSecrets"].is_null();
    applies.then(|| WARNING.to_owned()).into_iter().collect()
}

fn validate_ratcheted(driver: &Value, errors: &mut Errors) {
    const PERIOD: &str = "nodeAllocatableUpdatePeriodSeconds";
    const IN_SECRETS: &str = "serviceAccountTokenInSecrets";
    let spec = &driver["spec"];

    if let Some(seconds) = spec[PERIOD].as_i64().filter(|seconds| *seconds < 10) {
        errors.invalid(&SPEC.child(PERIOD), seconds, "must be greater than or equal to 10 seconds");
    }
    if let Some(value) = spec.get(IN_SECRETS).filter(|_| items(spec, "/tokenRequests").is_empty()) {
        errors.invalid(
            &SPEC.child(IN_SECRETS),
            value.clone(),
            format!("{IN_SECRETS} is set but no tokenRequests are specified"),
        );
    }
}

fn tokens(requests: &[Value], errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    let parent = SPEC.child("tokenRequests");
    for (index, request) in requests.iter().enumerate() {
        let path = parent.index(index);
        let audience = text(request, "/audience");
        if !seen.insert(audience) {
            errors.duplicate(&path.child("audience"), audience);
            continue;
        }

        let Some(seconds) = request.get("expirationSeconds").and_then(Value::as_i64) else { continue };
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
    for (field, reported) in [("attachRequired", "attachedRequired"), ("volumeLifecycleModes", "volumeLifecycleModes")]
    {
        if new["spec"].get(field) != old["spec"].get(field) {
            errors.invalid(&SPEC.child(reported), new["spec"][field].clone(), "field is immutable");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_defaults_and_validates_tokens() {
        let mut driver = json!({ "spec": { "tokenRequests": [{ "audience": "a" }, { "audience": "a" }] } });
        (CSI_DRIVER.hooks.default)(&mut driver);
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
