//! `cargo xtask demo`: three local nodes run a Deployment and an app with a volume, and survive the loss of their leader.
//!
//! The arguments are the paths of `mesh` and of the example app. The nodes are a `mesh dev` cluster, and keep running
//! for the user to explore.

mod api;
mod calls;
mod images;
mod nodes;
mod notes;
mod progress;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use api::Api;
use cluster::{Sandbox, use_binary};
use nodes::NODES;
use progress::Progress;

const MANIFEST: &str = include_str!("../../../../examples/hello/hello.yaml");

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [mesh, hello] = arguments.as_slice() else { bail!("run this with `cargo xtask demo`") };
    use_binary(mesh)?;

    let sandbox = Sandbox::named(nodes::NAME)?.keep();
    let progress = Progress::start();

    progress.step("Remove any previous demo", || nodes::down(&sandbox))?;
    progress.verbose_step("Start three nodes", nodes::up)?;
    progress.step("Build the example image and import it on every node", || images::import(hello, &sandbox))?;
    progress.step("Wait until all three nodes vote", || nodes::wait_for_voters(&sandbox))?;

    let leader = sandbox.leader(NODES[0])?;
    let survivor = NODES.into_iter().find(|node| *node != leader).context("there is no other node")?;
    let api = Api::of(&sandbox, survivor)?;

    progress.step("Deploy examples/hello", || deploy(&api))?;
    progress.step(&format!("Start a client pod on {survivor}"), || calls::start_caller(&api, survivor))?;
    progress.step("Call the Service by cluster IP, DNS name and NodePort", || calls::every_way(&sandbox, &api))?;

    progress.step(&format!("Start an app with a volume on {leader}"), || notes::deploy(&api, &leader))?;
    progress.step("Save a note, and wait until it is replicated", || notes::save(&sandbox, &api))?;

    let killed = Instant::now();
    progress.step(&format!("Power off the leader, {leader}"), || nodes::kill(&sandbox, &leader))?;
    progress.step("Check that the API still accepts writes", || write(&api, killed))?;
    progress.step("Check that the Service still responds", || calls::settle(&api, killed, 2))?;
    progress.step("Wait for the volume to fail over, which is set to 30 s", || notes::read(&api, killed))?;

    progress.step(&format!("Restart {leader}"), || nodes::start(&sandbox, &leader))?;
    progress.step("Wait until three pods respond again", || calls::settle(&api, Instant::now(), 3))?;
    progress
        .step("Call the Service again by cluster IP, DNS name and NodePort", || calls::every_way(&sandbox, &api))?;

    println!("\nDone in {:.1} s.", progress.seconds());
    print_next_steps(mesh, &api);
    Ok(())
}

fn deploy(api: &Api) -> Result<String> {
    api.create_all(MANIFEST)?;

    let nodes = api.wait_for_pods("hello", 3)?;
    Ok(format!("ready pods on {}", nodes.join(", ")))
}

fn write(api: &Api, killed: Instant) -> Result<String> {
    api.create("/api/v1/namespaces/hello/configmaps", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: after}")?;
    Ok(format!("a write succeeded {:.1} s after the power-off", killed.elapsed().as_secs_f32()))
}

fn print_next_steps(mesh: &Path, api: &Api) {
    let sudo = if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
    let mesh = format!("{sudo}{}", mesh.display());
    let name = nodes::NAME;

    println!("The nodes are still running, and the app is at http://{}:{}/. Try:\n", api.address(), calls::NODE_PORT);
    println!("  {mesh} dev status --name {name}");
    println!("  {mesh} chaos kill node-3 --for 30s --name {name}");
    println!("\nIf you have kubectl:\n");
    println!("  {mesh} dev kubeconfig --name {name} > kubeconfig");
    println!("  kubectl --kubeconfig kubeconfig get pods -A -o wide");
    println!("\nTo stop the nodes and remove their data:\n\n  cargo xtask demo --down");
}
