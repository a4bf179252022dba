//! Repairs the dates that a wrong clock has left in the cluster's CAs and rotation records, and reports those that need
//! an administrator. Runs on the leader (ADR 138).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use membership_core::trust::{self, Authorities, Rotation};
use membership_core::{keys, member};
use net_cluster::key::certificate_validity;
use net_cluster::seal::SealKey;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{ClusterKey, Store};
use node_base::secrets::{Secrets, sealed};
use store::View;
use supervisor::{Error, Next, Rules, Work};
use tracing::warn;

use super::revocation::BACKDATED;
use super::rotation::unchanged_at;

const NAME: &str = "certificates";

const PERIOD: Duration = Duration::from_secs(10);

/// How long after a step nothing is repaired. The other nodes are asked for their time meanwhile.
const STEP_PAUSE: Duration = Duration::from_secs(5);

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
    /// Renews CAs that are not valid now, reports the problems that remain, and corrects rotation dates in the future.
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
        let mut all_are_valid = true;
        for (name, ca) in secrets.dated_authorities() {
            let validity = certificate_validity(ca.certificate()).ok_or("a CA's certificate is malformed")?;
            all_are_valid &= validity.contains(&now);
            problems.extend(ca_problem(name, &validity, now));
        }

        if !all_are_valid {
            match self.renew(&view, &key, &secrets).await {
                Ok(()) => problems.clear(),
                Err(error) => warn!(%error, "failed to renew the certificates of the cluster's CAs"),
            }
        }

        let revoked = trust::revoked_users(&view);
        problems.extend(revoked.iter().filter_map(|(user, before)| revocation_problem(user, before + BACKDATED, now)));
        self.problems.set(NAME, problems);

        self.redate_rotation(&view, now).await?;
        Ok(Next::Done)
    }

    async fn renew(&self, view: &View, key: &SealKey, secrets: &Secrets) -> Result<(), Error> {
        let mut guards = Vec::new();
        let mut ops = Vec::new();
        for (name, ca) in secrets.dated_authorities() {
            let renewed = ca.renewed(clock::system())?;
            guards.push(unchanged_at(view, &keys::secret(name)));
            ops.push(trust::put_secret(name, sealed(key, name, &renewed.to_bytes())));
        }
        self.store.write(guards, ops).await?;

        warn!("renewed CAs that had expired or were not yet valid; run `mesh kubeconfig` for a new kubeconfig");
        Ok(())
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
}
