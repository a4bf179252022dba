//! `mesh dev up|status|kubeconfig|kill|start|stop|down`.

pub(crate) mod flags;

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use admin_protocol::Request;
use admin_protocol::status::Status;
use anyhow::{Context, Result, anyhow, ensure};
use api_json::{Value, json};
use cli_common::text::{Output, table};
use tokio::time::sleep;

use self::flags::DevCommand;
use crate::chaos;
use crate::dev::{Component, Node, Sandbox, gateway, visibility};

/// How long a node may take to become ready on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node may take to return its status. A paused node never responds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check that a starting node has not exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to exit after it has dropped a request.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the host may take to connect to a node that is ready.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The port of every node's API.
const API_PORT: u16 = 6443;

/// How many log lines to show when a node fails to start.
const SHOWN_LINES: usize = 12;

/// Runs a `mesh dev` subcommand.
pub async fn run(command: DevCommand) -> Result<()> {
    match command {
        DevCommand::Up { nodes, sites, config, dual_stack, disks, name } => {
            visibility::ensure_cgroups()?;
            let sandbox = Sandbox::make(&name.name, nodes, dual_stack, sites.into())?;
            if disks {
                sandbox.enable_disks()?;
            }
            if let Some(config) = config {
                sandbox.set_config(&config)?;
            }

            up(&sandbox, name.output).await
        }
        DevCommand::Status { name } => status(&Sandbox::open(&name.name)?, name.output).await,
        DevCommand::Kubeconfig { node, name } => {
            name.output.print_kubeconfig(&kubeconfig(&Sandbox::open(&name.name)?, node.as_deref()).await?)
        }
        DevCommand::Kill { node, only, name } => kill(Sandbox::open(&name.name)?.node(&node)?, only, name.output),
        DevCommand::Start { node, name } => {
            let sandbox = Sandbox::open(&name.name)?;
            visibility::ensure_cgroups()?;
            ensure!(sandbox.is_wired(), stopped_message(&sandbox));
            start(&sandbox, sandbox.node(&node)?, name.output).await
        }
        DevCommand::Stop { name } => stop(&Sandbox::open(&name.name)?, name.output),
        DevCommand::Gateway { name } => gateway::run(&name).await,
        DevCommand::Down { all, name } => down(&if all { Sandbox::all()? } else { vec![name.name] }, name.output),
    }
}

/// Starts every node, joins those that are not members yet, waits until all are ready, and writes the kubeconfig.
async fn up(sandbox: &Sandbox, output: Output) -> Result<()> {
    let started = Instant::now();
    sandbox.wire()?;
    chaos::delay_sites(sandbox)?;

    // All members start before any is awaited, because each may need the others for a quorum.
    let members: Vec<Node<'_>> = sandbox.nodes().filter(Node::is_member).collect();
    members.iter().try_for_each(|member| member.start(None))?;

    let entry = members.first().copied().or(sandbox.nodes().next()).context("the cluster has no nodes")?;
    if members.is_empty() {
        entry.start(None)?;
        wait_until_ready(entry).await?;
        print_step("node-1 created the cluster", started);
    }

    let line = join_line(sandbox, entry).await?;
    for node in sandbox.nodes().filter(|node| !node.is_member()) {
        node.start(Some(&join_through(entry, node, &line)))?;
    }

    for node in sandbox.nodes() {
        if let Err(error) = wait_until_ready(node).await {
            // This node may only lack the quorum of others that could not start.
            sandbox.nodes().try_for_each(ensure_running)?;
            return Err(error);
        }

        let site = node.site().map(|site| format!(" in site {}", site.name)).unwrap_or_default();
        print_step(&format!("{} is ready at {}{site}", node.name(), node.address()), started);
    }

    warn_if_unreachable(entry);
    sandbox.save_kubeconfig(&kubeconfig(sandbox, None).await?)?;
    let nodes = sandbox.nodes().map(describe);
    let json = json!({ "name": sandbox.name, "nodes": nodes.collect::<Vec<_>>(), "kubeconfig": sandbox.kubeconfig() });
    output.print(&json, format_args!("\n  export KUBECONFIG={}", sandbox.kubeconfig().display()))
}

/// Warns if the host cannot connect to a node, because kubectl would only time out.
fn warn_if_unreachable(node: Node<'_>) {
    let address = SocketAddr::from((node.address(), API_PORT));
    match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
        Ok(_) => {}
        // The node has responded, and its configuration names another port.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
        Err(error) => eprintln!(
            "warning: this machine cannot connect to {address}: {error}. If a VPN or firewall blocks local networks, \
             allow connections to the nodes' subnet"
        ),
    }
}

fn stopped_message(sandbox: &Sandbox) -> String {
    format!("{0} is stopped: start it with `mesh dev up --name {0}`", sandbox.name)
}

