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
const BECOMES: Duration = Duration::from_secs(90);

/// Substrings that mark a read-only command, which is retried until its output matches.
const LOOKS: &[&str] = &[" get ", " describe ", " logs ", " exec ", "curl "];

/// The prefixes of the output of a command that is expected to fail.
const COMPLAINTS: &[&str] = &["Error from server", "error: "];

/// The whole output of a command that fails with a negative answer.
const NO: &str = "no";

/// The last line of a command that failed inside a pod.
const FAILED_THERE: &str = "command terminated with exit code";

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
    for line in readme.lines() {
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
    pub fn run(&self, kubectl: &Kubectl, folder: &Path) -> Result<()> {
        if LOOKS.iter().any(|look| self.line.contains(look)) {
            return eventually("the output matches the README", BECOMES, || self.once(kubectl, folder));
        }
        self.once(kubectl, folder)
    }

    /// Checks output against the documented output, if there is any.
    ///
    /// # Errors
    /// Fails if it does not match.
    pub fn fits(&self, said: &str) -> Result<()> {
        let said: Vec<&str> = said.lines().collect();
        let shown: Vec<&str> = self.output.iter().map(String::as_str).collect();
        ensure!(shown.is_empty() || lines_fit(&shown, &said), "`{}` should print {shown:#?}: {said:#?}", self.line);
        Ok(())
    }

    fn fails(&self) -> bool {
        let first = self.output.first().map_or("", String::as_str);
        let last = self.output.last().map_or("", String::as_str);
        first == NO || COMPLAINTS.iter().any(|words| first.starts_with(words)) || last.starts_with(FAILED_THERE)
    }

    fn once(&self, kubectl: &Kubectl, folder: &Path) -> Result<()> {
        // Merge stdout and stderr, as a terminal does.
        let line = format!("cd {} && {{ {} 2>&1; }}", folder.display(), self.line);
        let ended = kubectl.shell(&line)?.limit(BECOMES * 2).run()?;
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

fn lines_fit(shown: &[&str], said: &[&str]) -> bool {
    match (shown, said) {
        ([], []) => true,
        ([ANY, shown @ ..], _) => (0..=said.len()).any(|skipped| lines_fit(shown, &said[skipped..])),
        ([first, shown @ ..], [line, said @ ..]) => fits(first, line) && lines_fit(shown, said),
        _ => false,
    }
}

fn fits(shown: &str, said: &str) -> bool {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (shown, said) = (words(shown), words(said));
    let mut parts = shown.split(ANY);
    let Some(mut rest) = parts.next().and_then(|start| said.strip_prefix(start)) else { return false };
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
        let check = |shown: &str, said: &str, expect: bool| {
            let (shown, said): (Vec<_>, Vec<_>) = (shown.lines().collect(), said.lines().collect());
            assert_eq!(lines_fit(&shown, &said), expect, "{shown:?} {said:?}");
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
