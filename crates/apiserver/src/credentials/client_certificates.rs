//! Tracks revoked client certificates and, during a rotation, which users still use the old CA or key. Both can change
//! at run time. [`RequestLifetime`] ends long-running requests whose certificate is no longer valid.

use std::collections::{BTreeSet, HashMap};

use auth::certificate::{Certificate, Revoked, key_id};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::secrets::Secrets;

/// Maximum number of users tracked during a rotation, at about 100 bytes each. Further users are not reported.
const USERS: usize = 65_536;

/// The current trust state for client certificates, and credential usage during a rotation.
#[derive(Debug, Default)]
pub struct Trust {
    terms: watch::Sender<Terms>,
    seen: Mutex<HashMap<String, Seen>>,
}

#[derive(Debug, Default)]
struct Terms {
    revoked: Revoked,
    /// Key identifiers of the trusted client CAs.
    trusted: BTreeSet<Vec<u8>>,
    /// Key identifiers of formerly trusted CAs. A connection can outlive its CA.
    dropped: BTreeSet<Vec<u8>>,
    /// Key identifier of the CA that is being rotated out.
    fading: Option<Vec<u8>>,
}

/// Signals that a request must end, because the server is stopping or the client certificate is no longer valid.
#[derive(Clone, Debug)]
pub struct Lease {
    closing: CancellationToken,
    terms: watch::Receiver<Terms>,
    certificate: Option<Certificate>,
}

impl Lease {
    /// Resolves when the request must end.
    pub async fn ended(mut self) {
        let withdrawn = async {
            match self.certificate {
                // The channel closes when the server is dropped.
                Some(certificate) => drop(self.terms.wait_for(|terms| !terms.know(&certificate)).await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.closing.cancelled() => {}
            () = withdrawn => {}
        }
    }
}

impl Terms {
    /// Returns whether the certificate is unrevoked and its CA has not been removed.
    fn know(&self, certificate: &Certificate) -> bool {
        !self.dropped.contains(&certificate.authority) && !self.revoked.covers(certificate)
    }
}

/// When a user last authenticated with each kind of credential, in Unix seconds. 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// With a credential that is being rotated out.
    pub old: i64,
    /// With a current credential.
    pub new: i64,
}

impl Trust {
    /// Applies new secrets.
    pub(crate) fn set(&self, secrets: &Secrets) {
        let fading = secrets.fading_root.as_ref().map(|root| key_id(root));
        let trusted = secrets.client_roots.iter().map(|root| key_id(root)).filter(|id| !id.is_empty());
        self.renew(secrets.revoked.clone(), trusted.collect(), fading);
    }

    fn renew(&self, revoked: Revoked, trusted: BTreeSet<Vec<u8>>, fading: Option<Vec<u8>>) {
        if fading.is_none() {
            self.seen.lock().clear();
        }
        self.terms.send_modify(|terms| {
            let known = terms.trusted.union(&terms.dropped);
            let dropped = known.filter(|id| !trusted.contains(*id)).cloned().collect();
            *terms = Terms { revoked, trusted, dropped, fading };
        });
    }

    /// Returns whether the certificate is still valid, which TLS checks only during the handshake. Also records its
    /// use.
    pub(crate) fn takes(&self, certificate: &Certificate, now: i64) -> bool {
        let terms = self.terms.borrow();
        if let Some(fading) = &terms.fading {
            self.note(&certificate.user.name, certificate.authority == *fading, now);
        }
        now <= certificate.until && terms.know(certificate)
    }

    /// Returns the lifetime of a request on a connection with this certificate. An already invalid certificate is
    /// ignored, because the request may use a token instead.
    pub(crate) fn lease(&self, closing: &CancellationToken, certificate: Option<&Certificate>) -> Lease {
        let terms = self.terms.subscribe();
        let certificate = certificate.filter(|one| terms.borrow().know(one)).cloned();
        Lease { closing: closing.clone(), terms, certificate }
    }

    /// Records that a user authenticated with an old or a current credential.
    pub(crate) fn note(&self, user: &str, old: bool, now: i64) {
        if self.terms.borrow().fading.is_none() {
            return;
        }
        let mut seen = self.seen.lock();
        if seen.len() >= USERS && !seen.contains_key(user) {
            return;
        }
        let seen = seen.entry(user.to_owned()).or_default();
        *(if old { &mut seen.old } else { &mut seen.new }) = now;
    }

    /// Returns each user's credential usage during the current rotation.
    pub(crate) fn seen(&self) -> HashMap<String, Seen> {
        self.seen.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use auth::User;

    use super::*;

    #[test]
    fn rejects_certificate_after_expiry_or_ca_removal() {
        let user = Arc::new(User::new("ann", &[]));
        let certificate = Certificate { user, id: "a".into(), from: 0, until: 100, authority: vec![1] };
        let trust = Trust::default();
        let check = |authorities: &[u8], now: i64, expect: bool| {
            let trusted = authorities.iter().map(|id| vec![*id]).collect();
            trust.renew(Revoked::default(), trusted, None);
            assert_eq!(trust.takes(&certificate, now), expect, "{authorities:?} at {now}");
        };
        check(&[1], 100, true);
        check(&[1], 101, false);
        check(&[1, 2], 100, true);
        check(&[2], 100, false);
        check(&[2, 3], 100, false);
        check(&[1], 100, true);
    }
}
