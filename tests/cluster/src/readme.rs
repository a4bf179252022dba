//! Parses a README's commands and their documented output, so that tests keep both accurate.
//!
//! In a ```` ```console ```` block, a line starting with `$ ` is a shell command, and the lines up to the next command
//! are its output. In the output, `...` matches any text, or any lines if it is alone on a line, and whitespace matches
//! any whitespace. If no output is shown, any output is accepted.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{Kubectl, eventually};

/// How long the cluster may take to reach the documented state on a busy machine.
const CONVERGE_LIMIT: Duration = Duration::from_secs(90);

/// Substrings that mark a read-only command, which is retried until its output matches.
const READ_ONLY: &[&str] = &[" get ", " top ", " describe ", " logs ", " exec ", "curl "];

/// The prefixes of the output of a command that is expected to fail.
const ERROR_PREFIXES: &[&str] = &["Error from server", "error: "];

/// The whole output of a command that fails with a negative answer.
const NO: &str = "no";

/// The last line of a command that failed inside a pod.
const FAILED_IN_POD: &str = "command terminated with exit code";

/// The wildcard.
const ANY: &str = "...";

/// A shell command and its documented output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The command as written.
    pub line: String,
    output: Vec<String>,
}

/// Returns a README's commands in order.
pub fn commands(readme: &str) -> Vec<Command> {
    let mut commands: Vec<Command> = Vec::new();
    let mut within = false;
    // A block in a numbered list is indented.
    for line in readme.lines().map(str::trim_start) {
        match (line.strip_prefix("```"), line.strip_prefix("$ ")) {
            (Some(kind), _) => within = kind == "console",
            (None, Some(line)) if within => commands.push(Command { line: line.to_owned(), output: Vec::new() }),
            (None, None) if within => {
                commands.iter_mut().last().into_iter().for_each(|last| last.output.push(line.to_owned()))
            }
            _ => {}
        }
    }
    commands
}

impl Command {
    /// Runs the command in a directory. A read-only command is retried until its output matches.
    ///
    /// # Errors
    /// Fails if the output does not match.
    pub fn run(&self, kubectl: &Kubectl, dir: &Path) -> Result<()> {
        if READ_ONLY.iter().any(|marker| self.line.contains(marker)) {
            return eventually("the output matches the README", CONVERGE_LIMIT, || self.once(kubectl, dir));
        }
        self.once(kubectl, dir)
    }

    /// Checks output against the documented output, if there is any.
    ///
    /// # Errors
    /// Fails if it does not match.
    pub fn fits(&self, actual: &str) -> Result<()> {
        let actual: Vec<&str> = actual.lines().collect();
        let shown: Vec<&str> = self.output.iter().map(String::as_str).collect();
        ensure!(shown.is_empty() || lines_fit(&shown, &actual), "`{}` should print {shown:#?}: {actual:#?}", self.line);
        Ok(())
    }

    fn fails(&self) -> bool {
        let first = self.output.first().map_or("", String::as_str);
        let last = self.output.last().map_or("", String::as_str);
        first == NO || ERROR_PREFIXES.iter().any(|prefix| first.starts_with(prefix)) || last.starts_with(FAILED_IN_POD)
    }

    fn once(&self, kubectl: &Kubectl, dir: &Path) -> Result<()> {
        // Merge stdout and stderr, as a terminal does.
        let line = format!("cd {} && {{ {} 2>&1; }}", dir.display(), self.line);
        let ended = kubectl.shell(&line)?.limit(CONVERGE_LIMIT * 2).run()?;
        let fails = self.fails();
        ensure!(
            fails == (ended.code != Some(0)),
            "`{}` should {}: {ended}",
            self.line,
            if fails { "fail" } else { "succeed" }
        );
        self.fits(&ended.stdout)
    }
}

fn lines_fit(shown: &[&str], actual: &[&str]) -> bool {
    match (shown, actual) {
        ([], []) => true,
        ([ANY, shown @ ..], _) => (0..=actual.len()).any(|skipped| lines_fit(shown, &actual[skipped..])),
        ([first, shown @ ..], [line, actual @ ..]) => fits(first, line) && lines_fit(shown, actual),
        _ => false,
    }
}

fn fits(shown: &str, actual: &str) -> bool {
    let normalize = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let shown = normalize(shown);
    let actual = normalize(actual);
    let mut parts = shown.split(ANY);
    let Some(mut rest) = parts.next().and_then(|start| actual.strip_prefix(start)) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((end, middle)) = parts.split_last() else { return rest.is_empty() };
    for part in middle {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_commands_from_console_blocks() {
        let found = commands("# a\n```console\n$ one\nsays\n...\n$ two\n```\n$ no\n```sh\n$ no\n```\n");
        let one = Command { line: "one".into(), output: vec!["says".into(), "...".into()] };
        assert_eq!(found, [one, Command { line: "two".into(), output: vec![] }]);
    }

    #[test]
    fn ellipsis_matches_any_text() {
        let check = |shown: &str, actual: &str, expect: bool| {
            let shown: Vec<_> = shown.lines().collect();
            let actual: Vec<_> = actual.lines().collect();
            assert_eq!(lines_fit(&shown, &actual), expect, "{shown:?} {actual:?}");
        };
        check("a b", "a    b ", true);
        check("web-...  1/1  ...", "web-1 1/1 Running 3s", true);
        check("web-...", "other", false);
        check("...\nlast", "one\ntwo\nlast", true);
        check("...\nlast", "last", true);
        check("first\n...", "first", true);
        check("first", "first\nsecond", false);
        check("a...b...c", "a1b2c", true);
        check("a...b...c", "a1c", false);
    }
}
