//! Tests compatibility with data from released versions. Each data directory must start, each backup must restore, and
//! both must contain all their objects. See `released/README.md`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Launch, Node, clients, eventually, step};
use serde_json::Value;

/// How long the API may take to serve after a start on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The fields that hold an object's content, depending on its kind.
const CONTENTS: [&str; 4] = ["spec", "data", "rules", "webhooks"];

#[test]
fn reads_data_of_released_versions() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let dirs = std::fs::read_dir(released).unwrap().map(|entry| entry.unwrap().path());
    for dir in dirs.filter(|path| path.is_dir()) {
        let root = tempfile::tempdir().unwrap();
        let release = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        step(&format!("the data directory of {release}"), || data_directory(&dir, root.path()));
        step(&format!("the backup of {release}"), || backup(&dir, root.path()));
    }
}

fn data_directory(dir: &Path, root: &Path) -> Result<()> {
    let archive = dir.join("data-dir.tar.xz");
    let unpacked = Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(root).status()?;
    ensure!(unpacked.success(), "tar could not unpack {}", archive.display());
    let data = std::fs::read_dir(root)?.next().context("the archive is empty")??.file_name();
    holds_all(dir, root, Node::new(root, &data.to_string_lossy())?)
}

fn backup(dir: &Path, root: &Path) -> Result<()> {
    let file = unpack(&dir.join("state.backup.xz"), root)?;
    let node = Node::new(root, "restored")?;
    let verify = cluster::Program::new(cluster::mesh(), "backup verify -o json").arg(&file);
    let summary: Value = serde_json::from_str(&verify.run()?.prints(&[])?)?;
    ensure!(summary["objects"].as_u64() >= Some(listed(dir, root)?.len() as u64), "{summary:#}");
    node.command("restore --name restored").arg(&file).run()?.prints(&["is now the only member of its cluster"])?;
    holds_all(dir, root, node)
}

/// Starts the node and checks that every listed object exists.
fn holds_all(dir: &Path, root: &Path, mut node: Node) -> Result<()> {
    let output = node.start(Launch::Up)?;
    ensure!(output.contains("restarted as a member"), "{output}");
    node.ready()?;
    let config = root.join(format!("{}.kubeconfig", node.name));
    let text =
        node.command(&format!("kubeconfig --server https://{}", node.ports.api)).run()?.prints(&["kind: Config"])?;
    std::fs::write(&config, text)?;
    let kubectl = Kubectl::new(&clients()[clients().len() - 1], root, config);
    let expected = listed(dir, root)?;
    let mut kinds: Vec<_> = expected.iter().filter_map(|object| object["kind"].as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let list = format!("get {} --all-namespaces -o json", kinds.join(","));
    let found = eventually("all kinds", LIMIT, || {
        let found: Value = serde_json::from_str(&kubectl.prints(&list, "", &[])?)?;
        Ok(found["items"].as_array().context("no list")?.clone())
    })?;
    let missing: Vec<_> = expected.iter().filter_map(|object| broken(object, &found)).collect();
    ensure!(missing.is_empty(), "{} of {} objects: {missing:#?}", missing.len(), expected.len());
    node.stop()
}

/// Describes how an object differs from its recorded state, if it does.
fn broken(object: &Value, found: &[Value]) -> Option<String> {
    let label = format!("{} {}/{}", object["kind"], object["namespace"], object["name"]);
    let Some(now) = found.iter().find(|now| now["metadata"]["uid"] == object["uid"]) else {
        return Some(format!("{label} is missing"));
    };
    let content = CONTENTS.iter().map(|field| &now[field]).find(|content| !content.is_null()).unwrap_or(&Value::Null);
    (!within(&object["content"], content)).then(|| format!("{label} was {}, is {content}", object["content"]))
}

/// Returns whether `new` contains everything in `old`. It may have more fields.
fn within(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            old.iter().all(|(name, value)| new.get(name).is_some_and(|now| within(value, now)))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| within(old, new))
        }
        _ => old == new,
    }
}

/// Returns the objects that the fixture must contain.
fn listed(dir: &Path, root: &Path) -> Result<Vec<Value>> {
    let path = unpack(&dir.join("objects.json.xz"), root)?;
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

fn unpack(file: &Path, into: &Path) -> Result<PathBuf> {
    let to = into.join(file.file_stem().context("the file has no name")?);
    let unpacked = Command::new("xz").arg("-dc").arg(file).stdout(File::create(&to)?).status()?;
    ensure!(unpacked.success(), "xz could not unpack {}", file.display());
    Ok(to)
}
