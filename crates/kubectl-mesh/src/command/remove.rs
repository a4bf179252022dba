//! `mesh remove`: removes a permanently lost member from the cluster.

use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::members::{DiskContents, RemovedMember};
use admin_protocol::volumes::{Selector, VolumeStatus};
use anyhow::Result;
use cli_common::text::printable;
use volume_types::action::Action;
use volume_types::describe;

use crate::args::ClusterArgs;
use crate::target::Target;

/// Timeout for confirming that the member is down, and for the change of the voters that follows.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(90);

/// Requests the removal.
pub(crate) async fn run(node: String, force: bool, client_args: &ClusterArgs) -> Result<()> {
    let target = Target::select(&client_args.at).await?;
    let removed: RemovedMember = target.call_with_timeout(&Request::Remove { node, force }, REMOVE_TIMEOUT).await?;

    // The removal has succeeded, and the message refers to `mesh volume list` in any case.
    let volumes: Vec<VolumeStatus> =
        target.call(&Request::Volumes(Selector::All, Action::List)).await.unwrap_or_default();

    let message = format!(
        "node {} ({}) is removed and can never use its ID and key again; its Node object is deleted now, and \
         its pods within a minute\nto add the machine again and keep its volumes, delete member.json in its \
         data directory and run `mesh join --replace`\nbefore you discard its disk, check `mesh volume list` for \
         volumes and backups that were on it\n{}{}",
        removed.name,
        removed.id,
        remaining_volumes(&removed.name, &volumes),
        disk_advice(removed.holds)
    );
    client_args.output.print(&removed, message)
}

/// Returns a line for each volume that is still on a node, with its problems and their next steps.
fn remaining_volumes(node: &str, volumes: &[VolumeStatus]) -> String {
    let mut lines = String::new();
    for volume in volumes.iter().filter(|volume| volume.node.as_deref() == Some(node)) {
        let mut parts = vec![format!("volume {} is still on {node}", describe(&volume.name, &volume.record))];
        parts.extend(volume.problems.iter().cloned());
        lines += &format!("warning: {}\n", printable(&parts.join("; ")));
    }
    lines
}

fn disk_advice(holds: DiskContents) -> String {
    let contents = match holds {
        DiskContents::ClusterKeys => "still holds the cluster's keys and all Secrets",
        DiskContents::ClusterState => "still holds all Secrets, and the cluster's keys if it was ever a voter",
        DiskContents::PossiblyClusterKeys => {
            "still holds the cluster's keys if it was ever a voter, and may hold Secrets or an administrator's kubeconfig"
        }
        DiskContents::PodSecrets => {
            return "the machine never had the cluster's keys; if it is lost, replace the Secrets that it used".into();
        }
    };
    format!(
        "warning: the machine {contents}. Erase its disk before it leaves your control. If it is lost or stolen, \
         rotate the keys: see docs/security/lost-machine.md"
    )
}

#[cfg(test)]
mod tests {
    use membership_types::id::{Role, VoterPreference};

    use super::*;

    #[test]
    fn only_a_worker_token_rules_out_the_keys() {
        for (role, preference, expected) in [
            (Role::Voter, VoterPreference::Auto, "keys and all Secrets"),
            (Role::Standby, VoterPreference::Prefer, "holds all Secrets"),
            (Role::Worker, VoterPreference::Auto, "ever a voter"),
            (Role::Worker, VoterPreference::Never, "ever a voter"),
            (Role::Worker, VoterPreference::Barred, "never had"),
        ] {
            let advice = disk_advice(DiskContents::of(role, preference));
            assert!(advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn response_of_an_older_voter_gets_a_warning() {
        let removed: RemovedMember = serde_json::from_str(r#"{"name":"n3","id":"1"}"#).unwrap();
        assert!(disk_advice(removed.holds).contains("rotate the keys"));
    }

    #[test]
    fn volumes_of_the_removed_node_are_named() {
        let volume = |name: &str, node: &str| VolumeStatus {
            name: name.into(),
            node: Some(node.into()),
            problems: vec!["there is no backup".into()],
            ..VolumeStatus::default()
        };

        let lines = remaining_volumes("n2", &[volume("a", "n1"), volume("b", "n2")]);
        assert_eq!(lines, "warning: volume b is still on n2; there is no backup\n");
    }
}
