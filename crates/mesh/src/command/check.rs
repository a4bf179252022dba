//! `mesh check [--pre]`: chooses between the checks of a running node and the preflight checks.

use std::path::Path;

use anyhow::Result;
use cli_common::text::{Output, printable};
use kubectl_mesh::command::check;
use kubectl_mesh::target::Target;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::waiting;

use crate::check::pre;
use crate::cli::{KubeconfigArgs, NodeArgs, TargetArgs};
use crate::config;

/// Checks the local node or a kubeconfig's cluster. Runs the preflight checks if there is neither.
pub(crate) async fn run(preflight: bool, api: KubeconfigArgs, output: Output, node: &NodeArgs) -> Result<()> {
    let mut config = config::load(node)?;
    actors::boot::ip_family::adapt(&mut config, &[]);

    if !preflight {
        if let Some(target) = find_target(api, node, &config.data_dir).await? {
            return check::run(&target, output).await;
        }
        eprintln!("There is no node on this machine yet. Running the preflight checks (--pre).");
    }

    check::report(&pre::run(&config).await, &[], &[], output)
}

/// Returns the node to check, or `None` if this machine gets the preflight checks.
async fn find_target(api: KubeconfigArgs, node: &NodeArgs, data_dir: &Path) -> Result<Option<Target>> {
    let mut args = TargetArgs { api, data_dir: None };
    if node.config.is_some() || node.data_dir.is_some() || data_dir != args.data_dir() {
        args.data_dir = Some(data_dir.to_owned());
    }

    match Target::find(&args).await {
        // A stopped member, or a machine that waits for its cluster, does not get the preflight checks: the user should
        // see why it is not running.
        Ok(Some(Target::Local(dir)))
            if !MachineState::read(&dir).is_ok_and(|state| state.has_node())
                && waiting::reason(&dir).is_none()
                && !admin_socket::running(&dir).await? =>
        {
            Ok(None)
        }
        // A machine that is about to become a node often has the kubeconfig of an earlier cluster.
        Err(error) if !args.api.is_given() => {
            eprintln!("warning: {}", printable(&format!("{error:#}")));
            Ok(None)
        }
        result => result,
    }
}
