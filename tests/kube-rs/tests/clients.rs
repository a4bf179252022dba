//! Tests kube-rs as controllers use it: watcher, reflector, controller, finalizer and streams. The kubectl and Python
//! client tests are in `tests/cluster`.

#[path = "clients/controller.rs"]
mod controller;
#[path = "clients/operator.rs"]
mod operator;
#[path = "clients/pods.rs"]
mod pods;
#[path = "clients/watching.rs"]
mod watching;

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster::{Sandbox, step};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use tokio::time::timeout;

/// How long a step may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// Runs an async step with a timeout.
fn run(runtime: &tokio::runtime::Runtime, step: impl Future<Output = Result<()>>) -> Result<()> {
    runtime.block_on(async { timeout(LIMIT, step).await.context("the step timed out")? })
}

async fn client(sandbox: &Sandbox) -> Result<Client> {
    let kubeconfig = Kubeconfig::from_yaml(&sandbox.dev("kubeconfig node-1")?)?;
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    Ok(Client::try_from(config)?)
}

#[test]
fn kube_rs_works() {
    let sandbox = Sandbox::start("kube-rs", 1).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(client(&sandbox)).unwrap();

    step("a watcher yields all objects, paged or streamed, and then each change", || {
        run(&runtime, watching::watched(&client))
    });
    step("a metadata watcher sees only metadata", || run(&runtime, watching::metadata(&client)));
    step("a reflector's store matches the API", || run(&runtime, watching::reflected(&client)));
    step("a controller creates and repairs an owned object, and cleans up with its finalizer", || {
        run(&runtime, controller::reconciles(&client))
    });
    step("an operator installs its CRD, wins the election, and cleans up", || run(&runtime, operator::works(&client)));
    step("a recorder's Events become a series", || run(&runtime, controller::events(&client)));
    step("exec, logs, port-forward and eviction of a pod", || run(&runtime, pods::streams(&client)));
    step("a deployment is scaled through its subresource", || run(&runtime, pods::scale(&client)));
    step("API errors are typed", || run(&runtime, watching::api_errors(&client)));
}
