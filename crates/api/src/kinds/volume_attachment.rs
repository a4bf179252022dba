//! VolumeAttachment: a request to attach a volume to a node, and its result. The driver's attacher acts on it.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/volume-attachment-v1/>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::pod::validate::remote::driver;
use super::read::{carry_over, entries, is_true, owner_uids, text, unchanged_fields};
use super::{BuiltIn, Column, Ctx, Hooks, Index, Kind, OWNER_INDEX, Storage, Subresource, writable};
use crate::field::{Errors, Path};
use crate::names;

/// VolumeAttachment of storage.k8s.io/v1.
pub static VOLUME_ATTACHMENT: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    kind: "VolumeAttachment",
    list_kind: "VolumeAttachmentList",
    plural: "volumeattachments",
    singular: "volumeattachment",
    subresources: &[Subresource::status(
        "VolumeAttachment",
        "io.k8s.api.storage.v1.VolumeAttachment",
        writable::STATUS,
    )],
    type_name: "io.k8s.api.storage.v1.VolumeAttachment",
    storage: Some(Storage { prefix: "storage.k8s.io/volumeattachments", other: None }),
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index {
            name: BY_VOLUME,
            values: |attachment| vec![text(attachment, "/spec/source/persistentVolumeName").to_owned()],
        },
        Index { name: BY_NODE, values: |attachment| vec![text(attachment, "/spec/nodeName").to_owned()] },
    ],
    columns: &[
        NAME,
        Column {
            format: "name",
            ..Column::text("Attacher", "The driver that attaches the volume.", 0, |attachment, _| {
                text(attachment, "/spec/attacher").into()
            })
        },
        Column::text("PV", "The PersistentVolume to attach.", 0, |attachment, _| {
            text(attachment, "/spec/source/persistentVolumeName").into()
        }),
        Column::text("Node", "The node to attach the volume to.", 0, |attachment, _| {
            text(attachment, "/spec/nodeName").into()
        }),
        Column::flag("Attached", "Whether the volume is attached.", |attachment, _| {
            is_true(attachment, "/status/attached").into()
        }),
        AGE,
    ],
    hooks: Hooks {
        prepare_create,
        prepare_update: |new, old| carry_over(new, old, "status"),
        validate,
        validate_ratcheted,
        validate_update: |new, old, errors| unchanged_fields(new, old, &["spec"], errors),
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The index by PersistentVolume name.
pub const BY_VOLUME: &str = "volume";

/// The index by node name.
pub const BY_NODE: &str = "node";

const SPEC: Path<'static> = Path::new("spec");

/// Maximum size of `status.attachmentMetadata`, in bytes.
const METADATA_MAX: usize = 256 * 1024;

fn prepare_create(attachment: &mut Value, _: &Ctx) {
    attachment["status"] = api_json::json!({ "attached": false });
}

fn validate(attachment: &Value, errors: &mut Errors) {
    driver(text(attachment, "/spec/attacher"), &SPEC.child("attacher"), errors);

    let path = SPEC.child("source");
    let inline = attachment.pointer("/spec/source/inlineVolumeSpec").is_some();
    match (inline, attachment.pointer("/spec/source/persistentVolumeName").and_then(Value::as_str)) {
        (false, None) => {
            errors.required(&path, "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
        }
        (true, Some(_)) => {
            errors.forbidden(&path, "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
        }
        (_, Some("")) => {
            errors.required(&path.child("persistentVolumeName"), "must specify non empty persistentVolumeName");
        }
        (_, Some(name)) => {
            let path = path.child("persistentVolumeName");
            for why in names::dns1123_subdomain(name) {
                errors.invalid(&path, name, why);
            }
        }
        (true, None) => {}
    }

    let node = text(attachment, "/spec/nodeName");
    for why in names::dns1123_subdomain(node) {
        errors.invalid(&SPEC.child("nodeName"), node, why);
    }

    let metadata = entries(attachment, "/status/attachmentMetadata");
    let bytes: usize = metadata.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if bytes > METADATA_MAX {
        errors.too_long(&Path::new("status").child("attachmentMetadata"), METADATA_MAX);
    }
}

fn validate_ratcheted(attachment: &Value, errors: &mut Errors) {
    if let Some(inline) = attachment.pointer("/spec/source/inlineVolumeSpec") {
        super::persistent_volume::validate::inline(inline, &SPEC.child("source").child("inlineVolumeSpec"), errors);
    }
    validate_errors(attachment, errors);
}

fn validate_errors(attachment: &Value, errors: &mut Errors) {
    const MESSAGE_MAX: usize = 1024;
    let status = Path::new("status");
    for field in ["attachError", "detachError"] {
        let error = &attachment["status"][field];
        let path = status.child(field);
        if text(error, "/message").len() > MESSAGE_MAX {
            errors.too_long(&path.child("message"), MESSAGE_MAX);
        }
        if let Some(code) = error["errorCode"].as_i64().filter(|code| *code < 0) {
            errors.invalid(&path.child("errorCode"), code, format!("must be between 0 and {}, inclusive", i32::MAX));
        }
    }
}
