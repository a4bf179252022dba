//! Table-driven kubectl tests: a command line and its expected output.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::{Kubectl, eventually};

/// How long a retried case may take on a busy machine.
const BECOMES: Duration = Duration::from_secs(60);

/// One test case. `NS` in its strings is replaced with the run's namespace.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    arguments: &'static str,
    input: &'static str,
    parts: &'static [&'static str],
    since: u32,
    how: How,
}

#[derive(Clone, Copy, Debug)]
enum How {
    Prints,
    Becomes,
    Refuses,
}

/// A command that must print these parts.
pub const fn row(arguments: &'static str, parts: &'static [&'static str]) -> Row {
    Row { arguments, input: "", parts, since: 0, how: How::Prints }
}

/// A command that is skipped for clients before this minor version, which use APIs that Kubernetes no longer serves.
pub const fn since(minor: u32, arguments: &'static str, parts: &'static [&'static str]) -> Row {
    Row { since: minor, ..row(arguments, parts) }
}

/// A command with standard input.
pub const fn with(arguments: &'static str, input: &'static str, parts: &'static [&'static str]) -> Row {
    Row { input, ..row(arguments, parts) }
}

/// A command that is retried until it prints these parts.
pub const fn becomes(arguments: &'static str, parts: &'static [&'static str]) -> Row {
    Row { how: How::Becomes, ..row(arguments, parts) }
}

/// A command that must fail with these parts in its error.
pub const fn refuses(arguments: &'static str, input: &'static str, parts: &'static [&'static str]) -> Row {
    Row { input, how: How::Refuses, ..row(arguments, parts) }
}

impl Row {
    /// Runs the case in a namespace, unless the client is too old.
    ///
    /// # Errors
    /// Fails if the result is not as expected.
    pub fn run(&self, kubectl: &Kubectl, namespace: &str) -> Result<()> {
        if kubectl.minor() < self.since {
            return Ok(());
        }
        let fill = |text: &str| text.replace("NS", namespace);
        let (arguments, input) = (fill(self.arguments), fill(self.input));
        let parts: Vec<_> = self.parts.iter().map(|part| fill(part)).collect();
        let parts: Vec<_> = parts.iter().map(String::as_str).collect();
        let done = match self.how {
            How::Prints => kubectl.prints(&arguments, &input, &parts),
            How::Refuses => kubectl.refuses(&arguments, &input, &parts),
            How::Becomes => eventually("the expected output", BECOMES, || kubectl.prints(&arguments, &input, &parts)),
        };
        done.map(drop).with_context(|| self.arguments)
    }
}
