//! Decides whether a new machine joins a cluster, creates one or waits (ADR 175).
//!
//! The *seeds* are the machines at the addresses that every machine is configured with. The first seed creates the
//! cluster once every seed has *pledged* itself to that machine's key. A pledge is durable and is never changed, a member
//! gives none, and a reinstalled machine has a new key. One seed that keeps its disk therefore rules out a second cluster.

use std::fmt;

use crate::id::KeyFingerprint;

/// The fewest seeds that may create a cluster. After its reinstallation, a lone seed would create another.
pub const SEEDS_MIN: usize = 2;

/// The result of probing one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The seed's address, as it is configured.
    pub address: String,
    /// The seed's response.
    pub report: Result<Report, ProbeError>,
}

/// The response of a machine that has proved that it has the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The machine's key.
    pub key: KeyFingerprint,
    /// Whether it is in a cluster.
    pub state: SeedState,
}

/// Whether a seed is in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedState {
    /// It is not a member.
    Waiting {
        /// The key of the only machine that it allows to create the cluster.
        pledge: Option<KeyFingerprint>,
    },
    /// It is a member.
    Member {
        /// The key of the cluster's node CA.
        authority: KeyFingerprint,
        /// Whether a member has both the name and an address of the probing machine, which was therefore reinstalled.
        has_predecessor: bool,
    },
}

/// Why a seed gave no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The name has no address.
    #[error("cannot be resolved")]
    Unresolved,
    /// No machine responded in time.
    #[error("does not respond")]
    Unreachable,
    /// A machine responded, but did not prove that it has the token.
    #[error("does not have this joinToken")]
    OtherToken,
}

/// What a machine that is not a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Join the cluster that exists.
    Join {
        /// The indices of the seeds that are members.
        through: Vec<usize>,
        /// The key of the cluster's node CA.
        authority: KeyFingerprint,
        /// Whether to take over this machine's name from its earlier installation.
        replace: bool,
    },
    /// Durably pledge this machine to that key, and only then report the pledge.
    Pledge(KeyFingerprint),
    /// Create the cluster.
    Create,
    /// Probe again later.
    Wait(Reason),
}

/// Why a machine waits. The text is for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// There are fewer than [`SEEDS_MIN`] seeds.
    TooFewSeeds,
    /// These seeds gave no report. Each could be a member.
    Missing(Vec<(String, ProbeError)>),
    /// Two addresses lead to one machine.
    SameMachine(String, String),
    /// Two seeds are members of different clusters.
    TwoClusters(String, String),
    /// Some seeds are pledged to a key that the first seed does not have.
    PledgedToAnother {
        /// The first seed.
        first: String,
        /// The seeds with such a pledge.
        pledged: Vec<String>,
    },
    /// These seeds have not pledged yet.
    Unpledged(Vec<String>),
    /// This seed is about to create the cluster.
    Creating(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewSeeds => write!(f, "joinAddresses must list at least {SEEDS_MIN} machines to create a cluster"),
            Self::Missing(seeds) => {
                let seeds: Vec<_> = seeds.iter().map(|(address, error)| format!("{address} {error}")).collect();
                write!(f, "{}. A cluster is created only when all of joinAddresses respond", seeds.join(", "))
            }
            Self::SameMachine(one, other) => {
                write!(f, "{one} and {other} have the same key. List each machine only once in joinAddresses")
            }
            Self::TwoClusters(one, other) => {
                write!(f, "{one} and {other} are members of different clusters. Remove one from joinAddresses")
            }
            Self::PledgedToAnother { first, pledged } => write!(
                f,
                "{} allowed another machine than the one now at {first} to create the cluster, so a cluster may exist. \
                 See \"If the machines keep waiting\" in docs/install/fleet.md",
                pledged.join(", ")
            ),
            Self::Unpledged(seeds) => {
                write!(f, "{} must still reach all of joinAddresses; see `mesh status` there", seeds.join(", "))
            }
            Self::Creating(first) => write!(f, "{first} is about to create the cluster"),
        }
    }
}

/// Decides the next step of the machine with the key `own`. `seeds` are in the configured order, and include this machine
/// if it is a seed. The reports may have been taken at different times.
pub fn decide(own: KeyFingerprint, seeds: &[Seed]) -> Step {
    if let Some(step) = join_existing(seeds) {
        return step;
    }
    if seeds.len() < SEEDS_MIN {
        return Step::Wait(Reason::TooFewSeeds);
    }

    let mut waiting = Vec::new();
    let mut missing = Vec::new();
    for Seed { address, report } in seeds {
        match *report {
            Ok(Report { key, state: SeedState::Waiting { pledge } }) => {
                waiting.push(WaitingSeed { address, key, pledge });
            }
            Ok(Report { state: SeedState::Member { .. }, .. }) => unreachable!("a member's cluster is joined"),
            Err(error) => missing.push((address.clone(), error)),
        }
    }

    if !missing.is_empty() {
        return Step::Wait(Reason::Missing(missing));
    }
    agree_on_creator(own, &waiting)
}

struct WaitingSeed<'a> {
    address: &'a str,
    key: KeyFingerprint,
    pledge: Option<KeyFingerprint>,
}

