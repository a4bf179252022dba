//! Runs the commands of the introductory Kubernetes guides with the oldest and newest kubectl, and checks the list of
//! commands on the API coverage page.

mod rows;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Sandbox, clients, step};

/// The number of topics after which a web server and a client exist.
const SERVED: usize = 2;

/// The timeout for one response on a busy machine.
const LIMIT: Duration = Duration::from_secs(20);

#[test]
fn guides_work_as_written() {
    let sandbox = Sandbox::start("tutorial", 2).unwrap();

    for client in clients() {
        let kubectl = sandbox.kubectl(client, "node-2");
        let namespace = &*format!("t{}", client.minor);
        for (at, (name, rows)) in rows::TOPICS.iter().enumerate() {
            if at == SERVED {
                step("port-forward to a pod, a deployment, a Service", || forward(&kubectl, namespace));
                step("proxy", || proxy(&kubectl, namespace));
                step("cp in both directions", || copy(&kubectl, namespace, sandbox.root()));
                step("diff, kustomize, a context with a namespace", || files(&kubectl, namespace, sandbox.root()));
            }
            step(name, || rows.iter().try_for_each(|row| row.run(&kubectl, namespace)));
        }
    }
    step("kubectl explain covers every field of every kind", || explain(&sandbox.newest("node-1")));
}

fn forward(kubectl: &Kubectl, namespace: &str) -> Result<()> {
    let pod = kubectl.prints(&format!("get -n {namespace} pods -l app=web -o name"), "", &["pod/"])?;
    let pod = pod.lines().next().context("no pod")?;
    for target in [format!("{pod} :8080"), "deployment/web :8080".into(), "service/web :80".into()] {
        let forwarding = kubectl.follow(&format!("port-forward -n {namespace} {target}"))?;
        let banner = forwarding.wait_for_line("Forwarding from 127.0.0.1:")?;
        let port = banner
            .split(&[':', ' '][..])
            .find_map(|word| word.parse::<u16>().ok())
            .context("kubectl port-forward printed no port")?;
        for _ in 0..2 {
            let response = http_get(port, "/").with_context(|| target.clone())?;
            ensure!(response.contains("web-"), "{target}: {response}");
        }
    }
    Ok(())
}

fn proxy(kubectl: &Kubectl, namespace: &str) -> Result<()> {
    let proxy = kubectl.follow("proxy --port=0")?;
    let banner = proxy.wait_for_line("Starting to serve on")?;
    let port =
        banner.rsplit(':').next().and_then(|port| port.trim().parse().ok()).context("kubectl proxy printed no port")?;
    let response = http_get(port, &format!("/api/v1/namespaces/{namespace}/pods/client"))?;
    ensure!(response.contains("\"name\":\"client\"") || response.contains("\"name\": \"client\""), "{response}");
    Ok(())
}

