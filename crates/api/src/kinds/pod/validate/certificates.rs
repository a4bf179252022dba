//! Validation of the projected sources `clusterTrustBundle` and `podCertificate`.

use std::collections::BTreeSet;

use api_views::{
    ClusterTrustBundleProjection, PodCertificateProjection, PodSpec, ProjectedVolumeSource, VolumeProjection,
};

use super::primitives::{present, unreserved};
use crate::field::{Errors, Path};
use crate::kinds::pod_certificate_request::key::KeyType;
use crate::kinds::pod_certificate_request::spec::{
    LIFETIME_SECONDS_MIN, lifetime_seconds_max, validate_user_annotations,
};
use crate::kinds::{cluster_trust_bundle, signer_name};
use crate::selector;

/// Validates these sources in all volumes. `path` is the path of the volumes.
pub(super) fn check(spec: &PodSpec, path: &Path<'_>, errors: &mut Errors) {
    for (index, volume) in spec.volumes().iter().enumerate() {
        if let Some(projected) = volume.projected_opt() {
            check_volume(projected, &path.index(index).child("projected"), errors);
        }
    }
}

fn check_volume(volume: &ProjectedVolumeSource, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("sources");
    let mut new_files = Vec::new();

    for (index, source) in volume.sources().iter().enumerate() {
        if let Some(bundle) = source.cluster_trust_bundle_opt() {
            trust_bundle(bundle, &list.index(index).child("clusterTrustBundle"), errors);
            new_files.push(bundle.path());
        }
        if let Some(certificate) = source.pod_certificate_opt() {
            pod_certificate(certificate, &list.index(index).child("podCertificate"), errors);
            new_files.extend(files(certificate).map(|(_, file)| file));
        }
    }

    let mut taken: BTreeSet<&str> = volume.sources().iter().flat_map(listed_files).collect();
    for file in new_files {
        if !file.is_empty() && !taken.insert(file) {
            errors.invalid(path, file, "conflicting duplicate paths");
        }
    }
}

/// Returns the paths that a Secret, ConfigMap or downward API source lists.
fn listed_files(source: &VolumeProjection) -> impl Iterator<Item = &str> {
    let keys = source.secret().items().iter().chain(source.config_map().items());
    keys.map(|item| item.path()).chain(source.downward_api().items().iter().map(|item| item.path()))
}

fn trust_bundle(source: &ClusterTrustBundleProjection, path: &Path<'_>, errors: &mut Errors) {
    let selector_path = path.child("labelSelector");

    match (source.name_opt(), source.signer_name_opt()) {
        (Some(_), Some(_)) => errors.invalid(path, source.to_value(), "only one of name and signerName may be used"),
        (None, None) => errors.required(path, "either name or signerName must be specified"),
        (Some(name), None) => {
            bundle_name(name, &path.child("name"), errors);
            if let Some(selector) = source.label_selector_opt() {
                errors.invalid(&selector_path, selector.to_value(), "labelSelector must be unset if name is specified");
            }
        }
        (None, Some(signer)) => {
            if signer.is_empty() {
                errors.required(&path.child("signerName"), "must be a valid signer name");
            }
            signer_name::validate(signer, &path.child("signerName"), errors);
            selector::validate(source.label_selector().as_value(), &selector_path, errors);
        }
    }

    present(source.path(), &path.child("path"), errors);
    unreserved(source.path(), &path.child("path"), errors);
}

fn bundle_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        errors.required(path, "must be a valid object name");
    }

    let signer = name.rsplit_once(':').map(|(prefix, _)| prefix.replace(':', "/")).unwrap_or_default();
    for why in cluster_trust_bundle::check_name(name, &signer) {
        errors.invalid(path, name, format!("not a valid clustertrustbundlename: {why}"));
    }
}

fn pod_certificate(source: &PodCertificateProjection, path: &Path<'_>, errors: &mut Errors) {
    signer_name::validate(source.signer_name(), &path.child("signerName"), errors);
    validate_user_annotations(source.user_annotations(), &path.child("userAnnotations"), errors);
    if KeyType::parse(source.key_type()).is_none() {
        errors.not_supported(&path.child("keyType"), source.key_type(), &KeyType::ALL.map(KeyType::name));
    }

    if let Some(seconds) = source.max_expiration_seconds_opt() {
        let path = path.child("maxExpirationSeconds");
        let seconds_max = lifetime_seconds_max(source.signer_name());
        if seconds < LIFETIME_SECONDS_MIN {
            let why = format!("if provided, maxExpirationSeconds must be >= {LIFETIME_SECONDS_MIN}");
            errors.invalid(&path, seconds, why);
        }
        if seconds > seconds_max {
            errors.invalid(&path, seconds, format!("if provided, maxExpirationSeconds must be <= {seconds_max}"));
        }
    }

    for (field, file) in files(source) {
        unreserved(file, &path.child(field), errors);
    }
    if files(source).next().is_none() {
        errors.required(path, "specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
}

/// Returns the field name and the path of each file that a source writes.
fn files(source: &PodCertificateProjection) -> impl Iterator<Item = (&'static str, &str)> {
    let fields = [
        ("credentialBundlePath", source.credential_bundle_path()),
        ("keyPath", source.key_path()),
        ("certificateChainPath", source.certificate_chain_path()),
    ];
    fields.into_iter().filter(|(_, file)| !file.is_empty())
}
