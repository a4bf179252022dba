//! Tests that every command supports `-o json`: stdout is one JSON value and all other output goes to stderr.
//! `crates/mesh` checks that each command has the flag. Exit codes must match the CLI reference.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Program, ProgramOutput, mesh, step};
use serde_json::Value;

/// Commands for one of three nodes, by index, each with a field of its output. The order matters, because later ones
/// dismantle the cluster.
const COMMANDS: &[(usize, &str, &str)] = &[
    (0, "status", "/problems"),
    (0, "check", "/0/state"),
    (0, "check --pre --no-pods", "/0/state"),
    (0, "token create --ttl 1h", "/token"),
    (0, "token list", "/0/id"),
    (0, "pod-range add 10.200.0.0/16", "/range"),
    (0, "pod-range list", "/1/range"),
    (0, "kubeconfig", "/clusters/1/cluster/server"),
    (0, "kubeconfig --user ann", "/users/0/user/client-key-data"),
    (0, "ui", "/address"),
    (0, "revoke ann", "/users/0"),
    (0, "snapshot", "/entry"),
    (0, "ping n2 --count 1", "/control/sent"),
    (0, "rotate begin", "/begun"),
    (0, "rotate status", ""),
    (0, "rotate finish --force", "/finished"),
    (0, "upgrade --run true", "/release"),
    (0, "leader move", "/leader"),
    (0, "remove n3 --force", "/id"),
    (1, "leave --no-drain", "/name"),
    (0, "down", "/name"),
    (0, "recover --yes-lose-data", "/revision"),
    (0, "uninstall --yes", "/removed/0/what"),
];

/// The exit codes in the CLI reference.
const CODES: &[(&str, i32)] =
    &[("--version", 0), ("--help", 0), ("status --data-dir /none/such", 1), ("status --no-such-flag", 2), ("", 2)];

/// Parses stdout as one JSON value, even if the command reported a problem.
fn value(ended: &ProgramOutput) -> Result<Value> {
    serde_json::from_str(&ended.stdout).with_context(|| format!("invalid JSON: {ended}"))
}

fn backups(cluster: &Cluster, dir: &Path) -> Result<()> {
    let file = dir.join("one.backup");
    cluster.nodes[0].command("backup").arg("--output").arg(&file).run()?.prints(&[])?;
    let verified = Program::new(mesh(), "backup verify -o json").arg(&file).run()?;
    ensure!(value(&verified)?["objects"].is_u64(), "no objects");
    let restore = Program::new(mesh(), "restore -o json --name r --no-pods").arg(&file).arg("--data-dir");
    ensure!(value(&restore.arg(dir.join("restored")).run()?)?["name"].is_string(), "no name");
    Ok(())
}

#[test]
fn commands_support_json_output() {
    let cluster = Cluster::start(3).unwrap();
    let dir = tempfile::tempdir().unwrap();

    step("backups", || backups(&cluster, dir.path()));
    for (node, command, field) in COMMANDS {
        step(command, || {
            let ended = cluster.nodes[*node].command(&format!("{command} -o json")).run()?;
            let found = value(&ended)?;
            ensure!(found.pointer(field).is_some(), "{field} is missing: {found}");
            Ok(())
        });
    }
}

#[test]
fn exit_codes_match_documentation() {
    for (line, code) in CODES {
        let ended = Program::new(mesh(), line).run().unwrap();
        assert_eq!(ended.code, Some(*code), "mesh {line}: {ended}");
    }
}
