//! The commands, one per module.

mod actor_tree;
pub(crate) mod audit;
pub(crate) mod backup;
mod check;
mod check_manifests;
mod completion;
pub(crate) mod dataplane;
mod down;
pub(crate) mod events;
pub(crate) mod image;
mod import;
pub(crate) mod inspect;
mod join_token;
mod kubeconfig;
pub(crate) mod leader;
mod leave;
pub(crate) mod logs;
mod machine_state;
mod ping;
pub(crate) mod pod_range;
mod recover;
pub(crate) mod remove;
pub(crate) mod restore;
pub(crate) mod revoke;
mod rotate;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod test;
pub(crate) mod token;
mod ui;
pub(crate) mod uninstall;
mod up;
pub(crate) mod upgrade;
mod verdicts;
mod verify;
mod version;
pub(crate) mod volume;

use std::sync::Arc;

use anyhow::Result;
use tokio::runtime::{Builder, Runtime};

use crate::cli::{BackupCommand, Cli, Command};

/// Runs the command.
pub(crate) fn run(cli: Cli) -> Result<()> {
    match cli.command {
        Command::Up { service, output, node } => {
            crate::systemd::drop_in::update_if_service();
            up::up((service, output), &node)
        }
        Command::Join { addresses, token, token_file, replace, service, output, node } => {
            up::join(&addresses, (token.as_deref(), token_file.as_deref()), replace, (service, output), &node)
        }
        Command::Token(token) => cli_runtime()?.block_on(token::run(token)),
        Command::PodRange(command) => cli_runtime()?.block_on(pod_range::run(command)),
        Command::Status { actors: true, client_args, .. } => cli_runtime()?.block_on(actor_tree::run(&client_args)),
        Command::Status { wait, client_args, .. } => cli_runtime()?.block_on(status::run(wait, &client_args)),
        Command::Kubeconfig { server, holder, client_args } => {
            cli_runtime()?.block_on(kubeconfig::run(server, holder, &client_args))
        }
        Command::Ui { server, ttl, client_args } => cli_runtime()?.block_on(ui::run(server, ttl, &client_args)),
        Command::Logs(args) => cli_runtime()?.block_on(logs::run(args)),
        Command::Events(args) => cli_runtime()?.block_on(events::run(args)),
        Command::Audit(args) => cli_runtime()?.block_on(audit::run(args)),
        Command::Image(image) => cli_runtime()?.block_on(image::run(image)),
        Command::Import(args) => cli_runtime()?.block_on(import::run(args)),
        Command::Dev(dev) => cli_runtime()?.block_on(dev_cluster::run_dev(dev)),
        Command::Ping { node, count, interval, client_args } => {
            cli_runtime()?.block_on(ping::run(&node, count, interval, &client_args))
        }
        Command::Inspect(asked) => cli_runtime()?.block_on(inspect::run(asked)),
        Command::Test(args) => test::run(&args),
        Command::Check { manifests: Some(path), output, .. } => check_manifests::run(&path, output),
        Command::Check { pre, api, output, node, .. } => cli_runtime()?.block_on(check::run(pre, api, output, &node)),
        Command::Chaos(chaos) => cli_runtime()?.block_on(dev_cluster::run_chaos(chaos)),
        Command::Down { output, here } => cli_runtime()?.block_on(down::run(output, here)),
        Command::Dataplane { takes_api: true, .. } => Ok(()),
        Command::Dataplane { here, by_node, chaos_hooks, packets, legacy_packets, .. } => {
            dataplane::run(here, by_node, chaos_hooks, dataplane::OverlayMode::choose(packets, legacy_packets)?)
        }
        Command::Remove { node, force, client_args } => cli_runtime()?.block_on(remove::run(node, force, &client_args)),
        Command::Recover { yes_lose_data, client_args } => recover::run(yes_lose_data, &client_args),
        Command::Backup { command: Some(BackupCommand::Verify { file, output }), .. } => verify::run(&file, output),
        Command::Backup { command: Some(BackupCommand::Adopt(args)), .. } => {
            cli_runtime()?.block_on(volume::adopt_backups(&args))
        }
        Command::Backup { command: Some(BackupCommand::List(args)), .. } => {
            cli_runtime()?.block_on(volume::list_state_backups(&args))
        }
        Command::Backup { command: Some(BackupCommand::Now(args)), .. } => {
            cli_runtime()?.block_on(volume::back_up_state(&args))
        }
        Command::Backup { command: Some(BackupCommand::Key(args)), .. } => {
            cli_runtime()?.block_on(backup::key::run(&args))
        }
        Command::Volume(command) => cli_runtime()?.block_on(volume::run(command)),
        Command::Backup { command: None, output, force, at } => {
            cli_runtime()?.block_on(backup::run(output, force, &at))
        }
        Command::Leader(leader) => cli_runtime()?.block_on(leader::run(leader)),
        Command::Snapshot { client_args } => cli_runtime()?.block_on(snapshot::run(&client_args)),
        Command::Restore { source, new_authorities, output, node } => {
            restore::run(&source, new_authorities, output, &node)
        }
        Command::Rotate(rotate) => cli_runtime()?.block_on(rotate::run(rotate)),
        Command::Revoke { user, file, issued, client_args } => {
            cli_runtime()?.block_on(revoke::run(user, file.as_deref(), issued, &client_args))
        }
        Command::Leave { delete_volume_data, drain, client_args } => {
            cli_runtime()?.block_on(leave::run(&drain, delete_volume_data, &client_args))
        }
        Command::Upgrade(args) => cli_runtime()?.block_on(upgrade::run(args)),
        Command::Uninstall(args) => cli_runtime()?.block_on(uninstall::run(args)),
        Command::Version { client, client_args } => cli_runtime()?.block_on(version::run(client, &client_args)),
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
