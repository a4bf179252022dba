//! Runs one ACME order to completion. See RFC 8555, section 7.4.

use std::collections::BTreeSet;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair, SignatureAlgorithm};

use super::transport::TryLater;
use super::{Failure, IssueError};

/// The ingress signs each handshake with this key. The library's default, P-384, takes several times as long.
const KEY_ALGORITHM: &SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// Polling policy while the CA validates the challenges and while it signs.
const POLL_POLICY: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(500)).backoff(1.5).timeout(Duration::from_secs(90));

/// Suggested fix for each ACME problem type (RFC 8555, section 6.7).
const REMEDIES: &[(&str, &str)] = &[
    ("dns", "point the host's DNS record at the nodes"),
    ("connection", "make port 80 of the nodes reachable from outside"),
    ("unauthorized", "the host name resolves to another server; point it at the nodes"),
    ("incorrectResponse", "the host name resolves to another server; point it at the nodes"),
    ("caa", "allow this CA in a CAA record of the host"),
    ("rejectedIdentifier", "this CA does not issue certificates for this name"),
    ("externalAccountRequired", "this CA requires an external account binding; use cert-manager"),
    ("userActionRequired", "read the CA's new terms of service, then delete Secret kube-system/mesh-acme-account"),
    ("accountDoesNotExist", "delete Secret kube-system/mesh-acme-account"),
    ("rateLimited", "the CA's rate limit was reached; wait, or use its staging directory for tests"),
];

/// An issued certificate and its private key, both in PEM format.
#[derive(Debug)]
pub(crate) struct IssuedCertificate {
    /// The full chain.
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Orders a certificate for `hosts`. The nodes must already serve the challenges for them.
pub(crate) async fn order(account: &Account, hosts: &BTreeSet<String>) -> Result<IssuedCertificate, IssueError> {
    let identifiers: Vec<Identifier> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await.map_err(|error| from_acme_error(&error))?;

    match complete(&mut order, hosts).await {
        Ok(issued) => Ok(issued),
        // A busy or unreachable CA gets no further requests.
        Err(error @ Error::Other(_)) => Err(from_acme_error(&error)),
        // The order only reports that it failed. The reason is in the per-host authorizations.
        Err(error) => match first_challenge_error(&mut order).await {
            Some(problem) => Err(from_problem(&problem)),
            None => Err(from_acme_error(&error)),
        },
    }
}

async fn complete(order: &mut Order, hosts: &BTreeSet<String>) -> Result<IssuedCertificate, Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(Error::Unsupported("HTTP-01"))?;
            challenge.set_ready().await?;
        }
    }

    if order.poll_ready(&POLL_POLICY).await? != OrderStatus::Ready {
        return Err(Error::Str("the CA rejected the order"));
    }

    let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(|_| Error::Crypto)?;
    let request = signing_request(hosts, &key).map_err(|_| Error::Crypto)?;
    order.finalize_csr(request.der()).await?;

    Ok(IssuedCertificate { certificate: order.poll_certificate(&POLL_POLICY).await?, key: key.serialize_pem() })
}

fn signing_request(hosts: &BTreeSet<String>, key: &KeyPair) -> Result<CertificateSigningRequest, rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;

    // A CA rejects the default common name, which is not one of the hosts.
    parameters.distinguished_name = DistinguishedName::new();
    parameters.serialize_request(key)
}

/// Returns the first challenge error among the order's authorizations.
async fn first_challenge_error(order: &mut Order) -> Option<Problem> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let state = authorization.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.clone()) {
            return Some(problem);
        }
    }
    None
}

/// Converts an ACME error to a message with a suggested fix.
pub(crate) fn from_acme_error(error: &Error) -> IssueError {
    match error {
        Error::Api(problem) => from_problem(problem),
        Error::Timeout(next_poll) => IssueError {
            retry_after: next_poll.map(|at| tokio::time::Instant::from_std(at) - tokio::time::Instant::now()),
            ..IssueError::new("timed out waiting for the CA")
        },
        Error::Other(cause) => match cause.downcast_ref() {
            Some(response) => from_try_later(response),
            None => IssueError { failure: Failure::Unreachable, ..IssueError::new(cause.to_string()) },
        },
        other => IssueError::new(other.to_string()),
    }
}

/// Classifies a 429 or 5xx response. It counts as a rate limit only if it is a 429 with a problem document and without
/// `Retry-After`. In every other case the CA counts as busy.
fn from_try_later(response: &TryLater) -> IssueError {
    let retry_after = response.retry_after;

    // Let's Encrypt also says `rateLimited` when it sheds load. Only the status tells the two apart.
    if response.status.is_server_error() {
        let message = match response.problem.as_ref().and_then(|problem| problem.detail.as_ref()) {
            Some(detail) => format!("{response}: {detail}"),
            None => response.to_string(),
        };
        return IssueError { message, failure: Failure::Busy, retry_after };
    }

    let Some(problem) = &response.problem else {
        return IssueError { message: response.to_string(), failure: Failure::Busy, retry_after };
    };

    let failure = if retry_after.is_some() { Failure::Busy } else { Failure::RateLimited };
    IssueError { failure, retry_after, ..from_problem(problem) }
}

fn from_problem(problem: &Problem) -> IssueError {
    let kind = problem.r#type.as_deref().unwrap_or_default();
    let kind = kind.rsplit(':').next().unwrap_or_default();

    let mut details = vec![problem.detail.as_deref().unwrap_or("the CA rejected the request")];
    details.extend(problem.subproblems.iter().filter_map(|subproblem| subproblem.detail.as_deref()));
    let remedy = REMEDIES.iter().find(|(name, _)| *name == kind).map(|(_, remedy)| format!(": {remedy}"));
    let message = format!("{} ({kind}){}", details.join("; "), remedy.unwrap_or_default());

    let failure = match kind {
        "rateLimited" => Failure::RateLimited,
        // A request that is repeated after a busy reply carries a nonce that the CA may have consumed.
        "badNonce" => Failure::Busy,
        _ => Failure::Rejected,
    };
    IssueError { message, failure, retry_after: None }
}
