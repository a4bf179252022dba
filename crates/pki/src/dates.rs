//! Renews the cluster's CAs, repairs the dates that a wrong clock has left in them and in rotation records, and reports
//! those that need an administrator. Runs on the leader (ADR 138).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use apiserver::credentials::issued::{self, Credential, CredentialKind};
use futures::future::BoxFuture;
use jiff::Timestamp;
use membership_core::trust::{self, Authorities, Renewal, Rotation};
use membership_core::{keys, member};
use net_cluster::key::certificate_validity;
use net_cluster::seal::SealKey;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{ClusterKey, Store};
use node_base::secrets::{CERTIFICATE_VALIDITY, Secrets, sealed};
use store::{Op, View};
use supervisor::{Error, Next, Rules, Work};
use tracing::{info, warn};

use super::revocation::BACKDATED;
use super::rotation::unchanged_at;

const NAME: &str = "certificates";

const PERIOD: Duration = Duration::from_secs(10);

/// How long after a step nothing is repaired. The other nodes are asked for their time meanwhile.
const STEP_PAUSE: Duration = Duration::from_secs(5);

/// How long before a CA expires to renew it, in seconds. Every kubeconfig with the earlier certificate then expires
/// before that certificate does.
const RENEWAL_SECONDS: i64 = CERTIFICATE_VALIDITY.as_secs() as i64 + WARNING_SECONDS;

/// How long before a CA expires to start warning, in seconds.
const WARNING_SECONDS: i64 = 30 * 86_400;

/// How far another voter's clock may be ahead, in seconds.
const SKEW_SECONDS: i64 = 60;

