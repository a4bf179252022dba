//! Resolves references to certificates and to CAs.

use std::sync::Arc;

use api_json::Value;
use api_views::{ConfigMap, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;

use super::Fault;
use super::evaluator::TrackedLookup;
use super::reference::{self, Referrer};
use crate::options::ClientCa;
use crate::source::Name;
use crate::views::gateway_api::{self, Reference};

/// The key of a ConfigMap that holds CA certificates.
pub const CA_KEY: &str = "ca.crt";

/// The maximum number of intermediates in a client's chain, which is also the limit of the verifier.
const CHAIN_DEPTH: usize = 6;

/// Returns the Secret that a reference names. `invalid` is the reason if that is no certificate.
pub(super) fn resolve_certificate(
    target: Reference<'_>,
    from: Referrer<'_>,
    invalid: &'static str,
    lookup: &TrackedLookup<'_>,
) -> Result<Name, Fault> {
    let secret = reference::name(target, from.namespace);
    let full_name = format!("{}/{}", secret.namespace, secret.name);

    if !reference::is_core_kind(target, "Secret") {
        return Err(Fault::new(invalid, format!("{full_name} is not a Secret")));
    }
    if !reference::allowed(from, "Secret", &secret, lookup) {
        return Err(Fault::new("RefNotPermitted", format!("no ReferenceGrant allows {full_name}")));
    }
    if !lookup.get("secrets", &secret).is_some_and(|secret| is_certificate(Secret::of(&secret))) {
        return Err(Fault::new(invalid, format!("{full_name} does not contain a certificate and key")));
    }
    Ok(secret)
}

/// Returns whether a Secret looks like a TLS certificate. The proxy checks that certificate and key match.
fn is_certificate(secret: &Secret) -> bool {
    let has_pem = |key| secret.data().get(key).and_then(Value::as_str).is_some_and(has_pem_block);
    has_pem("tls.crt") && has_pem("tls.key")
}

/// Text may precede the first block, as it does in the output of `openssl pkcs12`.
fn has_pem_block(encoded: &str) -> bool {
    STANDARD.decode(encoded).is_ok_and(|file| memchr::memmem::find(&file, b"-----BEGIN ").is_some())
}

/// The CAs of those references that could be resolved.
#[derive(Default)]
pub(super) struct CaBundle {
    /// Empty if there are none.
    pub(super) pem: String,
    pub(super) unresolved: Option<Fault>,
}

impl CaBundle {
    /// `wrong_kind` is the reason for a reference to anything but a ConfigMap.
    pub(super) fn read(
        targets: &[Reference<'_>],
        from: Referrer<'_>,
        wrong_kind: &'static str,
        lookup: &TrackedLookup<'_>,
    ) -> Self {
        let mut bundle = Self::default();

        for target in targets {
            let pem = if reference::is_core_kind(*target, "ConfigMap") {
                read_ca(&reference::name(*target, from.namespace), from, lookup)
            } else {
                Err(Fault::new(wrong_kind, format!("{} {} is not a ConfigMap", target.kind(), target.name())))
            };

            match pem {
                Ok(pem) => bundle.pem.extend([&pem, "\n"]),
                Err(fault) => bundle.unresolved = Some(fault),
            }
        }
        bundle
    }
}

fn read_ca(name: &Name, from: Referrer<'_>, lookup: &TrackedLookup<'_>) -> Result<String, Fault> {
    let subject = format!("ConfigMap {}/{}", name.namespace, name.name);
    if !reference::allowed(from, "ConfigMap", name, lookup) {
        return Err(Fault::new("RefNotPermitted", format!("no ReferenceGrant allows {subject}")));
    }

    let invalid = |why: &str| Fault::new("InvalidCACertificateRef", format!("{subject} {why}"));
    let object = lookup.get("configmaps", name).ok_or_else(|| invalid("does not exist"))?;
    let pem = ConfigMap::of(&object).data().get(CA_KEY).and_then(Value::as_str).unwrap_or_default();

    // Editors on Windows add a byte order mark, which would hide the block after it.
    // `cat` joins two blocks if the first file lacks a final newline.
    let pem = pem.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    let mut blocks = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
    if !blocks.any(|block| block.parse_x509().is_ok()) {
        return Err(invalid(&format!("has no PEM certificate in the key {CA_KEY}")));
    }
    Ok(pem)
}

/// What a Gateway requires of the clients of one port.
pub(super) struct ClientValidation {
    /// `None` if no CA can be used.
    pub(super) ca: Option<Arc<ClientCa>>,
    pub(super) unresolved: Option<Fault>,
}

/// Returns `None` if the Gateway does not ask for client certificates on this port.
pub(super) fn client_validation(
    gateway: gateway_api::Gateway<'_>,
    port: u16,
    lookup: &TrackedLookup<'_>,
) -> Option<ClientValidation> {
    let for_port = gateway.tls_per_port().into_iter().find(|entry| entry.port() == Some(port));
    let validation = for_port.and_then(|entry| entry.tls()).unwrap_or(gateway.default_tls()).validation()?;

    let from = Referrer { kind: "Gateway", namespace: gateway.metadata().namespace() };
    let CaBundle { pem, unresolved } =
        CaBundle::read(&validation.ca_certificate_refs(), from, "InvalidCACertificateKind", lookup);

    let is_optional = is_insecure(validation);
    let ca = (!pem.is_empty()).then(|| {
        Arc::new(ClientCa {
            pem,
            optional: is_optional,
            allows_unverified: is_optional,
            depth: CHAIN_DEPTH,
            forwards_certificate: true,
            error_page: None,
        })
    });
    Some(ClientValidation { ca, unresolved })
}

/// Returns whether any port admits clients without a valid certificate although it asks for one.
pub(super) fn has_insecure_fallback(gateway: gateway_api::Gateway<'_>) -> bool {
    let per_port = gateway.tls_per_port().into_iter().filter_map(|entry| entry.tls());
    per_port.chain([gateway.default_tls()]).filter_map(|tls| tls.validation()).any(is_insecure)
}

fn is_insecure(validation: gateway_api::FrontendValidation<'_>) -> bool {
    validation.mode() == "AllowInsecureFallback"
}
