//! ClusterTrustBundle: a set of X.509 trust anchors that pods can mount.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#cluster-trust-bundles>.

use std::collections::BTreeMap;

use api_json::Value;
use api_views::ClusterTrustBundle;

use super::columns::{NAME, NONE};
use super::{BuiltIn, Column, Hooks, Kind, NameRule, SelectableField, Storage, signer_name};
use crate::field::{Errors, Path};
use crate::{names, pem};

/// ClusterTrustBundle of certificates.k8s.io/v1.
pub static CLUSTER_TRUST_BUNDLE: Kind = Kind::built_in(&BuiltIn {
    group: "certificates.k8s.io",
    kind: "ClusterTrustBundle",
    list_kind: "ClusterTrustBundleList",
    plural: "clustertrustbundles",
    singular: "clustertrustbundle",
    type_name: "io.k8s.api.certificates.v1.ClusterTrustBundle",
    // The rest of the rule depends on the signer.
    name_rule: NameRule::PathSegment,
    storage: Some(Storage { prefix: "certificates.k8s.io/clustertrustbundles", other: None }),
    fields: &[SelectableField {
        label: "spec.signerName",
        stored: "spec.signerName",
        pointers: &["/spec/signerName"],
        default: "",
    }],
    columns: &[
        NAME,
        Column::text("SignerName", "The signer that the trust anchors belong to.", 0, |bundle, _| {
            match ClusterTrustBundle::of(bundle).spec().signer_name() {
                "" => NONE.into(),
                signer => signer.into(),
            }
        }),
    ],
    hooks: Hooks { validate, validated_parts: &["/spec"], validate_update, unconditional_update: false, ..Hooks::NONE },
    ..BuiltIn::STORED
});

/// The signer of the API server's serving certificates.
pub const API_SERVER_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

const SPEC: Path<'static> = Path::new("spec");

/// Maximum size of `spec.trustBundle`.
const BYTES_MAX: usize = 1 << 20;

/// Stands for the PEM text in error messages.
const OMITTED: &str = "<value omitted>";

fn validate(bundle: &Value, errors: &mut Errors) {
    let bundle = ClusterTrustBundle::of(bundle);
    let name = bundle.metadata().name();
    let signer = bundle.spec().signer_name();

    if !name.is_empty() {
        for why in check_name(name, signer) {
            errors.invalid(&Path::new("metadata").child("name"), name, why);
        }
    }
    if !signer.is_empty() {
        signer_name::validate(signer, &SPEC.child("signerName"), errors);
    }
    validate_anchors(bundle.spec().trust_bundle(), &SPEC.child("trustBundle"), errors);
}

fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let signer = ClusterTrustBundle::of(new).spec().signer_name();
    if signer != ClusterTrustBundle::of(old).spec().signer_name() {
        errors.invalid(&SPEC.child("signerName"), signer, "field is immutable");
    }
}

/// Checks the name of a bundle. `signer` is empty for a bundle without one.
pub(super) fn check_name(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() && name.contains(':') {
        return vec![r#"ClusterTrustBundle without signer name must not have ":" in its name"#.to_owned()];
    }
    if signer.is_empty() {
        return names::dns1123_subdomain(name);
    }

    let prefix = format!("{}:", signer_name::escape(signer));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")],
    }
}

fn validate_anchors(text: &str, path: &Path<'_>, errors: &mut Errors) {
    if text.len() > BYTES_MAX {
        return errors.too_long(path, BYTES_MAX);
    }

    // Go's PEM decoder skips the block after the mark, so readers would silently lose an anchor.
    if text.contains("\u{feff}-----BEGIN") {
        return errors.invalid(path, OMITTED, "has a byte order mark: save the certificates as UTF-8 without one");
    }

    let blocks = pem::blocks(text);
    if blocks.is_empty() {
        return errors.invalid(path, OMITTED, "at least one trust anchor must be provided");
    }

    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        match anchor_problem(block) {
            Some(problem) => errors.invalid(path, OMITTED, format!("entry {index} {problem}")),
            None => positions.entry(&block.der).or_default().push(index.to_string()),
        }
    }

    for indices in positions.values().filter(|indices| indices.len() > 1) {
        errors.invalid(path, OMITTED, format!("duplicate trust anchor (indices [{}])", indices.join(" ")));
    }
}

/// Returns why a block is not a CA certificate.
fn anchor_problem(block: &pem::Block<'_>) -> Option<String> {
    if block.label != pem::CERTIFICATE {
        return Some(format!("has bad block type: {}", block.label));
    }
    if block.has_headers {
        return Some("has PEM block headers".to_owned());
    }

    match x509_parser::parse_x509_certificate(&block.der) {
        Ok(([], certificate)) if certificate.is_ca() => None,
        Ok(([], _)) => Some("does not have the CA bit set".to_owned()),
        _ => Some("does not parse as X.509".to_owned()),
    }
}