/// Returns the supervision settings for [`Dates`].
pub fn rules() -> Rules<()> {
    Rules { name: "certificate-dates", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that checks the dates.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Dates {
    pub store: Store,
    pub cluster_key: ClusterKey,
    pub problems: Arc<Problems>,
}

impl Dates {
    /// Renews CAs that are due, reports the problems that remain, and corrects rotation dates in the future.
    /// If this node is not the leader or its clock is in doubt, only clears the problems.
    async fn check(&self) -> Result<Next, Error> {
        let timeline = clock::timeline();
        if timeline.step_count() > 0 && timeline.steady_for() < STEP_PAUSE {
            return Ok(Next::After(STEP_PAUSE));
        }

        // A clock in doubt is a problem of its own, and says nothing about the certificates.
        let may_check = self.store.leading().is_some() && !timeline.is_in_doubt();
        let key = if may_check { self.cluster_key.get() } else { None };
        let Some(key) = key else {
            self.problems.set(NAME, None);
            return Ok(Next::Done);
        };

        let now = timeline.now().as_second();
        let view = self.store.view().await?;
        let secrets = Secrets::open(&view, &key)?;

        let mut problems = Vec::new();
        let mut is_due = false;
        for (name, ca) in secrets.dated_authorities() {
            let validity = certificate_validity(ca.certificate()).ok_or("a CA's certificate is malformed")?;
            is_due |= !(validity.start..validity.end - RENEWAL_SECONDS).contains(&now);
            problems.extend(ca_problem(name, &validity, now));
        }

        if is_due {
            match self.renew(&view, &key, &secrets, now).await {
                Ok(()) => problems.clear(),
                Err(error) => warn!(%error, "failed to renew the certificates of the cluster's CAs"),
            }
        }

        problems.extend(self.check_renewal(&view, &secrets, now).await?);

        let revoked = trust::revoked_users(&view);
        problems.extend(revoked.iter().filter_map(|(user, before)| revocation_problem(user, before + BACKDATED, now)));
        self.problems.set(NAME, problems);

        self.redate_rotation(&view, now).await?;
        Ok(Next::Done)
    }

    async fn renew(&self, view: &View, key: &SealKey, secrets: &Secrets, now: i64) -> Result<(), Error> {
        let mut guards = Vec::new();
        let mut ops = Vec::new();
        for (name, ca) in secrets.dated_authorities() {
            let renewed = ca.renewed(clock::system())?;
            guards.push(unchanged_at(view, &keys::secret(name)));
            ops.push(trust::put_secret(name, sealed(key, name, &renewed.to_bytes())));
        }

        let earlier = certificate_validity(secrets.api.certificate()).ok_or("a CA's certificate is malformed")?;
        let earlier_expires = if now < earlier.start { now } else { earlier.end };
        ops.push(member::put(keys::RENEWAL.into(), &Renewal { at: now, earlier_expires }));
        self.store.write(guards, ops).await?;

        if earlier_expires <= now {
            warn!("renewed CAs that had expired or were not yet valid; run `mesh kubeconfig` for a new kubeconfig");
        } else {
            info!("renewed the certificates of the cluster's CAs");
        }
        Ok(())
    }

    /// Returns a warning while the last renewal leaves users without a kubeconfig that lasts, and then forgets it.
    async fn check_renewal(&self, view: &View, secrets: &Secrets, now: i64) -> Result<Option<Problem>, Error> {
        let Some(record) = view.get(keys::RENEWAL) else { return Ok(None) };
        let renewal = member::decode(record).ok_or("the record of the CAs' renewal is malformed")?;

        let trusted = secrets.authority_ids();
        let mut credentials = issued::all(view);
        credentials.retain(|credential| credential.is_valid(view, &trusted, now));

        let problem = renewal_problem(renewal, &credentials, now);
        if problem.is_none() {
            self.store.write(vec![unchanged_at(view, keys::RENEWAL)], vec![Op::Delete(keys::RENEWAL.into())]).await?;
        }
        Ok(problem)
    }

    /// Sets the start of the current and of the last finished rotation to `now` if it lies in the future. Tokens are
    /// signed with the new key, and renewed, only after that time.
    async fn redate_rotation(&self, view: &View, now: i64) -> Result<(), Error> {
        if trust::rotation(view).is_some_and(|rotation| rotation.started_at > now + SKEW_SECONDS) {
            let put = member::put(keys::ROTATION.into(), &Rotation { started_at: now });
            self.store.write(vec![unchanged_at(view, keys::ROTATION)], vec![put]).await?;
        }

        if let Some(finished) = trust::authorities(view).filter(|finished| finished.since > now + SKEW_SECONDS) {
            let put = member::put(keys::AUTHORITIES.into(), &Authorities { since: now, ..finished });
            self.store.write(vec![unchanged_at(view, keys::AUTHORITIES)], vec![put]).await?;
        }

        Ok(())
    }
}

impl Work for Dates {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.check())
    }
}

fn ca_problem(name: &str, validity: &Range<i64>, now: i64) -> Option<Problem> {
    const ROTATE: &str =
        "run `mesh rotate begin`, replace kubeconfigs with `mesh kubeconfig`, then run `mesh rotate finish`";
    const FORCE: &str =
        "if the clock is correct, run `mesh rotate begin`, `mesh rotate finish --force` and `mesh kubeconfig`";

    let problem = if now < validity.start {
        Problem::fail(NAME, format!("the cluster's {name} is not valid before {}", date(validity.start)), FORCE)
    } else if now >= validity.end {
        Problem::fail(NAME, format!("the cluster's {name} expired on {}", date(validity.end)), FORCE)
    } else if now >= validity.end - WARNING_SECONDS {
        Problem::warn(NAME, format!("the cluster's {name} expires on {}", date(validity.end)), ROTATE)
    } else {
        return None;
    };

    Some(problem.about(name))
}

