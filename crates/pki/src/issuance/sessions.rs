//! Limits the number of dashboard sessions. Any user can open one, and must not be able to crowd out other users.

use std::collections::{HashMap, HashSet};

use apiserver::credentials::issued::{Credential, CredentialKind};

use super::BATCH_MAX;

/// Maximum number of sessions. A record takes 2 KiB with a typical bearer token, and 22 KiB with the largest.
const SESSIONS_MAX: usize = 1000;

const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// Returns the sessions that `new` replaces at the limit: expired ones, and then those of the owner who has the most.
/// `now` is in Unix seconds.
pub(super) fn displaced<'a>(recorded: &'a [Credential], new: &Credential, now: i64) -> Vec<&'a Credential> {
    if !is_session(new) {
        return Vec::new();
    }

    // A session that has obtained another credential stays, because `mesh revoke --issued` follows that link.
    let parents: HashSet<_> = recorded.iter().flat_map(|credential| &credential.issuer.hashes).collect();
    let mut sessions: Vec<_> = recorded.iter().filter(|old| is_session(old) && !parents.contains(&old.id)).collect();
    let excess = (sessions.len() + 1).saturating_sub(SESSIONS_MAX);

    // A session's rank is the number of its owner's sessions that last longer, including the new one.
    sessions.sort_by_key(|session| std::cmp::Reverse(session.expires));
    let mut counts = HashMap::from([(owner(new), 1)]);
    let mut ranked = Vec::new();
    for session in sessions {
        let count = counts.entry(owner(session)).or_insert(0_usize);
        ranked.push((session, *count));
        *count += 1;
    }

    ranked.sort_by_key(|(session, rank)| (session.expires < now, *rank));
    ranked.into_iter().rev().take(excess.min(BATCH_MAX)).map(|(session, _)| session).collect()
}

fn is_session(credential: &Credential) -> bool {
    matches!(credential.kind, CredentialKind::Session(_))
}

/// Returns the user. The ServiceAccounts of a namespace count as one, because a tenant can create any number of them.
fn owner(session: &Credential) -> &str {
    match session.user.rsplit_once(':') {
        Some((namespace, _)) if session.user.starts_with(SERVICE_ACCOUNT_PREFIX) => namespace,
        _ => &session.user,
    }
}

#[cfg(test)]
mod tests {
    use apiserver::credentials::issued::{Issuer, SessionOwner};

    use super::*;

    fn session(user: &str, expires: i64) -> Credential {
        let id = format!("{user}@{expires}");
        Credential {
            hashes: vec![id.clone()],
            id,
            kind: CredentialKind::Session(SessionOwner::SealedToken(String::new())),
            user: user.to_owned(),
            issuer: Issuer::default(),
            not_before: 0,
            expires,
            authority: Vec::new(),
        }
    }

    /// Ann has two sessions, which expire first. Each of the others belongs to another ServiceAccount of one tenant.
    fn full() -> Vec<Credential> {
        let flood = (100..).map(|number| session(&format!("{SERVICE_ACCOUNT_PREFIX}shop:a{number}"), number));
        [session("ann", 10), session("ann", 20)].into_iter().chain(flood).take(SESSIONS_MAX).collect()
    }

    fn expiries(recorded: &[Credential], new: &Credential, now: i64) -> Vec<i64> {
        displaced(recorded, new, now).iter().map(|session| session.expires).collect()
    }

    #[test]
    fn flood_displaces_only_its_own_and_expired_sessions() {
        let new = session("ann", 30);
        assert!(expiries(&full()[1..], &new, 0).is_empty());
        assert_eq!(expiries(&full(), &new, 0), [100]);
        assert_eq!(expiries(&full(), &new, 15), [10]);

        // Concurrent requests can exceed the limit.
        let exceeded = [full(), vec![session("bob", 5)]].concat();
        assert_eq!(expiries(&exceeded, &new, 0), [100, 101]);
    }

    #[test]
    fn other_credentials_neither_displace_nor_lose_their_origin() {
        let mut recorded = full();
        let issuer = Issuer { user: "ann".to_owned(), hashes: recorded[0].hashes.clone() };
        let certificate = Credential { kind: CredentialKind::Certificate, issuer, ..session("eve", 1) };
        assert!(expiries(&recorded, &certificate, 15).is_empty());

        recorded.extend([certificate, session("bob", 50)]);
        assert_eq!(expiries(&recorded, &session("bob", 60), 15), [100]);
    }
}
