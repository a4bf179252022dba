//! One certificate, from the order to its end. Main function: [`order`]. Spec: RFC 8555, section 7.4.

use std::collections::BTreeSet;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};

use super::{PAUSE, PAUSE_LIMITED, PAUSE_UNHEARD, Trouble};

/// How long an authority may take to look, and to sign.
const PATIENCE: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(500)).backoff(1.5).timeout(Duration::from_secs(90));

/// What is to be done about each kind of problem (RFC 8555, section 6.7).
const REMEDIES: &[(&str, &str)] = &[
    ("dns", "have the host's name lead to the nodes"),
    ("connection", "let port 80 of the nodes be reached from outside"),
    ("unauthorized", "the host's name leads to another server: have it lead to the nodes"),
    ("incorrectResponse", "the host's name leads to another server: have it lead to the nodes"),
    ("caa", "let a CAA record of the host name this authority"),
    ("rejectedIdentifier", "this authority gives nothing for this name"),
    ("externalAccountRequired", "this authority wants an account of its own kind: use cert-manager"),
    ("userActionRequired", "read the authority's new terms, and delete Secret kube-system/mesh-acme-account"),
    ("accountDoesNotExist", "delete Secret kube-system/mesh-acme-account"),
    ("rateLimited", "this authority has a limit: wait, or use its test directory for trials"),
];

/// What was had, PEM both.
#[derive(Debug)]
pub(super) struct Had {
    /// With those that vouch for it.
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Orders a certificate for these hosts; every node answers for them already.
pub(super) async fn order(account: &Account, hosts: &BTreeSet<String>) -> Result<Had, Trouble> {
    let hosts: Vec<Identifier> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&hosts)).await.map_err(|error| trouble(&error))?;
    match certified(&mut order).await {
        Ok(had) => Ok(had),
        // The order only says that it failed: each host says why.
        Err(error) => Err(refused(&mut order).await.map_or_else(|| trouble(&error), |why| told(&why))),
    }
}

async fn certified(order: &mut Order) -> Result<Had, Error> {
    let mut hosts = order.authorizations();
    while let Some(host) = hosts.next().await {
        let mut host = host?;
        if host.status == AuthorizationStatus::Pending {
            let mut question = host.challenge(ChallengeType::Http01).ok_or(Error::Unsupported("HTTP-01"))?;
            question.set_ready().await?;
        }
    }
    if order.poll_ready(&PATIENCE).await? != OrderStatus::Ready {
        return Err(Error::Str("the authority refused"));
    }
    let key = order.finalize().await?;
    Ok(Had { certificate: order.poll_certificate(&PATIENCE).await?, key })
}

/// The first problem that a host has.
async fn refused(order: &mut Order) -> Option<Problem> {
    let mut hosts = order.authorizations();
    while let Some(Ok(mut host)) = hosts.next().await {
        let state = host.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|question| question.error.clone()) {
            return Some(problem);
        }
    }
    None
}

/// In words, with the remedy.
pub(super) fn trouble(error: &Error) -> Trouble {
    match error {
        Error::Api(problem) => told(problem),
        Error::Timeout(_) => Trouble::new("the authority took too long"),
        Error::Other(unheard) => Trouble { words: unheard.to_string(), pause: PAUSE_UNHEARD },
        other => Trouble::new(other.to_string()),
    }
}

fn told(problem: &Problem) -> Trouble {
    let kind = problem.r#type.as_deref().unwrap_or_default();
    let kind = kind.rsplit(':').next().unwrap_or_default();
    let detail = problem.detail.as_deref().unwrap_or("the authority refused");
    let details = problem.subproblems.iter().filter_map(|one| one.detail.as_deref());
    let detail = [detail].into_iter().chain(details).collect::<Vec<_>>().join("; ");
    let remedy = REMEDIES.iter().find(|(known, _)| *known == kind).map(|(_, remedy)| format!(": {remedy}"));
    let pause = if kind == "rateLimited" { PAUSE_LIMITED } else { PAUSE };
    Trouble { words: format!("{detail} ({kind}){}", remedy.unwrap_or_default()), pause }
}