/// Returns a node's name, site and addresses.
fn describe(node: Node<'_>) -> Value {
    let mut json = json!({ "name": node.name(), "address": node.address() });
    if let Some(site) = node.site() {
        json["site"] = site.name.into();
        json["localAddress"] = json!(node.local_address());
        json["publicAddress"] = json!(node.public_address());
    }
    json
}

/// Points a `mesh join` command line at the first node, if the sandbox has sites. The voter that created the token may
/// be unreachable from other sites.
fn join_through(first: Node<'_>, node: Node<'_>, line: &str) -> String {
    match line.split_once(" --token ").filter(|_| node.site().is_some()) {
        Some((_, token)) => format!("mesh join {}:7443 --token {token}", node.address_of(&first)),
        None => line.to_owned(),
    }
}

/// Returns a `mesh join` command line, or an empty string if every node is already a member.
async fn join_line(sandbox: &Sandbox, first: Node<'_>) -> Result<String> {
    if sandbox.nodes().all(|node| node.is_member()) {
        return Ok(String::new());
    }
    wait_until_ready(first).await?;

    let request = Request::CreateToken { ttl_seconds: READY_TIMEOUT.as_secs().try_into()?, once: false };
    let mut last_error = anyhow!("{} has no members", sandbox.name);
    // The first node may not reach a voter yet.
    for node in sandbox.nodes().filter(Node::is_member) {
        match admin_socket::call(&node.data_dir(), &request).await {
            Ok(line) => return Ok(line),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn wait_until_ready(node: Node<'_>) -> Result<Status> {
    let request = Request::Status { wait_seconds: Some(READY_TIMEOUT.as_secs()) };
    let data_dir = node.data_dir();
    let status: Result<Status> = tokio::select! {
        status = admin_socket::call_when_running(&data_dir, &request, READY_TIMEOUT) => status,
        error = wait_for_exit(node) => return Err(error),
    };

    let outcome = match status {
        Ok(Status { why_not_ready: Some(why), .. }) => Err(anyhow!(why)),
        Ok(status) => Ok(status),
        // A node that is exiting closes the connection before it logs the reason.
        Err(error) => match tokio::time::timeout(EXIT_TIMEOUT, wait_for_exit(node)).await {
            Ok(exit) => return Err(exit),
            Err(_) => Err(error),
        },
    };
    outcome.with_context(|| format!("{} is not ready; its log ends with:\n{}", node.name(), log_tail(node)))
}

async fn wait_for_exit(node: Node<'_>) -> anyhow::Error {
    loop {
        sleep(EXIT_POLL_INTERVAL).await;
        if let Err(error) = ensure_running(node) {
            return error;
        }
    }
}

fn ensure_running(node: Node<'_>) -> Result<()> {
    let is_running = node.process(Component::Mesh)?.is_some();
    ensure!(is_running, "mesh exited on {}; its log ends with:\n{}", node.name(), log_tail(node));
    Ok(())
}

fn log_tail(node: Node<'_>) -> String {
    let text = fs::read_to_string(node.log("mesh")).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n")
}

fn print_step(step: &str, started: Instant) {
    eprintln!("  [x] {step} ({:.1} s)", started.elapsed().as_secs_f32());
}

async fn status(sandbox: &Sandbox, output: Output) -> Result<()> {
    let mut rows = Vec::new();
    for node in sandbox.nodes() {
        let mut row = describe(node);
        row["pids"] = process_ids(node)?;
        row["state"] = state_of(node).await.into();
        rows.push(row);
    }

    let gateway = gateway::process(sandbox);
    if !sandbox.is_wired() {
        eprintln!("{}", stopped_message(sandbox));
    } else if gateway.is_none() {
        let command = format!("mesh dev up --name {}", sandbox.name);
        eprintln!("warning: the nodes' gateway to other networks is not running: start it with `{command}`");
    }

    if output == Output::Json {
        let json = json!({ "name": sandbox.name, "nodes": rows, "gatewayPid": gateway });
        println!("{}", serde_json::to_string_pretty(&json)?);
        return Ok(());
    }

    let mut columns = vec![("NAME", "/name"), ("ADDRESS", "/address")];
    if !sandbox.topology.is_empty() {
        columns.extend([("SITE", "/site"), ("LOCAL-IP", "/localAddress"), ("PUBLIC-IP", "/publicAddress")]);
    }
    columns.extend([("MESH", "/pids/mesh"), ("DATAPLANE", "/pids/dataplane"), ("CONTAINERD", "/pids/containerd")]);
    columns.push(("STATE", "/state"));

    let cell = |row: &Value, field: &str| match row.pointer(field) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(pid)) => pid.to_string(),
        _ => "-".into(),
    };
    let rows = rows.iter().map(|row| columns.iter().map(|(_, field)| cell(row, field)).collect());
    println!("{}", table(&columns.iter().map(|(header, _)| *header).collect::<Vec<_>>(), rows));
    println!("\n  export KUBECONFIG={}", sandbox.kubeconfig().display());
    Ok(())
}

/// Returns the process ID of each component, or null if it is not running.
fn process_ids(node: Node<'_>) -> Result<Value> {
    let mut ids = api_json::Map::new();
    for component in Component::ALL {
        ids.insert(component.name(), node.process(component)?.into());
    }
    Ok(Value::Object(ids))
}

async fn state_of(node: Node<'_>) -> String {
    let request = Request::Status { wait_seconds: None };
    match admin_socket::call_with_timeout::<Status>(&node.data_dir(), &request, STATUS_TIMEOUT).await {
        Ok(Status { why_not_ready: Some(why), .. }) => format!("not ready: {why}"),
        Ok(_) => "ready".into(),
        Err(_) if node.process(Component::Mesh).is_ok_and(|pid| pid.is_some()) => "not responding".into(),
        Err(_) => "down".into(),
    }
}

/// Returns a kubeconfig that points at `node`, or else at the first running node.
async fn kubeconfig(sandbox: &Sandbox, node: Option<&str>) -> Result<String> {
    let nodes: Vec<Node<'_>> = match node {
        Some(name) => vec![sandbox.node(name)?],
        None => sandbox.nodes().collect(),
    };

    let mut last_error = anyhow!("{} has no nodes", sandbox.name);
    for node in &nodes {
        // Any voter can issue the kubeconfig. The server URL still points at the requested node.
        for issuer in std::iter::once(*node).chain(sandbox.nodes()) {
            let server = Some(format!("https://{}:{API_PORT}", node.address()));
            if node.process(Component::Mesh)?.is_none() {
                let command = format!("mesh dev start {} --name {}", node.name(), sandbox.name);
                last_error = anyhow!("{} is not running: start it with `{command}`", node.name());
                break;
            }

            match admin_socket::call::<String>(&issuer.data_dir(), &Request::Kubeconfig { server }).await {
                // The serving certificate does not list the address at which the host reaches a node behind a router.
                Ok(text) if node.site().is_some() => {
                    return Ok(text.replace("    server: ", "    tls-server-name: kubernetes\n    server: "));
                }
                Ok(text) => return Ok(text),
                Err(error) => last_error = error,
            }
        }
    }
    Err(last_error)
}

