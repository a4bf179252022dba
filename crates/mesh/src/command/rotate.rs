//! `mesh rotate begin|status|finish`.

use anyhow::Result;
use serde_json::json;

use crate::admin::{Request, client};
use crate::cli::{Ask, RotateCommand};
use crate::legacy::json::{self as fields, with_both_names};

/// Carries out a step of the replacement.
pub(crate) async fn run(command: RotateCommand) -> Result<()> {
    match command {
        RotateCommand::Begin { ask: Ask { output, at } } => {
            let () = client::ask(&at.data_dir, &Request::BeginRotation).await?;
            output.tell(
                &with_both_names(&json!({ "begun": true }), fields::ROTATE)?,
                "New authorities are trusted beside the old.\n- Kubeconfigs from before end with the old ones: make new ones \
                 with `mesh kubeconfig`.\n- Pods that use the API must begin anew: `kubectl rollout restart`.\n- `mesh rotate \
                 status` tells who still needs the old ones; `mesh rotate finish` drops them.",
            )
        }
        RotateCommand::Status { ask: Ask { output, at } } => {
            let needs: Option<Vec<String>> = client::ask(&at.data_dir, &Request::Rotation).await?;
            let words = match needs.as_deref() {
                None => "no authorities are being replaced".to_owned(),
                Some([]) => "nobody is known to need the old authorities: `mesh rotate finish` drops them".to_owned(),
                Some(needs) => format!("the old authorities are still needed:\n- {}", needs.join("\n- ")),
            };
            output.tell(&needs, words)
        }
        RotateCommand::Finish { force, ask: Ask { output, at } } => {
            let () = client::ask(&at.data_dir, &Request::FinishRotation { force }).await?;
            let words = "the old authorities are dropped; join tokens from before have ended with them";
            output.tell(&json!({ "finished": true }), words)
        }
    }
}
