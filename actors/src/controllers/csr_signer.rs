//! Signs approved CertificateSigningRequests for the built-in signers and deletes old requests. Runs on the leader.
//!
//! Mesh's kubelets do not use it: they get their certificates through cluster membership.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#kubernetes-signers>.

mod serving;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::access_review::SUBJECT_ACCESS_REVIEW;
use api::kinds::certificate_signing_request::signer::{self, Purpose};
use api::kinds::certificate_signing_request::{CERTIFICATE_SIGNING_REQUEST, Request};
use api::kinds::read::{is_true, text};
use api::{condition, meta};
use api_json::{Value, json};
use apiserver::{Client, object};
use auth::User;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use jiff::Timestamp;
use membership::features;
use net_cluster::ca::{Ca, Profile, San};
use store::{Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tracing::info;

use crate::context::Context;
use crate::pki::revocation;
use crate::pki::secrets::{CERTIFICATE_VALIDITY, Secrets, pem};

/// The service account of the upstream controller, whose permissions apply.
const ACCOUNT: (&str, &str) = ("kube-system", "certificate-controller");

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// A certificate with less validity than this is short-lived, as upstream.
const SHORT_LIVED: Duration = Duration::from_secs(8 * 3600);

/// Interval between scans for old requests.
const PERIOD: Duration = Duration::from_secs(600);

/// Supervision settings for [`CertificateRequests`]. Each write waits for one commit.
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "certificate-requests", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

/// The CSR approver, signer and cleaner.
pub(crate) struct CertificateRequests(pub(crate) Arc<Context>);

/// The watch scope of CertificateSigningRequests.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::prefix(&CERTIFICATE_SIGNING_REQUEST, ""), index: None }
}

impl CertificateRequests {
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.0.leading() else { return Ok(Next::Done) };
        let Some(serving) = self.0.api.borrow().clone() else { return Ok(Next::Done) };
        let view = self.0.view().await?;
        let client =
            serving.server.client().as_user(User::service_account(ACCOUNT.0, ACCOUNT.1, ""), MANAGER).fenced(term);
        let mut failed = None;
        for csr in view.range(&scope().prefix, None).map(|record| object::decode(record)) {
            // A failing request must not block the others.
            if let Err(error) = self.process(&view, &client, csr).await {
                failed = Some(error);
            }
        }
        failed.map_or(Ok(Next::Done), Err)
    }

    async fn process(&self, view: &View, client: &Client, csr: Value) -> Result<(), Error> {
        let now = clock::now();
        let is_clock_steady = clock::safe_age(CLOCK_STEADY_MIN) == CLOCK_STEADY_MIN;

        if is_clock_steady && signer::is_expired(&csr, now) {
            client.delete(&CERTIFICATE_SIGNING_REQUEST, "", meta::name(&csr), &Value::Null).await?;
        } else if let Some(subresource) = signer::auto_approval_permission(&csr) {
            approve(client, csr, subresource, now).await?;
        } else if let Some(validated) = signer::to_sign(&csr) {
            let validated = validated.and_then(|(purpose, request)| {
                if purpose == Purpose::Server {
                    serving::check(view, text(&csr, "/spec/username"), &request)?;
                }
                Ok((purpose, request))
            });
            let key = self.0.cluster_key.borrow().clone().ok_or("this node does not hold the cluster key")?;
            sign(client, view, &Secrets::open(view, &key)?, csr, validated, now).await?;
        }
        Ok(())
    }
}

/// How long after a step of the clock no request expires. This is the time that a client has to fetch its certificate.
const CLOCK_STEADY_MIN: Duration = Duration::from_secs(3600);

/// Approves the request if the requester has permission to create `subresource`.
async fn approve(client: &Client, mut csr: Value, subresource: &str, now: Timestamp) -> Result<(), Error> {
    let attributes = json!({
        "group": CERTIFICATE_SIGNING_REQUEST.group, "resource": CERTIFICATE_SIGNING_REQUEST.plural, "subresource": subresource,
        "verb": "create", "version": "*",
    });
    let spec = &csr["spec"];
    let review = json!({ "spec": { "resourceAttributes": attributes, "user": spec["username"], "uid": spec["uid"], "groups": spec["groups"], "extra": spec["extra"] } });
    let response = client.create(&SUBJECT_ACCESS_REVIEW, "", &review).await?;
    if !is_true(&response, "/status/allowed") {
        return Ok(());
    }
    let message = match subresource {
        "nodeclient" => "Auto approving kubelet client certificate after SubjectAccessReview.",
        _ => "Auto approving self kubelet client certificate after SubjectAccessReview.",
    };
    let approved = json!({ "type": "Approved", "status": "True", "reason": "AutoApproved", "message": message });
    condition::set_in(&mut csr, approved, now);
    client.update(&CERTIFICATE_SIGNING_REQUEST, "approval", &csr).await?;
    Ok(())
}

/// Signs the request, or sets its `Failed` condition.
async fn sign(
    client: &Client,
    view: &View,
    secrets: &Secrets,
    mut csr: Value,
    validated: Result<(Purpose, Request), String>,
    now: Timestamp,
) -> Result<(), Error> {
    let requested = csr.pointer("/spec/expirationSeconds").and_then(Value::as_u64).map(Duration::from_secs);
    let validity = requested.map_or(CERTIFICATE_VALIDITY, |requested| requested.min(CERTIFICATE_VALIDITY));
    let is_short = validity < SHORT_LIVED && features::lacking(view, features::SHORT_BACKDATE).is_empty();
    let issue = if is_short { Ca::issue_short_lived } else { Ca::issue_from_csr };
    let signed = validated.and_then(|(purpose, request)| {
        let time = revocation::valid_from(view, &request.name, clock::system());
        let issued = issue(&secrets.api, &profile(purpose, &request), &request.der, time, validity);
        issued.map_err(|error| error.to_string())
    });
    match signed {
        Ok(certificate) => {
            csr["status"]["certificate"] = STANDARD.encode(pem("CERTIFICATE", &certificate)).into();
            info!(request = meta::name(&csr), "signed a certificate");
        }
        Err(why) => {
            let failed =
                json!({ "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": why });
            condition::set_in(&mut csr, failed, now);
        }
    }
    client.update(&CERTIFICATE_SIGNING_REQUEST, "status", &csr).await?;
    Ok(())
}

/// Returns the certificate profile for a request.
fn profile(purpose: Purpose, request: &Request) -> Profile {
    let name = request.name.clone();
    match purpose {
        Purpose::Client => Profile::Client { user: name, groups: request.organizations.clone() },
        Purpose::Server => {
            let addresses = addresses(request).map(San::Ip);
            Profile::Server { name, sans: request.hosts.iter().cloned().map(San::Dns).chain(addresses).collect() }
        }
    }
}

fn addresses(request: &Request) -> impl Iterator<Item = IpAddr> {
    request.addresses.iter().filter_map(|bytes| match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
    })
}

impl Work for CertificateRequests {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
