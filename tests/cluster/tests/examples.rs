//! Follows the README of every directory in `examples/` that has manifests. The examples run concurrently, each in its
//! own namespace.

use std::path::{Path, PathBuf};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Sandbox, commands, hello, step};
use testkit::image::Image;

/// The image of the example app.
const HELLO: &str = "example.local/hello:1";

/// The full name of the manifests' `busybox:1.36`.
const BUSYBOX: &str = "docker.io/library/busybox:1.36";

/// Returns the workspace root, where the commands run.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the names of the examples.
fn names() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(root().join("examples"))? {
        let dir = entry?.path();
        if !dir.is_dir() {
            continue;
        }

        let markers = ["Cargo.toml", "docker-compose.yml", "playbook.yaml", "user-data.yaml"];
        let is_code = markers.iter().any(|file| dir.join(file).is_file());
        let name = dir.file_name().context("the directory has no name")?.to_string_lossy().into_owned();
        ensure!(is_code || dir.join("README.md").is_file(), "examples/{name} has no README.md");
        // The database examples destroy a node, so `volumes.rs` runs each on its own cluster.
        names.extend((!is_code && name != "database" && name != "patroni").then_some(name));
    }
    names.sort();
    Ok(names)
}

/// Runs one README's commands and stops at the first mismatch.
fn follow(kubectl: &Kubectl, name: &str) -> Result<()> {
    let readme = fs::read_to_string(root().join("examples").join(name).join("README.md"))?;
    let commands = commands(&readme);
    ensure!(!commands.is_empty(), "examples/{name}/README.md has no command");
    commands.iter().try_for_each(|command| command.run(kubectl, &root()))
}

#[test]
fn examples_match_their_readmes() {
    let sandbox = Sandbox::start("examples", 2).unwrap();
    // The other node pulls the images from this voter.
    let first = ["node-1".to_owned()];
    sandbox.import_on(&first, "hello", Image::program(HELLO, &hello().unwrap()).unwrap()).unwrap();
    sandbox.import_on(&first, "busybox-1.36", Image::busybox(BUSYBOX).unwrap()).unwrap();
    let kubectl = sandbox.newest("node-1");
    let names = names().unwrap();

    thread::scope(|scope| {
        for name in &names {
            scope.spawn(|| step(name, || follow(&kubectl, name)));
        }
    });
}
