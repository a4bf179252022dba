//! Semantic versions. Specs: <https://semver.org>, <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-semver-library>.

use std::cmp::Ordering;

use super::comparison;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

pub(super) const FUNCTIONS: &str = "compareTo isGreaterThan isLessThan isSemver major minor patch semver";

/// A version without its build metadata, which comparisons ignore.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Semver {
    numbers: [u64; 3],
    pub(crate) prerelease: Box<str>,
}

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    Ok(match (name, arguments) {
        ("semver" | "isSemver", [Value::String(text), rest @ ..]) if matches!(rest, [] | [Value::Bool(_)]) => {
            meter.charge(1)?;
            match (name, Semver::parse(text, matches!(rest, [Value::Bool(true)]))) {
                ("isSemver", version) => Value::Bool(version.is_some()),
                (_, version) => Value::Semver(version.ok_or("invalid semantic version")?.into()),
            }
        }
        ("major", [Value::Semver(version)]) => Value::Int(version.numbers[0].cast_signed()),
        ("minor", [Value::Semver(version)]) => Value::Int(version.numbers[1].cast_signed()),
        ("patch", [Value::Semver(version)]) => Value::Int(version.numbers[2].cast_signed()),
        (_, [Value::Semver(left), Value::Semver(right)]) => comparison(name, left.precedence(right))?,
        _ => return Err(Error::NoOverload),
    })
}

fn is_numeric(part: &str) -> bool {
    part.bytes().all(|byte| byte.is_ascii_digit())
}

fn has_leading_zero(part: &str) -> bool {
    part.len() > 1 && part.starts_with('0') && is_numeric(part)
}

impl Semver {
    /// `normalize` also accepts a leading `v`, leading zeros, and a missing minor or patch number.
    pub(crate) fn parse(text: &str, normalize: bool) -> Option<Self> {
        let text = text.strip_prefix('v').filter(|_| normalize).unwrap_or(text);
        let (text, build) = text.split_once('+').map_or((text, None), |(text, build)| (text, Some(build)));
        let (core, prerelease) = text.split_once('-').map_or((text, None), |(core, rest)| (core, Some(rest)));

        let is_identifier =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let is_valid = build.iter().chain(&prerelease).all(|parts| parts.split('.').all(is_identifier))
            && !prerelease.is_some_and(|parts| parts.split('.').any(has_leading_zero));

        let may_be_short = normalize && build.or(prerelease).is_none();
        let mut parts = core.split('.');
        let mut numbers = [0; 3];
        for number in &mut numbers {
            let part = parts.next().or(may_be_short.then_some("0"))?;
            *number = part.parse().ok().filter(|_| normalize || !has_leading_zero(part))?;
        }

        (is_valid && parts.next().is_none())
            .then(|| Self { numbers, prerelease: prerelease.unwrap_or_default().into() })
    }

    fn precedence(&self, other: &Self) -> Ordering {
        let rank = |version: &Self| (version.numbers, version.prerelease.is_empty());
        rank(self).cmp(&rank(other)).then_with(|| self.identifiers().cmp(other.identifiers()))
    }

    /// Sort keys: numbers come before other identifiers, and a shorter number is smaller.
    fn identifiers(&self) -> impl Iterator<Item = (usize, &str)> {
        self.prerelease.split('.').map(|part| (if is_numeric(part) { part.len() } else { usize::MAX }, part))
    }
}
