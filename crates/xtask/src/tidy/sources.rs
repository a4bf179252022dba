//! Rules for source files and documents.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::{PURE, Rule};

/// Maximum directory depth, which only guards against symlink loops. The repository is six levels deep.
const DIR_DEPTH: usize = 12;

/// The code that may use hyper's client. Except for the first, it connects only to pods and Service endpoints, and
/// needs HTTP/2, upgrades or a pool.
const HTTP_CLIENTS: &[&str] = &[
    "crates/http-client/",
    "crates/apiserver/src/streams/proxy.rs",
    "crates/ingress/src/pool",
    "crates/kubelet/src/prober",
];

/// A file in the repository.
#[derive(Debug)]
pub(super) struct Source {
    /// The path relative to the root.
    path: String,
    text: String,
}

/// The rules about files.
pub(super) const RULES: &[Rule] = &[
    Rule {
        name: "header",
        reason: "readers need to know a file's purpose before its contents",
        remedy: "start the file with a //! comment: its purpose, any specification, and what it does not cover",
        is_error: true,
        find: |_, sources| {
            rust(sources).filter(|one| !one.text.starts_with("//!")).map(|one| one.path.clone()).collect()
        },
    },
    Rule {
        name: "ignored tests",
        reason: "a test that does not run proves nothing and goes stale",
        remedy: "make it run, or delete it",
        is_error: true,
        find: |_, sources| lines(sources, |_, line, _| line.trim_start().starts_with(concat!("#[ign", "ore"))),
    },
    Rule {
        name: "unfinished code",
        reason: "unfinished code must not look finished",
        remedy: "finish it, or leave the feature out",
        is_error: true,
        find: |_, sources| {
            let patterns = [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("dbg", "!(")];
            lines(sources, move |_, line, _| patterns.iter().any(|word| code(line).contains(word)))
        },
    },
    Rule {
        name: "sleeping tests",
        reason: "a sleep is too short on a slow machine and too long on a fast one",
        remedy: "wait for the event, or explain on the line above why there is none: `// awaited: ...`",
        is_error: true,
        find: |_, sources| {
            lines(sources, |source, line, before| {
                source.is_test(before)
                    && !source.is_simulated()
                    && code(line).contains("sleep(")
                    && !excused(line, before)
            })
        },
    },
    Rule {
        name: "pure crates",
        reason: "pure crates use no clock, environment or I/O",
        remedy: "take the value as an argument",
        is_error: true,
        find: |_, sources| lines(sources, |source, line, before| source.is_pure(before) && impure(code(line))),
    },
    Rule {
        name: "one clock",
        reason: "a process must use a single wall clock, which tests can offset",
        remedy: "use the `clock` crate: `clock::now()`, `clock::system()`, `clock::unix_seconds()`",
        is_error: true,
        find: |_, sources| {
            lines(sources, |source, line, before| {
                source.is_product(before) && !source.path.starts_with("crates/clock/") && reads_wall_clock(code(line))
            })
        },
    },
    Rule {
        name: "one HTTP client",
        reason: "a second client would differ in proxies, CAs and address fallback (ADR 123)",
        remedy: "use `http_client::Client`, or `http_client::send_over` for an open connection",
        is_error: true,
        find: |_, sources| {
            lines(sources, |source, line, before| {
                builds_http_client(code(line))
                    && source.is_product(before)
                    && !HTTP_CLIENTS.iter().any(|path| source.path.starts_with(path))
            })
        },
    },
    Rule {
        name: "machine paths",
        reason: "documents are read on other machines",
        remedy: "use a path relative to the repository, or a general description",
        is_error: true,
        find: |_, sources| lines(sources, |source, line, _| source.is_document(line) && machine_path(line)),
    },
];

/// Reads the Rust, Markdown, TOML and CI files under the root.
///
/// # Errors
/// Fails if a directory or file cannot be read.
pub(super) fn read(root: &Path) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    read_dir(root, root, DIR_DEPTH, &mut sources)?;
    sources.sort_by(|left, right| left.path.cmp(&right.path));
    Ok(sources)
}

fn read_dir(root: &Path, dir: &Path, depth: usize, sources: &mut Vec<Source>) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_build_output = name == "target" || name.starts_with("target-");
        let skipped = is_build_output || (name.starts_with('.') && name != ".ci");
        let read = [".rs", ".md", ".toml"].iter().any(|end| name.ends_with(end))
            || dir.file_name().is_some_and(|name| name == ".ci");
        if path.is_dir() && !skipped && depth > 0 {
            read_dir(root, &path, depth - 1, sources)?;
        } else if path.is_file() && read {
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let path = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
            sources.push(Source { path, text });
        }
    }
    Ok(())
}

fn rust(sources: &[Source]) -> impl Iterator<Item = &Source> {
    sources.iter().filter(|source| source.path.ends_with(".rs"))
}

/// Returns `path:line` for each line that `breaks` flags. It gets the file, the line and the preceding lines.
fn lines(sources: &[Source], breaks: impl Fn(&Source, &str, &[&str]) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        let all: Vec<&str> = source.text.lines().collect();
        let broken = (0..all.len()).filter(|number| breaks(source, all[*number], &all[..*number]));
        found.extend(broken.map(|number| format!("{}:{}", source.path, number + 1)));
    }
    found
}

/// Strips a line's comment.
fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

fn excused(line: &str, before: &[&str]) -> bool {
    let has_excuse = |line: &str| line.contains("// awaited: ");
    has_excuse(line) || before.last().is_some_and(|line| has_excuse(line))
}

