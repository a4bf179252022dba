//! Table-driven kubectl tests: a command line and its expected output.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::Kubectl;

/// How long a `becomes` case may take on a busy machine.
const CONVERGE_LIMIT: Duration = Duration::from_secs(60);

/// One test case. `NS` in its strings is replaced with the run's namespace.
#[derive(Clone, Copy, Debug)]
pub struct KubectlCase {
    arguments: &'static str,
    input: &'static str,
    parts: &'static [&'static str],
    since: u32,
    expectation: Expectation,
}

#[derive(Clone, Copy, Debug)]
enum Expectation {
    Prints,
    Becomes,
    Fails,
}

/// A command that must print these parts.
pub const fn row(arguments: &'static str, parts: &'static [&'static str]) -> KubectlCase {
    KubectlCase { arguments, input: "", parts, since: 0, expectation: Expectation::Prints }
}

/// A command that is skipped for clients before this minor version, which use APIs that Kubernetes no longer serves.
pub const fn since(minor: u32, arguments: &'static str, parts: &'static [&'static str]) -> KubectlCase {
    KubectlCase { since: minor, ..row(arguments, parts) }
}

/// A command with standard input.
pub const fn with(arguments: &'static str, input: &'static str, parts: &'static [&'static str]) -> KubectlCase {
    KubectlCase { input, ..row(arguments, parts) }
}

/// A command that must eventually print these parts.
pub const fn becomes(arguments: &'static str, parts: &'static [&'static str]) -> KubectlCase {
    KubectlCase { expectation: Expectation::Becomes, ..row(arguments, parts) }
}

/// A command that must fail with these parts in its error.
pub const fn fails(arguments: &'static str, input: &'static str, parts: &'static [&'static str]) -> KubectlCase {
    KubectlCase { input, expectation: Expectation::Fails, ..row(arguments, parts) }
}

impl KubectlCase {
    /// Runs the case in a namespace, unless the client is too old.
    ///
    /// # Errors
    /// Fails if the result is not as expected.
    pub fn run(&self, kubectl: &Kubectl, namespace: &str) -> Result<()> {
        if kubectl.minor() < self.since {
            return Ok(());
        }
        let fill = |text: &str| text.replace("NS", namespace);
        let arguments = fill(self.arguments);
        let input = fill(self.input);
        let parts: Vec<_> = self.parts.iter().map(|part| fill(part)).collect();
        let parts: Vec<_> = parts.iter().map(String::as_str).collect();
        let done = match self.expectation {
            Expectation::Prints => kubectl.prints(&arguments, &input, &parts),
            Expectation::Fails => kubectl.fails_with(&arguments, &input, &parts),
            Expectation::Becomes => kubectl.becomes(&arguments, &parts, CONVERGE_LIMIT),
        };
        done.map(drop).with_context(|| self.arguments)
    }
}
