//! This node's certificates. Between members only keys count; joiners look at the node's own, since their tokens pin the authority:
//! [`renew`] keeps it one of that in force. Clients of the kubelet's port see one that the API's authority signed, except on
//! workers: [`kubelet`].

use std::time::Duration;

use auth::certificate::Revoked;
use membership::{NodeId, VoterPreference, member, trust};
use net_cluster::ca::{Ca, CaKind, Profile, San, csr, csr_fingerprint};
use net_cluster::{Dial, KeyPairP256, Method, Protocol, calls, key};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::timeout;
use tracing::info;

use crate::context::Context;
use crate::context::feed::Feed;
use crate::pki::secrets::{CERTIFICATE_VALIDITY, Secrets};
use supervisor::Error;

/// How long a voter may take to sign, or to look at a certificate.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// A certificate and its authority's, in DER. JSON, whose fields may grow.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Signed {
    certificate: Vec<u8>,
    authority: Vec<u8>,
}

/// Gets a new certificate where the cluster has another authority than this node's is of.
///
/// # Errors
/// Where no voter signs one now.
pub(crate) async fn renew(context: &Context, feed: &Feed) -> Result<(), Error> {
    let wanted = feed.authorities.map(|authorities| authorities.node);
    // All members are read with it.
    let Some(mut known) = wanted.and_then(|_| context.home.membership().transpose()).transpose()? else {
        return Ok(());
    };
    if key::of_certificate(&known.authority) == wanted {
        return Ok(());
    }
    let request = csr(context.identity.key())?;
    let signed = match sign(context, context.id(), &request).await {
        Ok(signed) => signed,
        Err(_) => ask(context, calls::CERTIFY, &request).await?,
    };
    if key::of_certificate(&signed.authority) != wanted {
        return Err("it is of an authority that this node has not heard of yet".into());
    }
    context.endpoint.set_certificate(signed.certificate.clone(), signed.authority.clone())?;
    (known.certificate, known.authority) = (signed.certificate, signed.authority);
    context.home.save_membership(&known)?;
    info!("this node has a certificate of the cluster's new authority");
    Ok(())
}

async fn ask<T: DeserializeOwned>(context: &Context, call: Method, request: &[u8]) -> Result<T, Error> {
    let mut last = Error::from("no voter is known");
    let peers = context.peers.load();
    for voter in peers.voters().filter(|peer| peer.id != context.id()) {
        let asked = async {
            let mut channel = context.endpoint.open(voter.id, Protocol::Rpc, call).await?;
            channel.send(request).await?;
            channel.finish().await?;
            let answer = channel.receive().await?.ok_or("it does not answer that")?;
            Ok::<T, Error>(serde_json::from_slice(&answer)?)
        };
        match timeout(ANSWER_LIMIT, asked).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => last = error,
            Err(late) => last = late.into(),
        }
    }
    Err(last)
}

/// A certificate, leaf first, for the port of this node's kubelet, with its key.
///
/// # Errors
/// Where no voter signs one now.
pub(crate) async fn kubelet(context: &Context) -> Result<(Vec<Vec<u8>>, KeyPairP256), Error> {
    let key = KeyPairP256::generate()?;
    let request = csr(&key)?;
    let signed = match sign_kubelet(context, context.id(), &request).await {
        Ok(signed) => signed,
        Err(_) => ask(context, calls::CERTIFY_KUBELET, &request).await?,
    };
    Ok((vec![signed.certificate, signed.authority], key))
}

/// Signs it, on a voter: for the names that the cluster knows the member by.
pub(crate) async fn sign_kubelet(context: &Context, id: NodeId, request: &[u8]) -> Result<Signed, Error> {
    // The member asks as soon as it sees its new address recorded, possibly by another voter.
    let view = context.newest_view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node holds no secrets")?;
    let member = member::member(&view, id).ok_or("no such member")?;
    let authority = match member.voter {
        // Every member's name and addresses are also the API server's, and a worker chooses its own. With a certificate of the API's
        // CA it could pass for the API server and collect clients' tokens, so it gets one from a CA that is then discarded.
        VoterPreference::Barred => Ca::create(CaKind::Api, "untrusted-worker", clock::system())?,
        _ => Secrets::open(&view, &held)?.api,
    };
    let addresses = member.addresses.iter().map(|address| San::Ip(address.ip()));
    let sans = addresses.chain([San::Dns(member.name.clone())]).collect();
    let profile = Profile::Server { name: format!("system:node:{}", member.name), sans };
    let certificate = authority.issue_from_csr(&profile, request, clock::system(), CERTIFICATE_VALIDITY)?;
    Ok(Signed { certificate, authority: authority.certificate().to_vec() })
}

/// Signs a member's certificate, on a voter: for the key that it joined with, and for no other.
pub(crate) async fn sign(context: &Context, id: NodeId, request: &[u8]) -> Result<Signed, Error> {
    let view = context.view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node holds no secrets")?;
    let secrets = Secrets::open(&view, &held)?;
    let cluster = member::cluster(&view).ok_or("the cluster is not founded here")?;
    let member = member::member(&view, id).ok_or("no such member")?;
    if csr_fingerprint(request) != Some(member.key) {
        return Err("the request is for another key than the member's".into());
    }
    let certificate = secrets.node_certificate(&cluster.id, id, &member.name, request)?;
    Ok(Signed { certificate, authority: secrets.node.certificate().to_vec() })
}

/// Who has proven himself to this node by a certificate, as reviews tell of users; nobody where it does not count.
///
/// # Errors
/// Where no voter answers.
pub(crate) async fn whose(context: &Context, certificate: &[u8]) -> Result<Option<Value>, Error> {
    match look_up(context, certificate).await {
        Ok(user) => Ok(user),
        Err(_) => ask(context, calls::WHOSE, certificate).await,
    }
}

/// The same, on a voter: it knows the authorities, and what was revoked.
pub(crate) async fn look_up(context: &Context, certificate: &[u8]) -> Result<Option<Value>, Error> {
    let view = context.view().await?;
    let held = context.cluster_key.borrow().clone().ok_or("this node holds no secrets")?;
    let revoked = Revoked { users: trust::revoked_users(&view), certificates: trust::revoked_certificates(&view) };
    let read = Secrets::open(&view, &held)?.client(certificate, clock::system())?;
    Ok(read.filter(|one| !revoked.covers(one)).map(|one| one.user.to_value()))
}
