//! Signs approved CertificateSigningRequests for the built-in signers and deletes old requests. Runs on the leader.
//!
//! Mesh's kubelets do not use it: they get their certificates through cluster membership.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#kubernetes-signers>.

mod requester;
mod serving;

use std::net::IpAddr;
use std::time::Duration;

use api::condition;
use api::kinds::access_review::SUBJECT_ACCESS_REVIEW;
use api::kinds::certificate_signing_request::signer::{self, Purpose};
use api::kinds::certificate_signing_request::{CERTIFICATE_SIGNING_REQUEST, Request};
use api_json::{Value, json};
use api_views::{CertificateSigningRequest, SubjectAccessReview};
use apiserver::credentials::issued;
use apiserver::{Client, object};
use auth::User;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use jiff::Timestamp;
use membership_core::features;
use net_cluster::ca::{Ca, Profile, San};
use node_base::handles::{ClusterKey, LocalApi, Store};
use node_base::secrets::{CERTIFICATE_VALIDITY, Secrets, pem};
use pki::revocation;
use store::{Op, Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tracing::info;

/// The service account of the upstream controller, whose permissions apply.
const ACCOUNT: &str = "certificate-controller";

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// A certificate with less validity than this is short-lived, as upstream.
const SHORT_LIVED: Duration = Duration::from_secs(8 * 3600);

/// Interval between scans for old requests.
const PERIOD: Duration = Duration::from_secs(600);

/// How long after a step of the clock no request expires. This is the time that a client has to fetch its certificate.
const CLOCK_STEADY_MIN: Duration = Duration::from_secs(3600);

/// Supervision settings for [`CertificateRequests`]. Each write waits for one commit.
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "certificate-requests", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

/// The CSR approver, signer and cleaner.
#[derive(Clone)]
pub(crate) struct CertificateRequests {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) cluster_key: ClusterKey,
}

/// The watch scope of CertificateSigningRequests.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::prefix(&CERTIFICATE_SIGNING_REQUEST, ""), index: None }
}

impl CertificateRequests {
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else { return Ok(Next::Done) };
        let Some(client) = self.api.client() else { return Ok(Next::Done) };
        let client = client.as_user(User::service_account("kube-system", ACCOUNT, ""), MANAGER).fenced(term);
        let view = self.store.view().await?;

        let mut result = Ok(Next::Done);
        for record in view.range(&scope().prefix, None) {
            // A failing request must not block the others.
            if let Err(error) = self.process(&view, &client, object::decode(record).into()).await {
                result = Err(error);
            }
        }
        result
    }

    /// Takes the next step for one request: deletes it if it has expired, approves it if that is automatic, or signs it
    /// once it is approved. A request that cannot be signed gets the condition `Failed`.
    async fn process(&self, view: &View, client: &Client, csr: CertificateSigningRequest) -> Result<(), Error> {
        let now = clock::now();
        // `safe_age` lengthens an age while the clock cannot be trusted, as after a step.
        let is_clock_steady = clock::safe_age(CLOCK_STEADY_MIN) == CLOCK_STEADY_MIN;
        if is_clock_steady && signer::is_expired(csr.as_value(), now) {
            client.delete(&CERTIFICATE_SIGNING_REQUEST, "", csr.metadata().name(), &Value::Null).await?;
            return Ok(());
        }

        if let Some(subresource) = signer::auto_approval_permission(csr.as_value()) {
            return approve(client, csr, subresource, now).await;
        }

        let Some(validated) = signer::to_sign(csr.as_value()) else { return Ok(()) };
        let key = self.cluster_key.get().ok_or("this node does not hold the cluster key")?;
        let secrets = Secrets::open(view, &key)?;

        let is_for_client = matches!(validated, Ok((Purpose::Client, _)));
        let mut certificate = match validated {
            Ok((purpose, request)) => sign(view, &secrets.api, &csr, purpose, &request),
            Err(invalid) => Err(invalid.into()),
        };

        if is_for_client && let Ok(der) = &certificate {
            // In this order, a concurrent revocation either finds the record or is seen here.
            requester::record(&self.store, view, &secrets, &csr, der).await?;
            if requester::is_revoked(&self.store.view().await?, &csr) {
                self.store.write(Vec::new(), vec![Op::Delete(issued::key(csr.metadata().uid()))]).await?;
                certificate = Err("the requester's credential was revoked".into());
            }
        }
        write_status(client, csr, certificate.map(|der| pem("CERTIFICATE", &der)), now).await
    }
}

/// Approves the request if the requester has permission to create `subresource`.
async fn approve(
    client: &Client,
    mut csr: CertificateSigningRequest,
    subresource: &str,
    now: Timestamp,
) -> Result<(), Error> {
    let spec = csr.spec();
    let review = json!({
        "spec": {
            "resourceAttributes": {
                "group": CERTIFICATE_SIGNING_REQUEST.group(),
                "resource": CERTIFICATE_SIGNING_REQUEST.plural(),
                "subresource": subresource,
                "verb": "create",
                "version": "*",
            },
            "user": spec.username_opt(),
            "uid": spec.uid_opt(),
            "groups": spec.groups(),
            "extra": spec.extra(),
        },
    });
    let review = SubjectAccessReview::from(client.create(&SUBJECT_ACCESS_REVIEW, "", &review).await?);
    if !review.status().allowed() {
        return Ok(());
    }

    let message = match subresource {
        "nodeclient" => "Auto approving kubelet client certificate after SubjectAccessReview.",
        _ => "Auto approving self kubelet client certificate after SubjectAccessReview.",
    };
    let approved = json!({ "type": "Approved", "status": "True", "reason": "AutoApproved", "message": message });
    condition::set_in(csr.as_value_mut(), approved, now);

    client.update(&CERTIFICATE_SIGNING_REQUEST, "approval", csr.as_value()).await?;
    Ok(())
}

/// Issues the requested certificate, in DER format.
fn sign(
    view: &View,
    ca: &Ca,
    csr: &CertificateSigningRequest,
    purpose: Purpose,
    request: &Request,
) -> Result<Vec<u8>, Error> {
    if purpose == Purpose::Server {
        serving::check(view, csr.spec().username(), request)?;
    }

    let requested_seconds = csr.spec().expiration_seconds_opt().and_then(|seconds| u64::try_from(seconds).ok());
    let validity = requested_seconds.map_or(CERTIFICATE_VALIDITY, Duration::from_secs).min(CERTIFICATE_VALIDITY);
    let valid_from = revocation::valid_from(view, &request.name, clock::system());

    let is_short = validity < SHORT_LIVED && features::lacking(view, features::SHORT_BACKDATE).is_empty();
    let issue = if is_short { Ca::issue_short_lived } else { Ca::issue_from_csr };
    Ok(issue(ca, &profile(purpose, request), &request.der, valid_from, validity)?)
}

/// Stores the certificate in the request, or sets its `Failed` condition.
async fn write_status(
    client: &Client,
    mut csr: CertificateSigningRequest,
    certificate: Result<String, Error>,
    now: Timestamp,
) -> Result<(), Error> {
    match certificate {
        Ok(certificate) => {
            csr.as_value_mut()["status"]["certificate"] = STANDARD.encode(certificate).into();
            info!(request = csr.metadata().name(), "signed a certificate");
        }
        Err(error) => {
            let message = error.to_string();
            let failed =
                json!({ "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": message });
            condition::set_in(csr.as_value_mut(), failed, now);
        }
    }

    client.update(&CERTIFICATE_SIGNING_REQUEST, "status", csr.as_value()).await?;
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
