//! The commands that need this machine or the code of a node, one per module. `kubectl-mesh` has the others.

mod check;
mod check_manifests;
mod completion;
pub(crate) mod dataplane;
mod down;
mod import;
mod join_token;
mod leave;
mod machine_state;
mod recover;
pub(crate) mod restore;
pub(crate) mod test;
pub(crate) mod uninstall;
mod up;
pub(crate) mod upgrade;
mod verify;

use std::sync::Arc;

use anyhow::Result;
use kubectl_mesh::command::backup;
use tokio::runtime::{Builder, Runtime};

use crate::cli::{BackupCommand, Cli, Command};

/// Runs the command.
pub(crate) fn run(cli: Cli) -> Result<()> {
    kubectl_mesh::local::register(&crate::admin::local::ThisMachine);

    match cli.command {
        Command::Up { service, output, node } => {
            crate::systemd::drop_in::update_if_service();
            up::up((service, output), &node)
        }
        Command::Join { addresses, token, token_file, replace, service, output, node } => {
            up::join(&addresses, (token.as_deref(), token_file.as_deref()), replace, (service, output), &node)
        }
        Command::Cluster(command) => cli_runtime()?.block_on(command.run()),
        Command::Import(args) => cli_runtime()?.block_on(import::run(args)),
        Command::Dev(dev) => cli_runtime()?.block_on(dev_cluster::run_dev(dev)),
        Command::Test(args) => test::run(&args),
        Command::Check { manifests: Some(path), output, .. } => check_manifests::run(&path, output),
        Command::Check { pre, api, output, node, .. } => cli_runtime()?.block_on(check::run(pre, api, output, &node)),
        Command::Chaos(chaos) => cli_runtime()?.block_on(dev_cluster::run_chaos(chaos)),
        Command::Down { output, here } => cli_runtime()?.block_on(down::run(output, here)),
        Command::Dataplane { takes_api: true, .. } => Ok(()),
        Command::Dataplane { here, by_node, chaos_hooks, packets, legacy_packets, .. } => {
            dataplane::run(here, by_node, chaos_hooks, dataplane::OverlayMode::choose(packets, legacy_packets)?)
        }
        Command::Recover { yes_lose_data, client_args } => recover::run(yes_lose_data, &client_args),
        Command::Backup { command: Some(BackupCommand::Verify { file, output }), .. } => verify::run(&file, output),
        Command::Backup { command: Some(BackupCommand::Cluster(command)), .. } => {
            cli_runtime()?.block_on(backup::run(command))
        }
        Command::Backup { command: None, save } => cli_runtime()?.block_on(backup::save(save)),
        Command::Restore { source, new_authorities, output, node } => {
            restore::run(&source, new_authorities, output, &node)
        }
        Command::Leave { delete_volume_data, drain, client_args } => {
            cli_runtime()?.block_on(leave::run(&drain, delete_volume_data, &client_args))
        }
        Command::Upgrade(args) => cli_runtime()?.block_on(upgrade::run(args)),
        Command::Uninstall(args) => cli_runtime()?.block_on(uninstall::run(args)),
        Command::Completion { shell } => completion::complete(shell),
        Command::MachineState(at) => machine_state::run(&at.data_dir),
        Command::Manual { dir } => completion::manual(&dir),
    }
}

/// Builds a single-threaded runtime for a short-lived command.
fn cli_runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Builds a multi-threaded runtime for a long-running process. Its threads are called `name`, and there is one per core
/// unless `threads` is set.
fn daemon_runtime(name: &str, threads: Option<usize>) -> Result<Arc<Runtime>> {
    clock::enable_grid();
    crate::daemon::protect_from_oom_killer();
    let mut builder = Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    let runtime = Arc::new(builder.enable_all().thread_name(name).build()?);
    connection_budget::raise_open_file_limit();
    runtime.spawn(crate::memory::release_when_idle());
    runtime.spawn(crate::memory::switch_allocator_when_large());
    Ok(runtime)
}
