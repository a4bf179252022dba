//! What is told once a node is up: what the next machine runs, and how kubectl gets in. Main type: [`Welcome`].

use std::io::IsTerminal;

use actors::{Config, Node, Origin};
use anyhow::Result;
use serde::Serialize;
use serde_json::Value;

use super::is_journal;
use crate::command::token::invitation;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::Output;

/// How a node came to be part of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Came {
    /// It founded it just now.
    Founded,
    /// It joined just now.
    Joined,
    /// It was asked to join the cluster that it is in.
    Member,
    /// It goes on where it was.
    Resumed,
}

/// Where and how a node runs.
#[derive(Debug, Serialize)]
pub(super) struct Welcome {
    /// The node.
    pub(super) name: String,
    /// How it got here.
    pub(super) came: Came,
    /// What the next machine runs; of a founder, unless more people read this than may add machines.
    #[serde(serialize_with = "parts")]
    pub(super) join: Option<String>,
    /// Whether it runs pods.
    pub(super) pods: bool,
    /// How commands find it, where it is in no usual place.
    #[serde(skip)]
    pub(super) home: String,
    /// How to get the terminal back, or to look after the node.
    #[serde(skip)]
    pub(super) end: &'static str,
}

fn parts<S: serde::Serializer>(line: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
    line.as_deref().map_or(Value::Null, invitation).serialize(to)
}

impl Welcome {
    /// Of a node in the foreground.
    pub(super) fn of(node: &Node) -> Self {
        let context = node.context();
        let address = context.config.addresses().first().map(ToString::to_string).unwrap_or_default();
        let (came, join) = match node.origin() {
            Origin::Founded(token) => (Came::Founded, Some(format!("mesh join {address} --token {token}"))),
            Origin::Joined => (Came::Joined, None),
            Origin::AlreadyMember => (Came::Member, None),
            Origin::Resumed => (Came::Resumed, None),
        };
        let pods = context.config.pods;
        Self {
            name: context.name.clone(),
            came,
            join: join.filter(|_| !is_journal()),
            pods,
            home: match context.config.data_dir == Config::default().data_dir {
                true => String::new(),
                false => format!(" --data-dir {}", context.config.data_dir.display()),
            },
            end: match (std::io::stdout().is_terminal(), pods) {
                (false, _) => "",
                (true, true) => {
                    "It runs until ^C; its pods run on then. In the background, and at boot: ^C, then `mesh up --service`."
                }
                (true, false) => {
                    "It runs until ^C. In the background, and at boot: ^C, then `mesh up --service --no-pods`."
                }
            },
        }
    }

    /// Prints it.
    pub(super) fn tell(&self, output: Output) -> Result<()> {
        output.tell(&with_both_names(self, fields::UP)?, self.words())
    }

    fn words(&self) -> String {
        let Self { name, home, .. } = self;
        let mut words = match self.came {
            Came::Founded => {
                let line = self.join.as_deref().unwrap_or("what `mesh token create` prints here");
                format!(
                    "Node {name} founded a cluster. On each further machine run:\n\n  {line}\n\n\
                     For kubectl:\n\n  mesh kubeconfig{home} > kubeconfig && export KUBECONFIG=$PWD/kubeconfig"
                )
            }
            Came::Joined => format!("Node {name} joined the cluster."),
            Came::Member => format!("Node {name} is a member of this cluster already; nothing changed."),
            Came::Resumed => format!("Node {name} goes on in its cluster."),
        };
        if !self.pods {
            words += "\n\nIt runs no pods (--no-pods): `kubectl get nodes` lists nodes that do, `mesh status` all.";
        }
        if !self.end.is_empty() {
            words = format!("{words}\n\n{}", self.end);
        }
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founder_tells_people_and_programs_what_comes_next() {
        let welcome = Welcome {
            name: "n1".into(),
            came: Came::Founded,
            join: Some("mesh join 10.0.0.1:7443 --token T".into()),
            pods: false,
            home: " --data-dir d".into(),
            end: "",
        };
        let words = welcome.words();
        for part in ["  mesh join 10.0.0.1:7443 --token T\n", "mesh kubeconfig --data-dir d >", "runs no pods"] {
            assert!(words.contains(part), "{words}");
        }
        let told = serde_json::to_value(&welcome).expect("JSON");
        assert_eq!((&told["came"], &told["join"]["token"]), (&"founded".into(), &"T".into()));
        assert_eq!(told["join"]["addresses"][0], "10.0.0.1:7443");
        let journal = Welcome { join: None, ..welcome };
        assert!(journal.words().contains("what `mesh token create` prints here"));
    }
}
