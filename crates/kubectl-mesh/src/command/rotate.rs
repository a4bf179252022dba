//! `mesh rotate begin|status|finish|now`.

use admin_protocol::Request;
use anyhow::{Result, ensure};
use api_json::json;
use clap::Subcommand;
use cli_common::legacy_json::{self as fields, with_both_names};

use crate::args::ClusterArgs;
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub enum RotateCommand {
    /// Create new CAs and keys, and trust them alongside the old ones. Nodes, new pods and new kubeconfigs switch to
    /// them
    Begin {
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Replace the CAs and keys at once, after a machine was lost. Every kubeconfig and token stops working
    Now {
        /// Confirm that all kubeconfigs must be replaced, and pods that use the API restarted
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Show what still depends on the old CAs
    Status {
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Remove the old CAs and keys. Fails if they are known to be in use
    Finish {
        /// Remove the old CAs and keys even if they are still in use. Clients that depend on them lose access
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
}

/// Runs one step of a CA rotation.
pub(crate) async fn run(command: RotateCommand) -> Result<()> {
    match command {
        RotateCommand::Begin { client_args: ClusterArgs { output, at } } => {
            let () = Target::select(&at).await?.call(&Request::BeginRotation).await?;
            output.print(
                &with_both_names(&json!({ "begun": true }), fields::ROTATE)?,
                "New CAs are now trusted alongside the old ones. Next steps:\n- Replace existing kubeconfigs \
                 with `mesh kubeconfig`. They stop working when the old CAs are removed.\n- Restart pods that \
                 use the API with `kubectl rollout restart`.\n- Run `mesh rotate status` to see what still \
                 needs the old CAs, then `mesh rotate finish` to remove them.\nUntil then, old credentials can \
                 obtain new ones. If any have leaked, see docs/security/lost-machine.md.",
            )
        }
        RotateCommand::Now { force, client_args } => now(force, &client_args).await,
        RotateCommand::Status { client_args: ClusterArgs { output, at } } => {
            let blockers: Option<Vec<String>> = Target::select(&at).await?.call(&Request::Rotation).await?;
            let message = match blockers.as_deref() {
                None => "no rotation is in progress".to_owned(),
                Some([]) => "nothing is known to need the old CAs: run `mesh rotate finish` to remove them".to_owned(),
                Some(blockers) => format!("the old CAs are still needed:\n- {}", blockers.join("\n- ")),
            };
            output.print(&blockers, message)
        }
        RotateCommand::Finish { force, client_args: ClusterArgs { output, at } } => {
            let () = Target::select(&at).await?.call(&Request::FinishRotation { force }).await?;
            let message = "the old CAs are removed; join tokens created before the rotation are no longer valid";
            output.print(&json!({ "finished": true }), message)
        }
    }
}

async fn now(force: bool, client_args: &ClusterArgs) -> Result<()> {
    ensure!(
        force,
        "nothing was changed: this command ends every kubeconfig and token, and pods that use the API must be \
         restarted. Add --force to confirm, or use `mesh rotate begin` for a rotation without downtime"
    );

    let _: Vec<String> = Target::select(&client_args.at).await?.call(&Request::RotateNow).await?;

    client_args.output.print(
        &json!({ "finished": true, "outdatedVoters": [] }),
        "The CAs and keys are replaced, and all earlier kubeconfigs and tokens are rejected. Next steps:\n- Replace \
         every kubeconfig with `mesh kubeconfig`.\n- Restart pods that use the API with `kubectl rollout restart`.\n\
         - Replace the recovery key and the Secrets: see docs/security/lost-machine.md.",
    )
}
