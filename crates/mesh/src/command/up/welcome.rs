//! The message printed once a node has started: how to add nodes and how to set up kubectl.

use std::io::IsTerminal;

use actors::{Config, Node, Origin};
use anyhow::Result;
use api_json::Value;
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::Output;
use serde::Serialize;

use super::is_journal;
use kubectl_mesh::command::token::join_command_json;

/// Set by `packaging/install.sh`, which writes a kubeconfig itself.
const INSTALLER_VARIABLE: &str = "MESH_INTERNAL_INSTALLER";

/// How the node became a member of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MemberOrigin {
    /// It created the cluster.
    #[serde(rename = "founded")]
    Bootstrapped,
    /// It joined the cluster.
    Joined,
    /// It was asked to join a cluster that it is already a member of.
    Member,
    /// It restarted as an existing member.
    Resumed,
    /// It was running already. JSON reports this as earlier releases did.
    #[serde(rename = "resumed")]
    Running,
    /// It was asked to join its own cluster, and its service was started.
    #[serde(rename = "member")]
    StartedMember,
}

/// The startup message.
#[derive(Debug, Serialize)]
pub(super) struct Welcome {
    /// The node's name.
    pub(super) name: String,
    /// How the node became a member.
    #[serde(rename = "came")]
    pub(super) origin: MemberOrigin,
    /// The `mesh join` command for a new cluster. Omitted if the output goes to the journal.
    #[serde(serialize_with = "serialize_join_command")]
    pub(super) join: Option<String>,
    /// Whether the node runs pods.
    pub(super) pods: bool,
    /// The `--data-dir` flag that other commands need, or empty for the default directory.
    #[serde(skip)]
    pub(super) data_dir_flag: String,
    /// A closing hint on how to run or check the node in the background.
    #[serde(skip)]
    pub(super) end: &'static str,
}

fn serialize_join_command<S: serde::Serializer>(line: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
    line.as_deref().map_or(Value::Null, join_command_json).serialize(to)
}

impl Welcome {
    /// Builds the message for a node that runs in the foreground.
    pub(super) fn of(node: &Node) -> Self {
        let address = node.local.config.addresses().first().map(ToString::to_string).unwrap_or_default();
        let (origin, join) = match node.origin() {
            Origin::Bootstrapped(token) => {
                (MemberOrigin::Bootstrapped, Some(format!("mesh join {address} --token {token}")))
            }
            Origin::Joined => (MemberOrigin::Joined, None),
            Origin::AlreadyMember => (MemberOrigin::Member, None),
            Origin::Resumed => (MemberOrigin::Resumed, None),
        };

        let config = &node.local.config;
        let data_dir_flag = if config.data_dir == Config::default().data_dir {
            String::new()
        } else {
            format!(" --data-dir {}", config.data_dir.display())
        };

        let end = if !std::io::stdout().is_terminal() {
            ""
        } else if config.pods {
            "Press Ctrl-C to stop the node; its pods keep running. To run it in the background and at boot, stop it \
             and run `mesh up --service`."
        } else {
            "Press Ctrl-C to stop the node. To run it in the background and at boot, stop it and run \
             `mesh up --service --no-pods`."
        };

        let join = join.filter(|_| !is_journal());
        Self { name: node.local.name.clone(), origin, join, pods: config.pods, data_dir_flag, end }
    }

    /// Prints the message.
    pub(super) fn print(&self, output: Output) -> Result<()> {
        let explains_kubectl = std::env::var_os(INSTALLER_VARIABLE).is_none();
        output.print(&with_both_names(self, fields::UP)?, self.text(explains_kubectl))
    }

    fn text(&self, explains_kubectl: bool) -> String {
        let Self { name, data_dir_flag, .. } = self;
        let kubectl = |heading: &str| {
            let command = format!("mesh kubeconfig{data_dir_flag} > kubeconfig && export KUBECONFIG=$PWD/kubeconfig");
            if explains_kubectl { format!("\n\n{heading}:\n\n  {command}") } else { String::new() }
        };

        let mut text = match self.origin {
            MemberOrigin::Bootstrapped => {
                let line = self.join.as_deref().unwrap_or("(the command that `mesh token create` prints on this node)");
                format!("Node {name} created a cluster. To add a node, run this on another machine:\n\n  {line}")
                    + &kubectl("To set up kubectl")
            }
            MemberOrigin::Joined => {
                format!("Node {name} joined the cluster.")
                    + &kubectl("To set up kubectl, unless this node may never vote")
            }
            MemberOrigin::Running => format!("Node {name} is already running."),
            MemberOrigin::Member => format!("Node {name} is already a member of this cluster; nothing changed."),
            MemberOrigin::Resumed | MemberOrigin::StartedMember => {
                format!("Node {name} restarted as a member of its cluster.")
            }
        };

        if !self.pods {
            text += "\n\nThis node runs no pods (--no-pods), so it appears in `mesh status` but not in `kubectl get \
             nodes`.";
        }
        if !self.end.is_empty() {
            text = format!("{text}\n\n{}", self.end);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_cluster_prints_next_steps_as_text_and_json() {
        let welcome = Welcome {
            name: "n1".into(),
            origin: MemberOrigin::Bootstrapped,
            join: Some("mesh join 10.0.0.1:7443 --token T".into()),
            pods: false,
            data_dir_flag: " --data-dir d".into(),
            end: "",
        };

        assert!(!welcome.text(false).contains("kubeconfig"));
        let text = welcome.text(true);
        for part in ["  mesh join 10.0.0.1:7443 --token T\n", "mesh kubeconfig --data-dir d >", "runs no pods"] {
            assert!(text.contains(part), "{text}");
        }

        let json = api_json::to_value(&welcome).expect("JSON");
        assert_eq!((&json["came"], &json["join"]["token"]), (&"founded".into(), &"T".into()));
        assert_eq!(json["join"]["addresses"][0], "10.0.0.1:7443");

        let journal = Welcome { join: None, ..welcome };
        assert!(journal.text(true).contains("the command that `mesh token create` prints"));
    }
}
