//! Every command that stands in a block of README.md and docs/ is run, in the order of its page, and does not fail.
//!
//! A ```` ```sh ```` block begins from nothing, in a network of its own; a ```` ```console ```` block has a cluster, as those of the
//! examples have, and prints what the page shows below it. What cannot run here has a line before its block that no reader sees:
//! `<!-- elsewhere: the reason -->`. Commands that stand in a sentence are held to the command line by `crates/mesh`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, Session, Steps, clients, commands, eventually, mesh};

/// How long a command may say nothing: one starts three nodes, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// How long one that never ends is watched.
const WATCHED: &str = "timeout 5";

/// What ends a command that is watched, as timeout(1) tells it.
const STOPPED: i32 = 124;

/// Before a block that is not run.
const ELSEWHERE: &str = "<!-- elsewhere: ";

/// What stands in the manual for something that has another name here: nobody's own sandbox is touched.
const PLACEHOLDERS: &[(&str, &str)] = &[("/var/lib/mesh-dev/dev/", "/var/lib/mesh-dev/t-manual/")];

/// A block of a page.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    kind: String,
    text: String,
}

/// Blocks of commands that are to be run.
fn blocks(page: &str) -> Result<Vec<Block>> {
    let (mut found, mut open, mut before) = (Vec::new(), None::<Block>, "");
    for line in page.lines().map(str::trim_start) {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => found.extend(open.take().filter(|block| ["sh", "console"].contains(&&*block.kind))),
            (Some(kind), None) => {
                let reason = before.strip_prefix(ELSEWHERE).map(|reason| reason.trim_end_matches("-->").trim());
                ensure!(reason != Some(""), "a block is run elsewhere, and nobody says why");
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

/// README.md and all of docs/ that has commands.
fn pages() -> Result<Vec<(String, Vec<Block>)>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (mut files, mut directories) = (Vec::new(), vec![root.join("docs")]);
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

/// A line as it is run here. A node stays in the foreground: the reader takes another terminal, and so does this.
fn here(line: &str, number: usize) -> String {
    let line = line.split(" #").next().unwrap_or_default().trim();
    let line = PLACEHOLDERS.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
    match () {
        () if ["mesh up ", "mesh join "].iter().any(|start| line.starts_with(start)) => {
            format!(
                "{line} > node-{number}.log 2>&1 & until grep -qE 'For kubectl|joined' node-{number}.log; do sleep 0.1; done"
            )
        }
        () if line.starts_with("mesh dev ") => format!("{line} --name t-manual"),
        () if line.ends_with(" -f") => format!("{WATCHED} {line}"),
        () => line,
    }
}

fn follow(page: &str, blocks: &[Block], sandbox: &Sandbox, bin: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let alone = blocks.iter().all(|block| block.kind == "sh");
    let variables = match alone {
        true => Vec::new(),
        false => vec![
            ("KUBECONFIG", sandbox.kubeconfig("node-1").display().to_string()),
            ("MESH_DATA_DIR", sandbox.home("node-1").join("data").display().to_string()),
        ],
    };
    let mut session = Session::start(folder.path(), bin, alone, &variables)?;
    // So that each node has a log of its own.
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
            let (code, said) = session.run(&here(line, number), PATIENCE)?;
            ensure!(code == 0 || code == STOPPED, "{page}: `{line}` ended with {code}: {said}");
            if let Some(shown) = shown {
                shown.fits(&said).with_context(|| page.to_owned())?;
            }
        }
    }
    Ok(())
}

#[test]
fn every_command_of_the_manual_works() {
    let sandbox = Sandbox::start("pages", 2).unwrap();
    let bin = sandbox.root().join("bin");
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(mesh(), bin.join("mesh")).unwrap();
    std::os::unix::fs::symlink(&clients()[clients().len() - 1].path, bin.join("kubectl")).unwrap();
    let kubectl = sandbox.newest("node-1");
    eventually("the cluster is there", PATIENCE, || kubectl.prints("get nodes", "", &["!NotReady"])).unwrap();
    let mut steps = Steps::new();
    for (page, blocks) in pages().unwrap() {
        steps.step(&page, || follow(&page, &blocks, &sandbox, &bin));
    }
    // Where a page broke off.
    let _ = cluster::Program::new(mesh(), "dev down --name t-manual").run();
    steps.end();
}

#[test]
fn a_block_that_runs_elsewhere_says_why() {
    let found = blocks("```sh\none\n```\n<!-- elsewhere: no ssh -->\n```sh\ntwo\n```\n```yaml\na: b\n```\n").unwrap();
    assert_eq!(found, [Block { kind: "sh".into(), text: "one\n".into() }]);
    assert!(blocks("<!-- elsewhere: -->\n```sh\ntwo\n```\n").is_err());
}
