//! Obtains this node's certificates.
//!
//! Members authenticate each other by key alone. Joining nodes verify the node certificate, because their token pins
//! the CA, so [`Certificates::renew`] keeps it issued by the current CA. The kubelet port serves a certificate from the API CA,
//! except on workers; see `Certificates::kubelet`.

use std::time::Duration;

use api_json::Value;
use auth::certificate::Revoked;
use bytes::Bytes;
use membership_core::{NodeId, VoterPreference, member, trust};
use net_cluster::ca::{Ca, CaKind, Profile, San, csr, csr_fingerprint};
use net_cluster::rpc::{Call, Encoding, Handlers, Json, Raw};
use net_cluster::{Endpoint, KeyPairP256, declare_calls, key};
use node_base::audit::CallAuditor;
use node_base::handles::feed::Feed;
use node_base::handles::{ClusterKey, LocalNode, Members, Store};
use node_base::requests::{REQUEST_MAX, RequestError};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use tracing::info;

use super::Unavailable;
use node_base::secrets::{CERTIFICATE_VALIDITY, Secrets};

/// Timeout for a voter to sign or verify a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A certificate or a certificate request, in DER.
type Der = Raw<REQUEST_MAX>;

declare_calls! {
    /// Requests a certificate from the current CA for the caller's key.
    CERTIFY = Rpc 0x02d for Members: Der => Json<SignedCertificate>;

    /// Requests a serving certificate for the caller's kubelet API.
    CERTIFY_KUBELET = Rpc 0x02e for Members: Der => Json<SignedCertificate>;

    /// Requests the `UserInfo` of a client certificate that was presented to the caller, if it is accepted.
    WHOSE = Rpc 0x02f for Members: Der => Json<Option<Value>>;
}

/// A certificate and its CA's certificate, in DER. Sent as JSON, which may gain fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignedCertificate {
    certificate: Vec<u8>,
    authority: Vec<u8>,
}

/// Why a certificate was not issued or adopted.
#[derive(Debug, thiserror::Error)]
enum CertificateError {
    #[error("the certificate was issued by a CA that this node does not know yet")]
    UnknownCa,
    #[error("no such member")]
    NoSuchMember,
    #[error("the request's key does not match the member's key")]
    WrongKey,
}

/// The handle for signing and verifying certificates, on this node if it is a voter and otherwise through one.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Certificates {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub cluster_key: ClusterKey,
}

impl Certificates {
    /// Serves the requests of other members.
    pub fn register(self, auditor: CallAuditor, handlers: &Handlers) {
        handlers.unary(CERTIFY, (self.clone(), auditor.clone()), |(certificates, auditor), caller, csr| async move {
            auditor.record(caller, "create", "nodecertificates", certificates.sign(caller, &csr)).await
        });

        handlers.unary(CERTIFY_KUBELET, (self.clone(), auditor), |(certificates, auditor), caller, csr| async move {
            auditor.record(caller, "create", "kubeletcertificates", certificates.sign_kubelet(caller, &csr)).await
        });

        handlers.unary(
            WHOSE,
            self,
            |certificates, _, der| async move { certificates.authenticate_locally(&der).await },
        );
    }

    /// Obtains a new node certificate if the cluster's node CA has changed.
    ///
    /// # Errors
    /// Fails if no voter can sign it now.
    pub async fn renew(&self, node: &LocalNode, feed: &Feed) -> Result<(), Error> {
        // Read the membership file only if needed, because it lists all members.
        let Some(authorities) = feed.authorities else { return Ok(()) };
        let Some(mut membership) = node.data_dir.membership()? else { return Ok(()) };
        if key::of_certificate(&membership.authority) == Some(authorities.node) {
            return Ok(());
        }

        let request = csr(node.identity.key())?;
        let signed = match self.sign(node.id(), &request).await {
            Ok(signed) => signed,
            Err(_) => self.call_voter(CERTIFY, &request).await?,
        };
        if key::of_certificate(&signed.authority) != Some(authorities.node) {
            return Err(CertificateError::UnknownCa.into());
        }

        self.endpoint.set_certificate(signed.certificate.clone(), signed.authority.clone())?;
        membership.certificate = signed.certificate;
        membership.authority = signed.authority;
        node.data_dir.save_membership(&membership)?;

        info!("renewed the node certificate with the cluster's new CA");
        Ok(())
    }

