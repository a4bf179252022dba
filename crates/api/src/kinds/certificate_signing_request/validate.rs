//! Validation of CertificateSigningRequests, with upstream's field paths and messages.

use std::collections::BTreeSet;

use api_json::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;

use super::super::read::{items, text};
use super::{APPROVAL, DECIDED, read};
use crate::field::{Errors, Path};
use crate::names;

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
    if let Err(why) = read(csr) {
        errors.invalid(&SPEC.child("request"), text(csr, "/spec/request"), why);
    }

    let usages = items(csr, "/spec/usages");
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

    signer(text(csr, "/spec/signerName"), errors);

    let seconds = csr.pointer("/spec/expirationSeconds").and_then(Value::as_i64);
    if let Some(seconds) = seconds.filter(|seconds| *seconds < SECONDS_MIN) {
        let why = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(&SPEC.child("expirationSeconds"), seconds, why);
    }

    conditions(items(csr, "/status/conditions"), errors);
    if let Err(why) = certificates(text(csr, "/status/certificate")) {
        errors.invalid(&STATUS.child("certificate"), "<certificate data>", why);
    }
}

/// Validates a signer name of the form `example.com/name`.
fn signer(name: &str, errors: &mut Errors) {
    let path = SPEC.child("signerName");
    if name.is_empty() {
        return errors.required(&path, "");
    }
    if name == "kubernetes.io/legacy-unknown" {
        return errors.invalid(&path, name, "the legacy signerName is not allowed via this API version");
    }

    let Some((domain, signer_path)) = name.split_once('/').filter(|(_, signer_path)| !signer_path.contains('/')) else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return errors.invalid(&path, name, why);
    };

    let problems_of = |whole: &str, check: fn(&str) -> Vec<String>| {
        let label = whole.split('.').find(|label| !check(label).is_empty())?.to_owned();
        Some(check(&label).into_iter().map(|why| format!("validating label {label:?}: {why}")).collect::<Vec<_>>())
    };
    let report = |whole: &str, problems: Option<Vec<String>>, errors: &mut Errors| {
        for why in problems.into_iter().flatten() {
            errors.invalid(&path, whole, why);
        }
    };

    report(domain, problems_of(domain, names::dns1123_label), errors);
    if !domain.contains('.') {
        errors.invalid(&path, domain, "should be a domain with at least two segments separated by dots");
    }
    report(signer_path, problems_of(signer_path, names::dns1123_subdomain), errors);
}

fn conditions(all: &[Value], errors: &mut Errors) {
    let path = STATUS.child("conditions");
    let mut seen = BTreeSet::new();
    for (index, condition) in all.iter().enumerate() {
        let path = path.index(index);
        let condition_type = text(condition, "/type");
        let status = text(condition, "/status");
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
    let conditions_of = |csr: &Value, condition_type: &str| -> Vec<Value> {
        items(csr, "/status/conditions")
            .iter()
            .filter(|known| text(known, "/type") == condition_type)
            .cloned()
            .collect()
    };

    for condition_type in DECIDED {
        let before = conditions_of(old, condition_type);
        let after = conditions_of(new, condition_type);
        if after.len() < before.len() {
            errors.forbidden(&path, format!("updates may not remove a condition of type {condition_type:?}"));
        } else if part != APPROVAL && condition_type != "Failed" && after.len() > before.len() {
            errors.forbidden(&path, format!("updates may not add a condition of type {condition_type:?}"));
        } else if part != APPROVAL && condition_type != "Failed" && after != before {
            errors.forbidden(&path, format!("updates may not modify a condition of type {condition_type:?}"));
        }
    }

    let certificate = |csr: &Value| text(csr, "/status/certificate").to_owned();
    if certificate(new) != certificate(old) {
        let path = STATUS.child("certificate");
        if part != "status" {
            errors.forbidden(&path, "updates may not set certificate content");
        } else if !certificate(old).is_empty() {
            errors.forbidden(&path, "updates may not modify existing certificate content");
        }
    }
}
