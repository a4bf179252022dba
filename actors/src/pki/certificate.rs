//! Obtains this node's certificates.
//!
//! Members authenticate each other by key alone. Joining nodes verify the node certificate, because their token pins
//! the CA, so [`renew`] keeps it issued by the current CA. The kubelet port serves a certificate from the API CA,
//! except on workers; see [`kubelet`].

use std::time::Duration;

use api_json::Value;
use auth::certificate::Revoked;
use membership::{NodeId, VoterPreference, member, trust};
use net_cluster::ca::{Ca, CaKind, Profile, San, csr, csr_fingerprint};
use net_cluster::{Dial, KeyPairP256, Method, Protocol, calls, key};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use tracing::info;

use crate::context::Context;
use crate::context::feed::Feed;
use crate::pki::secrets::{CERTIFICATE_VALIDITY, Secrets};

/// Timeout for a voter to sign or verify a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A certificate and its CA's certificate, in DER. Sent as JSON, which may gain fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SignedCertificate {
    certificate: Vec<u8>,
    authority: Vec<u8>,
}

/// Obtains a new node certificate if the cluster's node CA has changed.
///
/// # Errors
/// Fails if no voter can sign it now.
pub(crate) async fn renew(context: &Context, feed: &Feed) -> Result<(), Error> {
    let current_ca = feed.authorities.map(|authorities| authorities.node);
    // Read the membership file only if needed, because it lists all members.
    let Some(mut known) = current_ca.and_then(|_| context.data_dir.membership().transpose()).transpose()? else {
        return Ok(());
    };
    if key::of_certificate(&known.authority) == current_ca {
        return Ok(());
    }
    let request = csr(context.identity.key())?;
    let signed = match sign(context, context.id(), &request).await {
        Ok(signed) => signed,
        Err(_) => call_voter(context, calls::CERTIFY, &request).await?,
    };
    if key::of_certificate(&signed.authority) != current_ca {
        return Err("the certificate was issued by a CA that this node does not know yet".into());
    }
    context.endpoint.set_certificate(signed.certificate.clone(), signed.authority.clone())?;
    (known.certificate, known.authority) = (signed.certificate, signed.authority);
    context.data_dir.save_membership(&known)?;
    info!("renewed the node certificate with the cluster's new CA");
    Ok(())
}

async fn call_voter<T: DeserializeOwned>(context: &Context, call: Method, request: &[u8]) -> Result<T, Error> {
    let mut last = Error::from("no voter is known");
    let peers = context.peers.load();
    for voter in peers.voters().filter(|peer| peer.id != context.id()) {
        let attempt = async {
            let mut channel = context.endpoint.open(voter.id, Protocol::Rpc, call).await?;
            channel.send(request).await?;
            channel.finish().await?;
            let response = channel.receive().await?.ok_or("the voter sent no response")?;
            Ok::<T, Error>(serde_json::from_slice(&response)?)
        };
        match timeout(REQUEST_TIMEOUT, attempt).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => last = error,
            Err(elapsed) => last = elapsed.into(),
        }
    }
    Err(last)
}

/// Returns a serving certificate chain (leaf first) and key for the kubelet port.
///
/// # Errors
/// Fails if no voter can sign it now.
pub(crate) async fn kubelet(context: &Context) -> Result<(Vec<Vec<u8>>, KeyPairP256), Error> {
    let key = KeyPairP256::generate()?;
    let request = csr(&key)?;
    let signed = match sign_kubelet(context, context.id(), &request).await {
        Ok(signed) => signed,
        Err(_) => call_voter(context, calls::CERTIFY_KUBELET, &request).await?,
    };
    Ok((vec![signed.certificate, signed.authority], key))
}

/// Signs a kubelet serving certificate for the member's recorded name and addresses. Runs on a voter.
pub(crate) async fn sign_kubelet(context: &Context, id: NodeId, request: &[u8]) -> Result<SignedCertificate, Error> {
    // The member sends its request as soon as it sees its new address recorded, possibly by another voter.
    let view = context.newest_view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node does not hold the cluster key")?;
    let member = member::member(&view, id).ok_or("no such member")?;
    let authority = match member.voter {
        // Every member's name and addresses are also the API server's, and a worker chooses its own. With a certificate of the API's
        // CA it could pass for the API server and collect clients' tokens, so it gets one from a CA that is then discarded.
        VoterPreference::Barred => Ca::create(CaKind::Api, "untrusted-worker", clock::system())?,
        _ => Secrets::open(&view, &held)?.api,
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
pub(crate) async fn sign(context: &Context, id: NodeId, request: &[u8]) -> Result<SignedCertificate, Error> {
    let view = context.view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node does not hold the cluster key")?;
    let secrets = Secrets::open(&view, &held)?;
    let cluster = member::cluster(&view).ok_or("this node has no cluster record")?;
    let member = member::member(&view, id).ok_or("no such member")?;
    if csr_fingerprint(request) != Some(member.key) {
        return Err("the request's key does not match the member's key".into());
    }
    let certificate = secrets.node_certificate(&cluster.id, id, &member.name, request)?;
    Ok(SignedCertificate { certificate, authority: secrets.node.certificate().to_vec() })
}

/// Returns the user that a client certificate authenticates, as a `UserInfo` object, or `None` if the certificate is
/// invalid or revoked.
///
/// # Errors
/// Fails if no voter responds.
pub(crate) async fn authenticate(context: &Context, certificate: &[u8]) -> Result<Option<Value>, Error> {
    match authenticate_locally(context, certificate).await {
        Ok(user) => Ok(user),
        Err(_) => call_voter(context, calls::WHOSE, certificate).await,
    }
}

/// Implements [`authenticate`] on a voter, which knows the CAs and the revocations.
pub(crate) async fn authenticate_locally(context: &Context, certificate: &[u8]) -> Result<Option<Value>, Error> {
    let view = context.view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node does not hold the cluster key")?;
    let revoked = Revoked { users: trust::revoked_users(&view), certificates: trust::revoked_certificates(&view) };
    let read = Secrets::open(&view, &held)?.verify_client(certificate, clock::system())?;
    Ok(read.filter(|one| !revoked.covers(one)).map(|one| one.user.to_value()))
}