fn impure(code: &str) -> bool {
    let patterns =
        ["SystemTime::now", "Instant::now", "Timestamp::now", "Zoned::now", "std::fs", "std::env", "std::net::Tcp"];
    patterns.iter().any(|word| code.contains(word))
}

fn reads_wall_clock(code: &str) -> bool {
    ["SystemTime::now", "Timestamp::now", "Zoned::now", "Utc::now"].iter().any(|word| code.contains(word))
}

fn builds_http_client(code: &str) -> bool {
    ["hyper::client", "hyper_util::client", "client::conn::", "client::legacy"].iter().any(|path| code.contains(path))
}

fn machine_path(line: &str) -> bool {
    ["/work/", "/root/.", "/home/"].iter().any(|path| line.contains(path))
}

impl Source {
    #[cfg(test)]
    pub(super) fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    /// Returns the path relative to the root.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns whether the line after `before` is test code.
    fn is_test(&self, before: &[&str]) -> bool {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        let file = name == "tests.rs" || self.path.starts_with("tests/") || self.path.contains("/tests/");
        self.path.ends_with(".rs") && (file || before.contains(&"mod tests {"))
    }

    /// Returns whether the line after `before` is production Rust code, as opposed to tests, test helpers or examples.
    fn is_product(&self, before: &[&str]) -> bool {
        let tool = self.path.starts_with("crates/xtask/");
        let shared = ["/testing.rs", "/testing/", "-testing/"].iter().any(|part| self.path.contains(part));
        self.path.ends_with(".rs") && self.path.contains("/src/") && !tool && !shared && !self.is_test(before)
    }

    /// Returns whether the file runs in simulated time, where sleeps are instant and deterministic.
    fn is_simulated(&self) -> bool {
        self.path.starts_with("tests/sim/")
    }

    fn is_pure(&self, before: &[&str]) -> bool {
        let mut parts = self.path.split('/');
        let product = parts.next() == Some("crates")
            && parts.next().is_some_and(|package| PURE.contains(&package))
            && parts.next() == Some("src");
        product && self.path.ends_with(".rs") && !self.is_test(before)
    }

    /// Returns whether the line is documentation: Markdown or a doc comment.
    fn is_document(&self, line: &str) -> bool {
        self.path.ends_with(".md") || ["//!", "///"].iter().any(|mark| line.trim_start().starts_with(mark))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Workspace;

    /// Checks the names of the rules that a file violates.
    fn check(path: &str, text: &str, expect: &[&str]) {
        let workspace = Workspace::from_metadata(
            br#"{"packages":[],"workspace_members":[],"workspace_root":"/","resolve":{"nodes":[]}}"#,
        )
        .expect("metadata");
        let sources = [Source::new(path, text)];
        let broken = RULES.iter().filter(|rule| !(rule.find)(&workspace, &sources).is_empty());
        assert_eq!(broken.map(|rule| rule.name).collect::<Vec<_>>(), expect, "{path}: {text}");
    }

    #[test]
    fn file_rules_are_enforced() {
        check("net/src/a.rs", "//! Duty.\nfn f() {}\n", &[]);
        check("net/src/a.rs", "fn f() {}\n", &["header"]);
        check("net/src/a.rs", concat!("//! Duty.\n#[ign", "ore]\n"), &["ignored tests"]);
        check("net/src/a.rs", concat!("//! Duty.\nfn f() { todo", "!() }\n"), &["unfinished code"]);
        check("README.md", "see /home/me/notes\n", &["machine paths"]);
    }

    #[test]
    fn rejects_sleeping_tests() {
        let sleeping = |excuse: &str| format!("//! Duty.\n#[cfg(test)]\nmod tests {{\n{excuse}\nsleep(1);\n}}\n");
        check("net/src/a.rs", &sleeping(""), &["sleeping tests"]);
        check("net/src/a.rs", &sleeping("// awaited: the kernel tells no event"), &[]);
        check("net/src/a.rs", "//! Duty.\nfn product() { sleep(1); }\n", &[]);
    }

    #[test]
    fn one_crate_sends_http_requests() {
        let client = "//! Duty.\nuse hyper::client::conn::http1;\n";
        check("actors/src/a.rs", client, &["one HTTP client"]);
        check("actors/src/tests.rs", client, &[]);
        check("crates/http-client/src/a.rs", client, &[]);
    }

    #[test]
    fn one_crate_reads_the_wall_clock() {
        let reads = |clock: &str| format!("//! Duty.\nlet now = {clock}::now();\n#[cfg(test)]\nmod tests {{\n}}\n");
        for clock in ["SystemTime", "jiff::Timestamp", "Utc"] {
            check("net/src/a.rs", &reads(clock), &["one clock"]);
            check("crates/clock/src/lib.rs", &reads(clock), &[]);
            check("net/src/testing.rs", &reads(clock), &[]);
            check("crates/wal/examples/a.rs", &reads(clock), &[]);
            check("tests/cluster/src/a.rs", &reads(clock), &[]);
        }
        check("actors/src/a.rs", &reads("Instant"), &[]);
        check("actors/src/a.rs", "//! Duty.\n// not SystemTime::now\n", &[]);
        check("actors/src/a.rs", "//! Duty.\n#[cfg(test)]\nmod tests {\nSystemTime::now();\n}\n", &[]);
    }

    #[test]
    fn pure_crates_read_no_clock() {
        let reads = "//! Duty.\nlet now = Instant::now();\n";
        check("crates/store/src/a.rs", reads, &["pure crates"]);
        check("crates/store/src/tests.rs", reads, &[]);
        check("crates/store/examples/throughput.rs", reads, &[]);
        check("net/src/a.rs", reads, &[]);
    }
}
