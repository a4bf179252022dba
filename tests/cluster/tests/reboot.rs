//! Tests that a worker and a voter serve their applications again after a power cut without a quorum in reach.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use cluster::{Direction, Program, Sandbox, eventually, mesh, step};

const APPS: &str = include_str!("reboot/apps.yaml");

const LIMIT: Duration = Duration::from_secs(120);

const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// A failed token request is repeated within 10 s.
const TOKEN_LIMIT: Duration = Duration::from_secs(30);

/// The data plane saves a change within 2 s, so an older state file is complete.
const SAVED_AFTER: Duration = Duration::from_secs(4);

#[test]
fn node_serves_alone_after_a_power_cut() -> Result<()> {
    // Three voters and two standbys leave one worker.
    let config = tempfile::NamedTempFile::new()?;
    fs::write(&config, "maxVoters: 3")?;
    let flags = format!("--nodes 6 --disks --dual-stack --config {}", config.path().display());
    let sandbox = Sandbox::start_as(mesh(), "reboot", &flags)?;

    for role in ["worker", "voter"] {
        let node = &eventually(role, LIMIT, || node_with_role(&sandbox, role))?;
        let others: Vec<String> = sandbox.names().into_iter().filter(|name| name != node).collect();
        let kubectl = sandbox.newest(&others[0]);

        let mut page = String::new();
        step(&format!("applications run on a {role}"), || {
            kubectl.prints(&format!("create namespace {node}"), "", &[])?;
            kubectl.becomes(&format!("-n {node} get serviceaccounts"), &["default"], LIMIT)?;
            kubectl.prints(&format!("-n {node} apply -f -"), &APPS.replace("NODE", node), &[])?;

            page = serves(&sandbox, node, node, "/", "boot, boot, secret config port=80")?;
            let uid = kubectl.prints(&format!("-n {node} get pod db -o jsonpath={{.metadata.uid}}"), "", &[])?;
            damage_saved_token(&sandbox.node_dir(node).join("data/pods").join(uid))?;
            eventually("the state is saved", LIMIT, || is_saved(&sandbox, node))
        });

        let page = page.trim().replace("boot,", "boot,boot,");
        step("they return after a power cut in isolation, with their token, volume and policy", || {
            sandbox.cut(node, &others, Direction::Both)?;
            sandbox.chaos(&format!("power-cut {node}"))?;
            sandbox.chaos(&format!("heal {node}"))?;

            serves(&sandbox, node, node, "/", &page)?;
            let denied = request(&sandbox, node, node, "/db")?;
            ensure!(!denied.contains("404"), "the ingress reached the isolated pod: {denied}");
            Ok(())
        });

        step("the endpoints follow the pod's readiness", || {
            serves(&sandbox, node, node, "/cgi-bin/fail", "removed")?;
            serves(&sandbox, node, node, "/", "status=503").map(drop)
        });

        step("the cluster catches up when the line returns", || {
            sandbox.heal()?;
            kubectl.becomes(&format!("-n {node} exec web -- touch /www/ready"), &[], LIMIT)?;
            kubectl.becomes(&format!("-n {node} exec db -- test -s {TOKEN}"), &[], TOKEN_LIMIT)?;

            serves(&sandbox, node, node, "/", &page)?;
            serves(&sandbox, &others[0], node, "/", &page).map(drop)
        });
    }

    Ok(())
}

fn node_with_role(sandbox: &Sandbox, role: &str) -> Result<String> {
    let status = sandbox.on("node-1", "status").run()?.stdout;
    let row = status.lines().find(|row| row.starts_with("node-") && row.contains(role));

    row.and_then(|row| row.split_whitespace().next()).map(str::to_owned).with_context(|| status.clone())
}

/// Makes a pod come back with an empty token that is not yet due for renewal.
fn damage_saved_token(pod_dir: &Path) -> Result<()> {
    let mut paths = fs::read_dir(pod_dir)?.flatten().map(|entry| entry.path());
    let saved = paths.find(|path| path.extension() == Some("sealed".as_ref())).context("no token is saved")?;

    fs::File::create(saved)?.sync_all()?;
    Ok(fs::File::open(pod_dir.join("tokens.json"))?.sync_all()?)
}

fn is_saved(sandbox: &Sandbox, node: &str) -> Result<()> {
    let saved_at = fs::metadata(sandbox.node_dir(node).join("data/dataplane.state"))?.modified()?;

    ensure!(SystemTime::now().duration_since(saved_at)? > SAVED_AFTER, "it is still changing");
    Ok(())
}

/// Requests a path of `owner`'s Ingress from the proxy on `via`. Returns the body and the status.
fn request(sandbox: &Sandbox, via: &str, owner: &str, path: &str) -> Result<String> {
    let address = sandbox.access(via)?.server.ip();
    let arguments = format!("-s -m 3 --noproxy * -w status=%{{http_code}} -H Host:{owner}.test http://{address}{path}");

    Ok(Program::new(Path::new("curl"), &arguments).run()?.stdout)
}

fn serves(sandbox: &Sandbox, via: &str, owner: &str, path: &str, expected: &str) -> Result<String> {
    eventually(&format!("{via} responds with {expected:?}"), LIMIT, || {
        let response = request(sandbox, via, owner, path)?;
        ensure!(response.contains(expected), "the response was {response:?}");
        Ok(response)
    })
}
