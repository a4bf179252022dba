//! Validation of CertificateSigningRequests, with upstream's field paths and messages.

use std::collections::BTreeSet;

use api_json::Value;
use api_views::CertificateSigningRequestCondition;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;

use super::{APPROVAL, DECIDED, certificate_of, conditions_of, read, spec_of};
use crate::field::{Errors, Path};
use crate::kinds::signer_name;

const SPEC: Path<'static> = Path::new("spec");

const STATUS: Path<'static> = Path::new("status");

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// Minimum value of `expirationSeconds`.
const SECONDS_MIN: i64 = 600;

/// Validates a request.
pub(super) fn whole(csr: &Value, errors: &mut Errors) {
    let spec = spec_of(csr);
    if let Err(why) = read(csr) {
        errors.invalid(&SPEC.child("request"), spec.request(), why);
    }

    let usages = spec.usages();
    let path = SPEC.child("usages");
    let mut seen = BTreeSet::new();
    if usages.is_empty() {
        errors.required(&path, "");
    }

    for (index, usage) in usages.iter().filter_map(Value::as_str).enumerate() {
        if !USAGES.contains(&usage) {
            errors.not_supported(&path.index(index), usage, USAGES);
        }
        if !seen.insert(usage) {
            errors.duplicate(&path.index(index), usage);
        }
    }

    signer(spec.signer_name(), errors);

    if let Some(seconds) = spec.expiration_seconds_opt().filter(|seconds| *seconds < SECONDS_MIN) {
        let why = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(&SPEC.child("expirationSeconds"), seconds, why);
    }

    conditions(conditions_of(csr), errors);
    if let Err(why) = certificates(certificate_of(csr)) {
        errors.invalid(&STATUS.child("certificate"), "<certificate data>", why);
    }
}

fn signer(name: &str, errors: &mut Errors) {
    let path = SPEC.child("signerName");
    if name == "kubernetes.io/legacy-unknown" {
        return errors.invalid(&path, name, "the legacy signerName is not allowed via this API version");
    }

    signer_name::validate(name, &path, errors);
}

fn conditions(all: &[CertificateSigningRequestCondition], errors: &mut Errors) {
    let path = STATUS.child("conditions");
    let mut seen = BTreeSet::new();
    for (index, condition) in all.iter().enumerate() {
        let path = path.index(index);
        let condition_type = condition.type_();
        let status = condition.status();
        if condition_type.is_empty() {
            errors.required(&path.child("type"), "");
        }

        let allowed: &[&str] =
            if DECIDED.contains(&condition_type) { &["True"] } else { &["False", "True", "Unknown"] };
        match status {
            "" => errors.required(&path.child("status"), ""),
            _ if !allowed.contains(&status) => errors.not_supported(&path.child("status"), status, allowed),
            _ => {}
        }

        let opposite = match condition_type {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if !opposite.is_empty() && seen.contains(opposite) {
            errors.invalid(
                &path.child("type"),
                condition_type,
                "Approved and Denied conditions are mutually exclusive",
            );
        }
        if !seen.insert(condition_type) {
            errors.duplicate(&path.child("type"), condition_type);
        }
    }
}

/// Checks that `status.certificate` is empty, or the base64 of one or more PEM certificates.
fn certificates(written: &str) -> Result<(), String> {
    if written.is_empty() {
        return Ok(());
    }

    let pem = STANDARD.decode(written).map_err(|error| error.to_string())?;
    let mut count = 0;
    for block in Pem::iter_from_buffer(&pem) {
        let block = block.map_err(|error| error.to_string())?;
        if block.label != "CERTIFICATE" {
            return Err(format!("only CERTIFICATE PEM blocks are allowed, found {:?}", block.label));
        }
        block.parse_x509().map_err(|error| error.to_string())?;
        count += 1;
    }

    if count == 0 { Err("must contain at least one CERTIFICATE PEM block".to_owned()) } else { Ok(()) }
}

/// Validates an update through the subresource `part`. Decisions cannot be removed and are made only through
/// `approval`. The certificate is set once, through `status`.
pub(super) fn part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    let path = STATUS.child("conditions");
    let of_type = |csr: &Value, condition_type: &str| -> Vec<_> {
        conditions_of(csr).iter().filter(|known| known.type_() == condition_type).cloned().collect()
    };

    for condition_type in DECIDED {
        let before = of_type(old, condition_type);
        let after = of_type(new, condition_type);
        if after.len() < before.len() {
            errors.forbidden(&path, format!("updates may not remove a condition of type {condition_type:?}"));
        } else if part != APPROVAL && condition_type != "Failed" && after.len() > before.len() {
            errors.forbidden(&path, format!("updates may not add a condition of type {condition_type:?}"));
        } else if part != APPROVAL && condition_type != "Failed" && after != before {
            errors.forbidden(&path, format!("updates may not modify a condition of type {condition_type:?}"));
        }
    }

    if certificate_of(new) != certificate_of(old) {
        let path = STATUS.child("certificate");
        if part != "status" {
            errors.forbidden(&path, "updates may not set certificate content");
        } else if !certificate_of(old).is_empty() {
            errors.forbidden(&path, "updates may not modify existing certificate content");
        }
    }
}
