//! `mesh test`: a throwaway API server with controllers, for the test suites of operators.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;

use anyhow::{Context, Result, anyhow, bail};
use api::kinds::service::SERVICE;
use apiserver::request::Change;
use clap::Args;
use net_cluster::socket::udp::register_fd;
use node_base::secrets::KubeconfigUser;
use rustix::process::{PidfdFlags, getppid, pidfd_open};
use supervisor::ActorSystem;
use tokio::io::Interest;
use tokio::signal::unix::{SignalKind, signal};

use crate::admin::credentials;
use crate::throwaway::{START_TIMEOUT, Throwaway};

/// The controller that creates the Service `default/kubernetes`. Upstream's API server does that, so test suites expect
/// the Service even without controllers.
const CLUSTER_SERVICES: &str = "cluster-services";

/// The options of `mesh test`.
#[derive(Debug, Args)]
pub(crate) struct TestArgs {
    /// Controllers to run, separated by commas. `*` stands for all, and a leading `-` turns one off, as in
    /// `*,-deployment,-scheduler`
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "*", allow_hyphen_values = true)]
    controllers: Vec<String>,
    /// Run this command with KUBECONFIG and USE_EXISTING_CLUSTER set instead of printing a kubeconfig, and exit with its
    /// status
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) fn run(args: &TestArgs) -> Result<()> {
    let disabled = disabled(&args.controllers)?;
    let runtime = std::sync::Arc::new(tokio::runtime::Builder::new_multi_thread().enable_all().build()?);
    let system = ActorSystem::open(&runtime)?;

    match runtime.block_on(serve(&system, disabled, &args.command))? {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

/// Returns the controllers that a list in the syntax of kube-controller-manager leaves off.
fn disabled(list: &[String]) -> Result<Vec<&'static str>> {
    let is_known = |name: &str| ["", "*"].contains(&name) || actors::controllers::names().any(|known| known == name);
    if let Some(unknown) = list.iter().find(|entry| !is_known(entry.trim_start_matches('-'))) {
        bail!(
            "--controllers: unknown controller {unknown:?} (expected {})",
            actors::controllers::names().collect::<Vec<_>>().join(", ")
        );
    }

    let has = |entry: &str| list.iter().any(|listed| listed == entry);
    let is_on_by_default = has("*") || list.iter().all(|entry| entry.starts_with('-'));
    Ok(actors::controllers::names()
        .filter(|name| has(&format!("-{name}")) || !(is_on_by_default || has(name) || *name == CLUSTER_SERVICES))
        .collect())
}

/// Returns the exit code.
async fn serve(system: &ActorSystem, disabled: Vec<&'static str>, command: &[OsString]) -> Result<i32> {
    // `PR_SET_PDEATHSIG` would fire when the parent's thread exits, and Go's threads come and go.
    let parent = getppid()
        .map(|parent| anyhow::Ok(register_fd(pidfd_open(parent, PidfdFlags::empty())?, Interest::READABLE)?))
        .transpose()?;

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;

    let has_api_service = !disabled.contains(&CLUSTER_SERVICES);
    let cluster = Throwaway::start(system, disabled).await?;
    let session = async {
        if has_api_service {
            let created = tokio::time::timeout(START_TIMEOUT, wait_for_api_service(&cluster)).await;
            created.context("the Service default/kubernetes was not created in time")??;
        }
        hand_over(&cluster, command).await
    };
    let orphaned = async {
        match &parent {
            Some(parent) => drop(parent.readable().await),
            None => std::future::pending().await,
        }
    };

    // Without a command, a signal is the normal way to stop.
    let interrupted_code = if command.is_empty() { 0 } else { 1 };
    let code = tokio::select! {
        code = session => code,
        error = cluster.node.broken() => Err(anyhow!(error)),
        () = orphaned => Ok(interrupted_code),
        _ = interrupt.recv() => Ok(interrupted_code),
        _ = terminate.recv() => Ok(interrupted_code),
        _ = hangup.recv() => Ok(interrupted_code),
    };
    cluster.stop().await.and(code)
}

/// Waits until the Service `default/kubernetes` exists.
async fn wait_for_api_service(cluster: &Throwaway) -> Result<()> {
    let client = actors::api::manifests::client(&cluster.server);
    let mut watch = client.watch(&SERVICE, "default", &[("fieldSelector", "metadata.name=kubernetes")]).await?;

    while let Some(changes) = watch.next().await {
        if changes.iter().any(|change| matches!(change, Change::Added(_))) {
            return Ok(());
        }
    }
    bail!("the API server stopped before the Service default/kubernetes was created")
}

/// Runs the command, or prints the kubeconfig and never returns.
async fn hand_over(cluster: &Throwaway, command: &[OsString]) -> Result<i32> {
    let kubeconfig = credentials::kubeconfig(&cluster.node, None, None, KubeconfigUser::administrator()).await?;
    let kubeconfig = kubeconfig.as_str().unwrap_or_default();
    let [program, arguments @ ..] = command else {
        std::io::stdout().write_all(kubeconfig.as_bytes()).and_then(|()| std::io::stdout().flush())?;
        // The end of the output signals that the cluster is ready.
        nix::unistd::dup2_stdout(std::fs::File::create("/dev/null")?)?;
        return std::future::pending().await;
    };

    let path = cluster.directory.path().join("kubeconfig");
    std::fs::write(&path, kubeconfig)?;

    let mut child = tokio::process::Command::new(program);
    child.args(arguments).env("KUBECONFIG", path).env("USE_EXISTING_CLUSTER", "true").kill_on_drop(true);
    let status = child.status().await.with_context(|| format!("failed to run {}", program.display()))?;
    // As in a shell, death by a signal is reported as 128 plus its number.
    Ok(status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_controllers() {
        let off = |list: &str| disabled(&list.split(',').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(off("*").unwrap(), [""; 0]);
        assert_eq!(off("*,-scheduler").unwrap(), ["scheduler"]);
        assert_eq!(off("-namespace").unwrap(), ["namespace"]);
        assert_eq!(off("namespace").unwrap().len() + 2, actors::controllers::names().count());
        assert!(!off("").unwrap().contains(&CLUSTER_SERVICES));
        assert_eq!(off("-cluster-services").unwrap(), [CLUSTER_SERVICES]);
        assert!(off("*,-gc").unwrap_err().to_string().contains("garbage-collector"));
    }
}
