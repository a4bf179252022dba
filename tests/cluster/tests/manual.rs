//! Runs every command in the code blocks of README.md and docs/, in page order, and checks that it succeeds.
//!
//! A ```` ```sh ```` block starts from scratch in its own network namespace. A ```` ```console ```` block has a running
//! cluster, like the examples, and must print the output shown. A block that cannot run here is preceded by the hidden
//! comment `<!-- elsewhere: the reason -->`. `crates/mesh` checks inline commands against the CLI definition.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, Session, clients, commands, mesh, step};

/// How long a command may print nothing. One of them starts three nodes on a busy machine.
const IDLE_LIMIT: Duration = Duration::from_secs(120);

/// The prefix for commands that never exit.
const WATCHED: &str = "timeout 5";

/// The exit code of timeout(1) when it stops a command.
const STOPPED: i32 = 124;

/// The marker before a block that is not run.
const ELSEWHERE: &str = "<!-- elsewhere: ";

/// Substitutions that keep the test from touching a developer's own sandbox.
const PLACEHOLDERS: &[(&str, &str)] = &[("/var/lib/mesh-dev/dev/", "/var/lib/mesh-dev/t-manual/")];

/// A code block.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    kind: String,
    text: String,
}

/// Returns the blocks to run.
fn blocks(page: &str) -> Result<Vec<Block>> {
    let mut found = Vec::new();
    let mut open = None::<Block>;
    let mut before = "";
    for line in page.lines().map(str::trim_start) {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => found.extend(open.take().filter(|block| ["sh", "console"].contains(&&*block.kind))),
            (Some(kind), None) => {
                let reason = before.strip_prefix(ELSEWHERE).map(|reason| reason.trim_end_matches("-->").trim());
                ensure!(reason != Some(""), "a block is marked as run elsewhere without a reason");
                let kind = if reason.is_some() { "" } else { kind };
                open = Some(Block { kind: kind.into(), text: String::new() });
            }
            (None, Some(block)) => block.text += &format!("{line}\n"),
            (None, None) => {}
        }
        before = line;
    }
    Ok(found)
}

/// Returns the pages of README.md and docs/ that have commands.
fn pages() -> Result<Vec<(String, Vec<Block>)>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = Vec::new();
    let mut directories = vec![root.join("docs")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if !path.is_dir() {
                files.push(path);
            } else if !path.ends_with("docs/adr") && !path.ends_with("docs/internals") {
                directories.push(path);
            }
        }
    }
    files.retain(|file| file.extension().is_some_and(|ending| ending == "md"));
    files.push(root.join("README.md"));
    files.sort();
    let read = |file: &PathBuf| {
        let name = file.strip_prefix(&root)?.to_string_lossy().into_owned();
        let blocks = blocks(&fs::read_to_string(file)?).with_context(|| name.clone())?;
        Ok((name, blocks))
    };
    let pages = files.iter().map(read).collect::<Result<Vec<_>>>()?;
    Ok(pages.into_iter().filter(|(_, blocks)| !blocks.is_empty()).collect())
}

/// Adapts a command for the test. A node runs in the foreground, so the test backgrounds it where the reader would open
/// another terminal.
fn here(line: &str, number: usize) -> String {
    let line = line.split(" #").next().unwrap_or_default().trim();
    let line = PLACEHOLDERS.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
    match () {
        () if ["mesh up ", "mesh join "].iter().any(|start| line.starts_with(start)) => {
            format!(
                "{line} > node-{number}.log 2>&1 & until grep -qE 'set up kubectl|joined' node-{number}.log; do sleep 0.1; done"
            )
        }
        () if line.starts_with("mesh dev ") => format!("{line} --name t-manual"),
        () if line.ends_with(" -f") => format!("{WATCHED} {line}"),
        () => line,
    }
}

fn follow(page: &str, blocks: &[Block], sandbox: &Sandbox, bin: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let isolated = blocks.iter().all(|block| block.kind == "sh");
    let variables = match isolated {
        true => Vec::new(),
        false => vec![
            ("KUBECONFIG", sandbox.kubeconfig("node-1").display().to_string()),
            ("MESH_DATA_DIR", sandbox.node_dir("node-1").join("data").display().to_string()),
        ],
    };
    let mut session = Session::start(dir.path(), bin, isolated, &variables)?;
    // Gives each node its own log.
    let mut number = 0;
    for block in blocks {
        let lines: Vec<(String, Option<cluster::Command>)> = match &*block.kind {
            "console" => {
                let text = format!("```console\n{}```\n", block.text);
                commands(&text).into_iter().map(|command| (command.line.clone(), Some(command))).collect()
            }
            _ => block.text.replace("\\\n", " ").lines().map(|line| (line.to_owned(), None)).collect(),
        };
        for (line, shown) in lines.iter().filter(|(line, _)| !line.trim().is_empty()) {
            number += 1;
            let (code, output) = session.run(&here(line, number), IDLE_LIMIT)?;
            ensure!(code == 0 || code == STOPPED, "{page}: `{line}` exited with {code}: {output}");
            if let Some(shown) = shown {
                shown.fits(&output).with_context(|| page.to_owned())?;
            }
        }
    }
    Ok(())
}

#[test]
fn manual_commands_succeed() {
    let sandbox = Sandbox::start("pages", 2).unwrap();
    let bin = sandbox.root().join("bin");
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(mesh(), bin.join("mesh")).unwrap();
    std::os::unix::fs::symlink(&clients()[clients().len() - 1].path, bin.join("kubectl")).unwrap();
    let kubectl = sandbox.newest("node-1");
    kubectl.becomes("get nodes", &["!NotReady"], IDLE_LIMIT).unwrap();

    for (page, blocks) in pages().unwrap() {
        step(&page, || follow(&page, &blocks, &sandbox, &bin));
    }
    // Clean up in case a page failed midway.
    let _ = cluster::Program::new(mesh(), "dev down --name t-manual").run();
}

#[test]
fn skipped_block_needs_a_reason() {
    let found = blocks("```sh\none\n```\n<!-- elsewhere: no ssh -->\n```sh\ntwo\n```\n```yaml\na: b\n```\n").unwrap();
    assert_eq!(found, [Block { kind: "sh".into(), text: "one\n".into() }]);
    assert!(blocks("<!-- elsewhere: -->\n```sh\ntwo\n```\n").is_err());
}

#[test]
fn session_returns_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let mut session = Session::start(dir.path(), dir.path(), false, &[]).unwrap();
    for (line, code, output) in [("printf a", 0, "a"), ("false", 1, ""), ("(echo b >&2; exit 7)", 7, "b")] {
        assert_eq!(session.run(line, IDLE_LIMIT).unwrap(), (code, output.to_owned()), "{line}");
    }
}