fn kill(node: Node<'_>, only: Option<Component>, output: Output) -> Result<()> {
    let killed = match only {
        Some(component) => node.kill(component)?,
        None => node.kill_all()?,
    };

    let json = json!({ "name": node.name(), "killed": killed });
    output.print(&json, format_args!("{}: {killed} processes killed", node.name()))
}

async fn start(sandbox: &Sandbox, node: Node<'_>, output: Output) -> Result<()> {
    let started = Instant::now();
    // A node that has left joins again. On its own, it would create a second cluster.
    match sandbox.nodes().find(Node::is_member).filter(|_| !node.is_member()) {
        Some(entry) => node.start(Some(&join_through(entry, node, &join_line(sandbox, entry).await?)))?,
        None => node.start(None)?,
    }
    ensure_running(node)?;

    let can_be_ready = is_majority_running(sandbox)?;
    let state = if can_be_ready {
        wait_until_ready(node).await?;
        "is ready"
    } else {
        "is running and waiting for a quorum, because most nodes are down"
    };

    let message = format!("{} {state} ({}, {:.1} s)", node.name(), node.address(), started.elapsed().as_secs_f32());
    output.print(&json!({ "name": node.name(), "address": node.address(), "ready": can_be_ready }), message)
}

/// Returns whether more than half of the members are running. Otherwise there may be no quorum, and no node becomes
/// ready.
fn is_majority_running(sandbox: &Sandbox) -> Result<bool> {
    let members: Vec<Node<'_>> = sandbox.nodes().filter(Node::is_member).collect();

    let mut running = 0;
    for member in &members {
        running += usize::from(member.process(Component::Mesh)?.is_some());
    }
    Ok(running * 2 > members.len())
}

fn stop(sandbox: &Sandbox, output: Output) -> Result<()> {
    let killed = sandbox.stop()?;
    output.print(&json!({ "name": sandbox.name, "killed": killed }), stopped_message(sandbox))
}

fn down(names: &[String], output: Output) -> Result<()> {
    let mut removed = Vec::new();
    let mut lines = Vec::new();

    for name in names {
        match Sandbox::remove_named(name)? {
            Some(killed) => {
                removed.push(json!({ "name": name, "killed": killed }));
                lines.push(format!("{name}: {killed} processes killed, all data removed"));
            }
            None => {
                // No advice: someone who repeats the command and follows it would delete another cluster.
                let others = Sandbox::list_names().map(|names| format!(" (other clusters: {names})"));
                lines.push(format!("{name}: no such cluster, so nothing was removed{}", others.unwrap_or_default()));
            }
        }
    }

    output.print(&removed, lines.join("\n"))
}
