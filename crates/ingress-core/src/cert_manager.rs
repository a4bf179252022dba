//! Recognizes the certificates that are cert-manager's, so that each Secret has one owner. See
//! <https://cert-manager.io/docs/reference/annotations/>.

use std::collections::BTreeSet;

use api::meta;
use api_json::Value;

use crate::source::Name;

/// cert-manager's API group.
pub const GROUP: &str = "cert-manager.io";

/// The resource of its Certificates.
pub const CERTIFICATES: &str = "certificates";

/// The annotations with which an Ingress or Gateway asks cert-manager for a certificate.
const ISSUER_ANNOTATIONS: [&str; 2] = ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];

/// cert-manager sets this on each Secret that it writes, and keeps the Secret's other annotations.
const CERTIFICATE_NAME: &str = "cert-manager.io/certificate-name";

/// Returns the annotation with which an Ingress or Gateway names an issuer.
#[must_use]
pub fn issuer_annotation(object: &Value) -> Option<&'static str> {
    ISSUER_ANNOTATIONS.into_iter().find(|annotation| meta::annotation(object, annotation).is_some())
}

/// Returns whether cert-manager has written a Secret.
#[must_use]
pub fn has_written(secret: &Value) -> bool {
    meta::annotation(secret, CERTIFICATE_NAME).is_some()
}

/// The Secrets that Certificates name.
#[derive(Debug, Default)]
pub struct ManagedSecrets(BTreeSet<Name>);

impl ManagedSecrets {
    /// Records the Secret of a Certificate.
    pub fn add(&mut self, certificate: &Value) {
        let secret = certificate["spec"]["secretName"].as_str();
        self.0.extend(secret.map(|secret| Name::new(meta::namespace(certificate), secret)));
    }

    /// Returns whether a Certificate names the Secret.
    #[must_use]
    pub fn contains(&self, secret: &Name) -> bool {
        self.0.contains(secret)
    }
}