/// Returns a warning if a user's longest-lasting certificate is in a kubeconfig whose CA certificate expires first.
fn renewal_problem(renewal: Renewal, valid: &[Credential], now: i64) -> Option<Problem> {
    const NAMED_MAX: usize = 5;

    let certificates = valid.iter().filter(|credential| credential.kind == CredentialKind::Certificate);
    let (earlier, later): (Vec<_>, Vec<_>) =
        certificates.partition(|credential| credential.not_before + BACKDATED < renewal.at);

    let is_replaced = |old: &Credential| later.iter().any(|new| new.user == old.user && new.expires >= old.expires);
    let cut_short = earlier.iter().filter(|old| old.expires > renewal.earlier_expires && !is_replaced(old));
    let users: BTreeSet<&str> = cut_short.map(|old| old.user.as_str()).collect();
    if users.is_empty() {
        return None;
    }

    let mut names = Vec::from_iter(users.iter().copied().take(NAMED_MAX)).join(", ");
    if users.len() > NAMED_MAX {
        names += &format!(" and {} more", users.len() - NAMED_MAX);
    }
    let verb = if renewal.earlier_expires <= now { "stopped" } else { "will stop" };
    let message = format!(
        "the API's CA was renewed, and the older kubeconfigs of {names} {verb} working on {}",
        date(renewal.earlier_expires)
    );
    let fix = "issue a new kubeconfig for each user with `mesh kubeconfig`, or run `mesh revoke USER`";
    Some(Problem::warn(NAME, message, fix).about("kubeconfigs"))
}

/// Returns a warning if a user's revocation is dated in the future. The date is not corrected automatically: if this
/// clock were the wrong one, that would restore revoked certificates.
fn revocation_problem(user: &str, revoked_at: i64, now: i64) -> Option<Problem> {
    if revoked_at <= now + BACKDATED {
        return None;
    }

    let message =
        format!("the revocation of {user} is dated {}, so new certificates do not work yet", date(revoked_at));
    let fix = format!("if the clock is correct, run `mesh revoke {user}` again, then create a new kubeconfig");
    Some(Problem::warn(NAME, message, fix).about(user))
}

fn date(second: i64) -> String {
    Timestamp::from_second(second).unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d %H:%M UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn reports_a_ca_outside_or_near_the_end_of_its_validity() {
        for (day, expected) in [
            (0, Some("the cluster's api-ca is not valid before 1970-01-02 00:00 UTC")),
            (1, None),
            (340, Some("the cluster's api-ca expires on 1971-01-01 00:00 UTC")),
            (365, Some("the cluster's api-ca expired on 1971-01-01 00:00 UTC")),
        ] {
            let problem = ca_problem("api-ca", &(DAY..365 * DAY), day * DAY);
            assert_eq!(problem.map(|problem| problem.message).as_deref(), expected);
        }
    }

    fn certificate(user: &str, issued_day: i64, days: i64) -> Credential {
        Credential {
            id: String::new(),
            hashes: Vec::new(),
            kind: CredentialKind::Certificate,
            user: user.into(),
            issuer: issued::Issuer::default(),
            not_before: issued_day * DAY - BACKDATED,
            expires: (issued_day + days) * DAY,
            authority: Vec::new(),
        }
    }

    #[test]
    fn a_late_renewal_is_reported_until_each_user_has_a_new_kubeconfig() {
        let late = Renewal { at: 100 * DAY, earlier_expires: 90 * DAY };
        let message = |renewal, valid: &[_]| renewal_problem(renewal, valid, 101 * DAY).map(|problem| problem.message);
        let mut valid = vec![certificate("ann", 50, 365), certificate("bob", 60, 365)];

        let both =
            "the API's CA was renewed, and the older kubeconfigs of ann, bob stopped working on 1970-04-01 00:00 UTC";
        assert_eq!(message(late, &valid).as_deref(), Some(both));

        valid.extend([certificate("ann", 100, 365), certificate("bob", 100, 2)]);
        assert!(message(late, &valid).is_some_and(|message| message.contains("of bob stopped")));

        valid.push(certificate("bob", 101, 365));
        assert_eq!(message(late, &valid), None);

        let timely = Renewal { at: 100 * DAY, earlier_expires: 100 * DAY + RENEWAL_SECONDS };
        assert_eq!(message(timely, &[certificate("ann", 99, 365)]), None);
    }
}
