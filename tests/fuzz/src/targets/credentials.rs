//! Client credentials and impersonation headers.

use std::sync::OnceLock;

use auth::User;
use auth::impersonate::Impersonation;
use auth::token::{Signer, Verifier};
use rcgen::{CertificateParams, DnType, KeyPair};

use super::{text, texts};
use crate::Target;

/// A client certificate.
pub(super) const CERTIFICATE: Target = Target {
    name: "client certificate",
    run: |bytes| {
        let _ = User::from_certificate(bytes, "id");
        let _ = net_cluster::fuzz::certificate(bytes);
    },
    seeds: || {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, "system:node:a");
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        vec![params.self_signed(&key).expect("a certificate").der().to_vec()]
    },
};

fn verifier() -> &'static Verifier {
    static VERIFIER: OnceLock<Verifier> = OnceLock::new();
    VERIFIER.get_or_init(|| {
        let pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").serialize_pem();
        let signer = Signer::from_pem(&pem, "https://mesh.test").expect("a signer");
        signer.verifier(&[], &["api"]).expect("a verifier")
    })
}

/// A bearer token. No input is signed with the key, so none may be accepted.
pub(super) const TOKEN: Target = Target {
    name: "bearer token",
    run: |bytes| assert!(verifier().verify(&text(bytes), &[], 0).is_err(), "a forged token was accepted"),
    seeds: || {
        texts(&[
            "eyJhbGciOiJFUzI1NiIsImtpZCI6ImEifQ.eyJhdWQiOlsiYXBpIl0sImV4cCI6MSwiaWF0IjowLCJpc3MiOiJodHRwczovL21lc2gudGVzdCIsIm5iZiI6MCwic3ViIjoieCJ9.AAAA",
            "eyJhbGciOiJub25lIn0.e30.",
        ])
    },
};

/// Impersonation headers, one per line.
pub(super) const IMPERSONATION: Target = Target {
    name: "impersonation headers",
    run: |bytes| {
        let text = text(bytes);
        let headers = text.lines().filter_map(|line| line.split_once(':'));
        let _ = Impersonation::from_headers(headers.map(|(name, value)| (name, value.as_bytes())));
    },
    seeds: || {
        texts(&[
            "impersonate-user:system:serviceaccount:a:b\nimpersonate-group:system:masters\nimpersonate-extra-x%2Fy:1",
            "impersonate-uid:1",
        ])
    },
};
