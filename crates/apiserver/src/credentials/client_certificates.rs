//! Which client certificates count no more, and who still lives by what is about to be dropped: credentials of an authority or
//! a key that has a successor. Both change while the server runs. Main types: [`Trust`]; [`Lease`] ends what lasts.

use std::collections::{BTreeSet, HashMap};

use auth::certificate::{Certificate, Revoked, key_id};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::secrets::Secrets;

/// Users remembered while an authority is replaced, about 100 B each. Beyond it, newcomers are not told of.
const USERS: usize = 65_536;

/// See the file's head.
#[derive(Debug, Default)]
pub struct Trust {
    terms: watch::Sender<Terms>,
    seen: Mutex<HashMap<String, Seen>>,
}

#[derive(Debug, Default)]
struct Terms {
    revoked: Revoked,
    /// Key identifiers of the authorities that clients' certificates may be of.
    trusted: BTreeSet<Vec<u8>>,
    /// Those of authorities that were among them: a connection may be older than the end of its authority.
    dropped: BTreeSet<Vec<u8>>,
    /// Key identifier of the authority that has a successor.
    fading: Option<Vec<u8>>,
}

/// How long a request may last: while the server runs, and the certificate counts that it came with.
#[derive(Clone, Debug)]
pub struct Lease {
    closing: CancellationToken,
    terms: watch::Receiver<Terms>,
    certificate: Option<Certificate>,
}

impl Lease {
    /// Returns at its end.
    pub async fn ended(mut self) {
        let withdrawn = async {
            match self.certificate {
                // No terms come any more where the server is gone.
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
    /// Whether nobody has taken back this certificate or its authority.
    fn know(&self, certificate: &Certificate) -> bool {
        !self.dropped.contains(&certificate.authority) && !self.revoked.covers(certificate)
    }
}

/// When a user last came with what, in Unix seconds; 0 is never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// With a credential that is about to end.
    pub old: i64,
    /// With one that stays.
    pub new: i64,
}

impl Trust {
    /// Goes by these from now on.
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

    /// Whether this certificate still counts: TLS has looked at it only when the connection began. Takes note of who came with it.
    pub(crate) fn takes(&self, certificate: &Certificate, now: i64) -> bool {
        let terms = self.terms.borrow();
        if let Some(fading) = &terms.fading {
            self.note(&certificate.user.name, certificate.authority == *fading, now);
        }
        now <= certificate.until && terms.know(certificate)
    }

    /// For a request over a connection with this certificate, which may bring a token instead of one that counts no more.
    pub(crate) fn lease(&self, closing: &CancellationToken, certificate: Option<&Certificate>) -> Lease {
        let terms = self.terms.subscribe();
        let certificate = certificate.filter(|one| terms.borrow().know(one)).cloned();
        Lease { closing: closing.clone(), terms, certificate }
    }

    /// Takes note of who came with a credential that is about to end, or with one that stays.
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

    /// Who came with what while an authority is replaced.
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
    fn a_connection_outlives_neither_its_certificate_nor_its_authority() {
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
