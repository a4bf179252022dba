//! The decisions for a projected `podCertificate` source: what to request, which response to accept, when to renew it,
//! and which files to write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod_certificate_request::{DENIED, ISSUED, POD_CERTIFICATE_REQUEST, decision, key};
use api::{meta, pem};
use api_json::json;
use api_views::{Node, Pod, PodCertificateProjection, PodCertificateRequest, ServiceAccount};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;

use super::{Content, File, VolumeError, token};
use crate::env::Sources;
use crate::text::later;

/// How far in the future a certificate's start may lie. Beyond that, it was issued while the clocks were wrong.
const SKEW_MAX: Duration = Duration::from_secs(10 * 60);

/// Identifies a source within its pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceId {
    /// The volume's name.
    pub volume: String,
    /// The position in `projected.sources`.
    pub index: usize,
}

/// The state of each of a pod's sources.
pub type Certificates = BTreeMap<SourceId, CertificateState>;

/// Whether a source has its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CertificateState {
    /// The first request is on its way.
    #[default]
    Pending,
    /// There is no certificate, for this reason.
    Unavailable(String),
    /// The latest certificate. It stays in use until another is issued.
    Issued(Arc<Credential>),
}

/// A private key and its certificate. `Debug` omits both.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The private key, as PKCS #8 in PEM.
    pub key: String,
    /// The certificate chain in PEM, leaf first.
    pub chain: String,
    /// When the certificate becomes valid.
    pub not_before: Timestamp,
    /// When the renewal begins.
    pub refresh_at: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("not_after", &self.not_after).finish_non_exhaustive()
    }
}

impl Credential {
    /// Returns whether the certificate must be replaced.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.refresh_at <= now || self.not_before > later(now, SKEW_MAX)
    }
}

/// A new private key.
#[derive(Clone)]
pub struct RequestKey {
    /// The key, as PKCS #8 in PEM.
    pub pem: String,
    /// An empty PKCS #10 request that the key has signed, in DER.
    pub stub_request: Vec<u8>,
}

/// The state of a PodCertificateRequest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The signer has not decided.
    Pending,
    /// The signer has issued a certificate for the key.
    Issued(Credential),
    /// The request will yield no certificate.
    Rejected {
        /// The reason of the Event: `Denied` or `Failed`.
        reason: &'static str,
        /// The Event's message.
        message: String,
    },
}

/// Returns the `podCertificate` sources of a pod.
pub fn sources_of(pod: &Pod) -> impl Iterator<Item = (SourceId, &PodCertificateProjection)> {
    pod.spec().volumes().iter().flat_map(|volume| {
        volume.projected().sources().iter().enumerate().filter_map(move |(index, source)| {
            let source = source.pod_certificate_opt()?;
            Some((SourceId { volume: volume.name().to_owned(), index }, source))
        })
    })
}

/// Builds the request for a source. The pod owns it, so that it is deleted with the pod.
#[must_use]
pub fn request(
    pod: &Pod,
    source: &PodCertificateProjection,
    account: &ServiceAccount,
    node: &Node,
    key: &RequestKey,
) -> PodCertificateRequest {
    let metadata = pod.metadata();
    let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": metadata.name(), "uid": metadata.uid() });

    PodCertificateRequest::from(json!({
        "apiVersion": POD_CERTIFICATE_REQUEST.api_version(),
        "kind": POD_CERTIFICATE_REQUEST.kind(),
        "metadata": { "namespace": metadata.namespace(), "generateName": "req-", "ownerReferences": [owner] },
        "spec": {
            "signerName": source.signer_name(),
            "podName": metadata.name(),
            "podUID": metadata.uid(),
            "serviceAccountName": account.metadata().name(),
            "serviceAccountUID": account.metadata().uid(),
            "nodeName": node.metadata().name(),
            "nodeUID": node.metadata().uid(),
            "maxExpirationSeconds": source.max_expiration_seconds_opt(),
            "stubPKCS10Request": STANDARD.encode(&key.stub_request),
            "unverifiedUserAnnotations": source.user_annotations(),
        },
    }))
}

/// Interprets `current`, the latest version of the request `created`. `jitter` delays the renewal.
#[must_use]
pub fn response(
    created: &PodCertificateRequest,
    current: &PodCertificateRequest,
    key: &RequestKey,
    jitter: Duration,
) -> Response {
    let Some(condition) = decision(current) else { return Response::Pending };
    let name = format!("{}/{}", current.metadata().namespace(), current.metadata().name());
    let rejected =
        |reason, what: &str| Response::Rejected { reason, message: format!("PodCertificateRequest {name} {what}") };

    let details = format!("reason={:?}, message={:?}", condition.reason(), condition.message());
    match condition.type_() {
        ISSUED => match credential(created, current, key, jitter) {
            Some(credential) => Response::Issued(credential),
            None => rejected("Failed", "has no certificate for the pod's key"),
        },
        DENIED => rejected("Denied", &format!("was denied, {details}")),
        _ => rejected("Failed", &format!("failed, {details}")),
    }
}

fn credential(
    created: &PodCertificateRequest,
    current: &PodCertificateRequest,
    key: &RequestKey,
    jitter: Duration,
) -> Option<Credential> {
    let status = current.status();
    let chain = pem::blocks(status.certificate_chain());

    // The API server checks this too, but the request may have been replaced by another of the same name.
    if !key::is_certified_by(created.spec(), &chain.first()?.der) {
        return None;
    }

    Some(Credential {
        key: key.pem.clone(),
        chain: chain.iter().map(|block| pem::encode(pem::CERTIFICATE, &block.der)).collect(),
        not_before: meta::parse_time(status.not_before())?,
        refresh_at: later(meta::parse_time(status.begin_refresh_at())?, jitter),
        not_after: meta::parse_time(status.not_after())?,
    })
}

/// Returns the files of a source. Without a certificate, the whole volume is not set up.
pub(super) fn files(
    sources: &Sources<'_>,
    id: &SourceId,
    source: &PodCertificateProjection,
    mode: Option<i64>,
) -> Result<Vec<File>, VolumeError> {
    let credential = match sources.references.certificates.get(id) {
        Some(CertificateState::Issued(credential)) => credential,
        Some(CertificateState::Unavailable(reason)) => return Err(VolumeError::NoCertificate(reason.clone())),
        Some(CertificateState::Pending) | None => return Err(VolumeError::Waiting("a certificate".to_owned())),
    };

    let contents = [
        (source.credential_bundle_path(), format!("{}{}", credential.key, credential.chain)),
        (source.key_path(), credential.key.clone()),
        (source.certificate_chain_path(), credential.chain.clone()),
    ];

    let mut files = Vec::new();
    for (path, text) in contents {
        if !path.is_empty() {
            files.push(token::private_file(sources.pod, path, mode, Content::Bytes(text.into_bytes())));
        }
    }

    Ok(files)
}