/// Sends a plain HTTP request to localhost.
fn http_get(port: u16, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn copy(kubectl: &Kubectl, namespace: &str, root: &Path) -> Result<()> {
    let there = root.join(format!("{namespace}-there"));
    let back = root.join(format!("{namespace}-back"));
    let bytes: Vec<u8> = (0..3_000_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fs::write(&there, &bytes)?;
    kubectl.prints(&format!("cp {} {namespace}/client:/tmp/copied", there.display()), "", &[])?;
    kubectl.prints(&format!("cp {namespace}/client:/tmp/copied {}", back.display()), "", &[])?;
    ensure!(fs::read(&back)? == bytes, "the copied file differs");
    Ok(())
}

fn files(kubectl: &Kubectl, namespace: &str, root: &Path) -> Result<()> {
    let dir = root.join(format!("{namespace}-kustomize"));
    fs::create_dir_all(&dir)?;
    let kustomization =
        format!("namespace: {namespace}\nnamePrefix: k-\nconfigMapGenerator:\n- name: made\n  literals: [a=b]\n");
    fs::write(dir.join("kustomization.yaml"), kustomization)?;
    kubectl.prints(&format!("kustomize {}", dir.display()), "", &["kind: ConfigMap", "name: k-made-"])?;
    // Exit code 1 means that there are differences.
    let diff = kubectl.run(&format!("diff -k {}", dir.display()), "")?;
    ensure!(diff.code == Some(1), "diff of an object that does not exist: {diff:?}");
    kubectl.prints(&format!("apply -k {}", dir.display()), "", &["configmap/k-made-", "created"])?;
    kubectl.prints(&format!("diff -k {}", dir.display()), "", &[])?;
    kubectl.prints(&format!("config set-context --current --namespace={namespace}"), "", &["modified"])?;
    kubectl.prints("get pods -o name", "", &["pod/client"])?;
    kubectl.prints("config set-context --current --namespace=default", "", &["modified"])?;
    Ok(())
}

fn explain(kubectl: &Kubectl) -> Result<()> {
    let kinds = kubectl.prints("api-resources --no-headers", "", &["pods", "deployments"])?;
    for line in kinds.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [name, .., version, _, _] = columns.as_slice() else { continue };
        // Resource metrics are read-only and have no schema.
        if version.starts_with("metrics.k8s.io/") {
            continue;
        }
        let command = format!("explain {name} --recursive --api-version={version}");
        kubectl.prints(&command, "", &["KIND:", "VERSION:", "metadata"])?;
    }
    Ok(())
}

/// Returns the commands on the API coverage page, each with its status.
fn documented() -> Vec<(String, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/api-coverage.md");
    let text = fs::read_to_string(path).expect("docs/internals/api-coverage.md");
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `kubectl "));
    rows.filter_map(|row| row.split_once("` | ")).map(|(one, two)| (one.into(), two.into())).collect()
}

fn sources() -> String {
    let mut dirs = vec![PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests")];
    let mut all = String::new();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("tests").map(Result::unwrap) {
            match entry.path() {
                path if path.is_dir() => dirs.push(path),
                path => all.push_str(&fs::read_to_string(path).unwrap_or_default()),
            }
        }
    }
    all
}

#[test]
fn supported_commands_are_tested() {
    let sources = sources();
    for (command, state) in documented() {
        let run = sources.contains(&format!("\"{command} ")) || sources.contains(&format!("\"{command}\""));
        assert!(run || !state.starts_with("works"), "`{command}` is documented as working, but no test runs it");
    }
}

#[test]
fn every_kubectl_command_is_documented() {
    let documented = documented();
    let documented: BTreeSet<&str> = documented.iter().filter_map(|(command, _)| command.split(' ').next()).collect();

    let root = tempfile::tempdir().unwrap();
    let kubectl = Kubectl::new(&clients()[clients().len() - 1], root.path(), root.path().join("none"));
    let help = kubectl.prints("help", "", &["Basic Commands"]).unwrap();
    let commands = built_in_commands(&help);

    let missing: Vec<_> = commands.difference(&documented).filter(|name| **name != "kubectl").collect();
    assert!(commands.len() > 30 && missing.is_empty(), "the API coverage page does not list {missing:?}");
}

#[test]
fn plugins_are_not_built_in_commands() {
    let help = "Settings Commands:\n  first   One command\n\n\
                Subcommands provided by plugins:\n  convert   The command convert is a plugin\n\n\
                Other Commands:\n  second   Another command\n";

    assert_eq!(built_in_commands(help), BTreeSet::from(["first", "second"]));
}

/// Returns the commands in the output of `kubectl help`, except for the plugins that kubectl found on the `PATH`.
fn built_in_commands(help: &str) -> BTreeSet<&str> {
    let sections = help.split("\n\n").filter(|section| !section.starts_with("Subcommands provided by plugins:"));
    let entries = sections.flat_map(str::lines).filter(|line| line.starts_with("  ") && !line.starts_with("   "));

    entries.filter_map(|line| line.split_whitespace().next()).collect()
}