    /// Calls the other voters in turn, and returns the first response or the last error.
    async fn call_voter<R: Encoding>(&self, call: Call<Der, R>, request: &[u8]) -> Result<R::Message, Error> {
        let request = Bytes::copy_from_slice(request);
        let mut last_error = Error::from(RequestError::NoVoter);
        let peers = self.members.peers.load();

        for voter in peers.voters().filter(|peer| peer.id != self.members.local_id) {
            match timeout(REQUEST_TIMEOUT, call.call(&self.endpoint, voter.id, &request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => last_error = error.into(),
                Err(elapsed) => last_error = elapsed.into(),
            }
        }
        Err(last_error)
    }

    /// Returns a serving certificate chain (leaf first) and key for the kubelet port.
    ///
    /// # Errors
    /// Fails if no voter can sign it now.
    pub(crate) async fn kubelet(&self) -> Result<(Vec<Vec<u8>>, KeyPairP256), Error> {
        let key = KeyPairP256::generate()?;
        let request = csr(&key)?;

        let signed = match self.sign_kubelet(self.members.local_id, &request).await {
            Ok(signed) => signed,
            Err(_) => self.call_voter(CERTIFY_KUBELET, &request).await?,
        };
        Ok((vec![signed.certificate, signed.authority], key))
    }

    /// Signs a kubelet serving certificate for the member's recorded name and addresses. Runs on a voter.
    async fn sign_kubelet(&self, id: NodeId, request: &[u8]) -> Result<SignedCertificate, Error> {
        // The member sends its request as soon as it sees its new address recorded, possibly by another voter.
        let view = self.store.newest_view().await?;
        let cluster_key = self.cluster_key.get().ok_or(Unavailable::ClusterKey)?;
        let member = member::member(&view, id).ok_or(CertificateError::NoSuchMember)?;

        let authority = match member.voter {
            // Every member's name and addresses are also the API server's, and a worker chooses its own. With a
            // certificate of the API's CA it could pass for the API server and collect clients' tokens, so it gets one
            // from a CA that is then discarded.
            VoterPreference::Barred => Ca::create(CaKind::Api, "untrusted-worker", clock::system())?,
            _ => Secrets::open(&view, &cluster_key)?.api,
        };

        // The overlay address becomes the node's InternalIP once the cluster spans NATs.
        let overlay = member.pod_ranges.iter().filter_map(|range| net_pod::pod::overlay_address(*range));
        let addresses = member.addresses.iter().map(|address| address.ip()).chain(overlay).map(San::Ip);
        let sans = addresses.chain([San::Dns(member.name.clone())]).collect();

        let profile = Profile::Server { name: format!("system:node:{}", member.name), sans };
        let certificate = authority.issue_from_csr(&profile, request, clock::system(), CERTIFICATE_VALIDITY)?;
        Ok(SignedCertificate { certificate, authority: authority.certificate().to_vec() })
    }

    /// Signs a member's node certificate, only for the key that the member joined with. Runs on a voter.
    async fn sign(&self, id: NodeId, request: &[u8]) -> Result<SignedCertificate, Error> {
        let view = self.store.view().await?;
        let cluster_key = self.cluster_key.get().ok_or(Unavailable::ClusterKey)?;
        let secrets = Secrets::open(&view, &cluster_key)?;
        let cluster = member::cluster(&view).ok_or(Unavailable::ClusterRecord)?;

        let member = member::member(&view, id).ok_or(CertificateError::NoSuchMember)?;
        if csr_fingerprint(request) != Some(member.key) {
            return Err(CertificateError::WrongKey.into());
        }

        let certificate = secrets.node_certificate(&cluster.id, id, &member.name, request)?;
        Ok(SignedCertificate { certificate, authority: secrets.node.certificate().to_vec() })
    }

    /// Returns the user that a client certificate authenticates, as a `UserInfo` object, or `None` if the certificate
    /// is invalid or revoked.
    ///
    /// # Errors
    /// Fails if no voter responds.
    pub(crate) async fn authenticate(&self, certificate: &[u8]) -> Result<Option<Value>, Error> {
        match self.authenticate_locally(certificate).await {
            Ok(user) => Ok(user),
            Err(_) => self.call_voter(WHOSE, certificate).await,
        }
    }

    /// Implements [`Self::authenticate`] on a voter, which knows the CAs and the revocations.
    async fn authenticate_locally(&self, certificate: &[u8]) -> Result<Option<Value>, Error> {
        let view = self.store.view().await?;
        let cluster_key = self.cluster_key.get().ok_or(Unavailable::ClusterKey)?;

        let revoked = Revoked { users: trust::revoked_users(&view), certificates: trust::revoked_certificates(&view) };
        match Secrets::open(&view, &cluster_key)?.verify_client(certificate, clock::system())? {
            Some(verified) if !revoked.covers(&verified) => Ok(Some(verified.user.to_value())),
            _ => Ok(None),
        }
    }
}