/// Returns `None` if no seed is known to be a member.
fn join_existing(seeds: &[Seed]) -> Option<Step> {
    let mut through: Vec<usize> = Vec::new();
    let mut cluster = None;
    let mut replace = false;

    for (index, seed) in seeds.iter().enumerate() {
        let Ok(Report { state: SeedState::Member { authority, has_predecessor }, .. }) = seed.report else { continue };
        if *cluster.get_or_insert(authority) != authority {
            return Some(Step::Wait(Reason::TwoClusters(seeds[through[0]].address.clone(), seed.address.clone())));
        }

        through.push(index);
        replace |= has_predecessor;
    }
    Some(Step::Join { through, authority: cluster?, replace })
}

/// Decides once all seeds have responded and none is a member. No seed pledges earlier, so until then the first seed can be
/// reinstalled without leaving the others in doubt.
fn agree_on_creator(own: KeyFingerprint, seeds: &[WaitingSeed<'_>]) -> Step {
    for (index, seed) in seeds.iter().enumerate() {
        if let Some(twin) = seeds[..index].iter().find(|earlier| earlier.key == seed.key) {
            return Step::Wait(Reason::SameMachine(twin.address.into(), seed.address.into()));
        }
    }

    let first = &seeds[0];
    let pledged = addresses(seeds.iter().filter(|seed| seed.pledge.is_some_and(|key| key != first.key)));
    if !pledged.is_empty() {
        return Step::Wait(Reason::PledgedToAnother { first: first.address.into(), pledged });
    }

    if seeds.iter().any(|seed| seed.key == own && seed.pledge.is_none()) {
        return Step::Pledge(first.key);
    }

    let unpledged = addresses(seeds.iter().filter(|seed| seed.pledge.is_none()));
    if !unpledged.is_empty() {
        return Step::Wait(Reason::Unpledged(unpledged));
    }
    if first.key == own { Step::Create } else { Step::Wait(Reason::Creating(first.address.into())) }
}

fn addresses<'a>(seeds: impl Iterator<Item = &'a WaitingSeed<'a>>) -> Vec<String> {
    seeds.map(|seed| seed.address.into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: Result<Report, ProbeError> = Err(ProbeError::Unreachable);

    fn key(number: u8) -> KeyFingerprint {
        KeyFingerprint([number; 32])
    }

    fn waiting(own: u8, pledge: Option<u8>) -> Result<Report, ProbeError> {
        Ok(Report { key: key(own), state: SeedState::Waiting { pledge: pledge.map(key) } })
    }

    fn member(own: u8, authority: u8, has_predecessor: bool) -> Result<Report, ProbeError> {
        Ok(Report { key: key(own), state: SeedState::Member { authority: key(authority), has_predecessor } })
    }

    /// Decides for seeds with the addresses `a`, `b` and so on.
    fn step(own: u8, reports: &[Result<Report, ProbeError>]) -> Step {
        let seeds = ('a'..='z').zip(reports).map(|(name, report)| Seed { address: name.into(), report: *report });
        decide(key(own), &seeds.collect::<Vec<_>>())
    }

    #[test]
    fn first_seed_creates_once_all_have_pledged() {
        let new = [waiting(1, None), waiting(2, None)];
        assert_eq!(step(1, &new), Step::Pledge(key(1)));
        assert_eq!(step(2, &new), Step::Pledge(key(1)));
        assert_eq!(step(9, &new), Step::Wait(Reason::Unpledged(vec!["a".into(), "b".into()])));

        assert_eq!(step(1, &[waiting(1, Some(1)), waiting(2, None)]), Step::Wait(Reason::Unpledged(vec!["b".into()])));

        let pledged = [waiting(1, Some(1)), waiting(2, Some(1))];
        assert_eq!(step(1, &pledged), Step::Create);
        assert_eq!(step(2, &pledged), Step::Wait(Reason::Creating("a".into())));
    }

    #[test]
    fn one_member_is_enough_to_join() {
        let reports = [waiting(1, None), DOWN, member(3, 7, true)];
        assert_eq!(step(1, &reports), Step::Join { through: vec![2], authority: key(7), replace: true });

        let reports = [member(1, 7, false), member(2, 7, false)];
        assert_eq!(step(9, &reports), Step::Join { through: vec![0, 1], authority: key(7), replace: false });
    }

    #[test]
    fn waits_when_in_doubt() {
        let cases = [
            (vec![waiting(1, Some(1))], "at least 2 machines"),
            (vec![waiting(1, Some(1)), waiting(2, Some(1)), DOWN], "c does not respond"),
            (vec![waiting(1, None), Err(ProbeError::OtherToken)], "b does not have this joinToken"),
            (vec![waiting(1, Some(1)), waiting(1, Some(1))], "a and b have the same key"),
            (vec![waiting(1, None), waiting(2, Some(8))], "b allowed another machine than the one now at a"),
            (vec![waiting(1, None), member(2, 7, false), member(3, 8, false)], "b and c are members of different"),
        ];

        for (reports, expected) in cases {
            let Step::Wait(reason) = step(1, &reports) else { panic!("does not wait although {expected}") };
            assert!(reason.to_string().contains(expected), "{reason}");
        }
    }
}
