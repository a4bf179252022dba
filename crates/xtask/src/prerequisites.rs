//! Test prerequisites other than Debian packages.
//!
//! A test always fails if its prerequisite is missing. On a developer's machine, `cargo xtask test` filters such tests
//! out, so that nextest reports them as skipped. In CI a missing prerequisite is an error.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::system;

/// Something that a group of tests cannot run without.
pub(crate) struct Prerequisite {
    name: &'static str,
    /// Checks the prerequisite, given the workspace root.
    is_met: fn(&Path) -> bool,
    /// The tests that need it, as a nextest filterset.
    tests: &'static str,
}

const PREREQUISITES: &[Prerequisite] = &[
    Prerequisite {
        name: "root",
        is_met: |_| system::is_root(),
        tests: "test(/_as_root$/) | binary(contract) | package(cluster) \
                | (package(net-pod) & test(/^(announce|overlay|pod|policies|services)::tests::/))",
    },
    Prerequisite {
        name: "/dev/net/tun",
        is_met: |_| Path::new("/dev/net/tun").exists(),
        tests: "package(net-pod) & test(/^overlay::tests::/)",
    },
    Prerequisite {
        name: "Helm",
        is_met: |root| system::find("helm").is_some() || root.join("target/tools/helm/bin/helm").is_file(),
        tests: "package(cluster) & test(/^helm::/)",
    },
    Prerequisite {
        name: "SeaweedFS (weed)",
        is_met: |_| system::find("weed").is_some(),
        tests: "package(cluster) & test(/^volumes::s3::/)",
    },
];

/// Returns the prerequisites that this machine lacks, and prints them.
///
/// # Errors
/// Fails in CI if one is missing.
pub(crate) fn check(root: &Path) -> Result<Vec<&'static Prerequisite>> {
    let missing: Vec<_> = PREREQUISITES.iter().filter(|prerequisite| !(prerequisite.is_met)(root)).collect();
    for prerequisite in &missing {
        skip(&format!("some tests need {}", prerequisite.name))?;
    }
    Ok(missing)
}

/// Reports that a check is skipped.
///
/// # Errors
/// Fails in CI, where nothing may be skipped.
pub(crate) fn skip(reason: &str) -> Result<()> {
    skip_unless(std::env::var_os("CI").is_some_and(|value| !value.is_empty()), reason)
}

fn skip_unless(is_ci: bool, reason: &str) -> Result<()> {
    ensure!(!is_ci, "{reason}, and nothing may be skipped in CI");
    println!("skipped: {reason}");
    Ok(())
}

/// Returns a filterset that excludes the tests with these prerequisites, or `None` to run everything.
pub(crate) fn nextest_filter(missing: &[&Prerequisite]) -> Option<String> {
    let excluded: Vec<String> = missing.iter().map(|prerequisite| format!("not ({})", prerequisite.tests)).collect();
    (!excluded.is_empty()).then(|| excluded.join(" & "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_fails_only_in_ci() {
        assert!(skip_unless(false, "some tests need Helm").is_ok());
        let error = skip_unless(true, "some tests need Helm").unwrap_err();
        assert!(error.to_string().starts_with("some tests need Helm"), "{error}");
    }

    #[test]
    fn filter_excludes_the_tests_of_each_missing_prerequisite() {
        let needs = |tests| Prerequisite { name: "", is_met: |_| false, tests };
        assert_eq!(nextest_filter(&[]), None);
        assert_eq!(nextest_filter(&[&needs("a | b"), &needs("c")]).as_deref(), Some("not (a | b) & not (c)"));
    }
}
