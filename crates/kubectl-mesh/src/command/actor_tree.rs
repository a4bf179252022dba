//! `mesh status --actors`: the node's supervision tree, with queue lengths and restarts.

use admin_protocol::Request;
use anyhow::Result;
use cli_common::text::{printable, table};
use health_types::actor::{ActorKind, Observation};
use serde::Serialize;

use crate::args::ClusterArgs;
use crate::target::Target;
use admin_protocol::status::ActorTree;

/// The output of `-o json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TreeOutput<'a> {
    actors: Vec<ActorOutput<'a>>,
    dataplane_error: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ActorOutput<'a> {
    process: &'static str,
    branch: &'a str,
    name: &'a str,
    kind: ActorKind,
    queued: usize,
    runs: u64,
    errors: u64,
    restarts: u64,
    finished: bool,
    quarantined: &'a [String],
    last_error: Option<&'a str>,
}

pub(crate) async fn run(client_args: &ClusterArgs) -> Result<()> {
    let tree: ActorTree = Target::select(&client_args.at).await?.call(&Request::Actors).await?;

    let output = TreeOutput::of(&tree);
    client_args.output.print(&output, output.render())
}

impl<'a> TreeOutput<'a> {
    fn of(tree: &'a ActorTree) -> Self {
        let mut actors = Vec::new();
        for (process, observations) in [("control", &tree.control), ("dataplane", &tree.dataplane)] {
            // Branches appear in the order in which their first actors started.
            let mut by_branch: Vec<_> = observations.iter().collect();
            by_branch.sort_by_key(|actor| observations.iter().position(|first| first.branch == actor.branch));
            actors.extend(by_branch.into_iter().map(|actor| ActorOutput::of(process, actor)));
        }

        Self { actors, dataplane_error: tree.dataplane_error.as_deref() }
    }

    fn render(&self) -> String {
        let mut rows = Vec::new();
        for process in self.actors.chunk_by(|left, right| left.process == right.process) {
            rows.push(vec![process[0].process.to_owned()]);
            for branch in process.chunk_by(|left, right| left.branch == right.branch) {
                rows.push(vec![format!("  {}", branch[0].branch)]);
                rows.extend(branch.iter().map(ActorOutput::row));
            }
        }

        let text = table(&["NAME", "KIND", "QUEUED", "RUNS", "ERRORS", "RESTARTS", "LAST ERROR"], rows.into_iter());
        match self.dataplane_error {
            Some(error) => format!("{text}\n\nThe data plane's actors are not shown: {}", printable(error)),
            None => text,
        }
    }
}

impl<'a> ActorOutput<'a> {
    fn of(process: &'static str, actor: &'a Observation) -> Self {
        Self {
            process,
            branch: &actor.branch,
            name: &actor.name,
            kind: actor.kind,
            queued: actor.waiting,
            runs: actor.runs,
            errors: actor.errors,
            restarts: actor.rebuilt,
            finished: actor.finished,
            quarantined: &actor.quarantined,
            last_error: actor.last_error.as_deref(),
        }
    }

    fn row(&self) -> Vec<String> {
        let kind = match self.kind {
            ActorKind::Reconciler => "reconciler",
            ActorKind::Responder => "responder",
            ActorKind::Service if self.finished => "finished",
            ActorKind::Service => "service",
        };
        let queued = if self.kind == ActorKind::Service { "-".to_owned() } else { self.queued.to_string() };

        vec![
            format!("    {}", self.name),
            kind.to_owned(),
            queued,
            self.runs.to_string(),
            self.errors.to_string(),
            self.restarts.to_string(),
            self.last_error.unwrap_or_default().replace('\n', " "),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_actors_by_process_and_branch() {
        let json = r#"{
            "control": [
                {"branch": "store", "name": "store", "kind": "responder", "runs": 4},
                {"branch": "kubelet", "name": "pods", "waiting": 7, "rebuilt": 1, "last_error": "panic"},
                {"branch": "store", "name": "compaction", "kind": "service", "runs": 1}
            ],
            "dataplane": [{"branch": "dns", "name": "dns"}]
        }"#;
        let expected = "\
NAME             KIND         QUEUED   RUNS   ERRORS   RESTARTS   LAST ERROR
control
  store
    store        responder    0        4      0        0
    compaction   service      -        1      0        0
  kubelet
    pods         reconciler   7        0      0        1          panic
dataplane
  dns
    dns          reconciler   0        0      0        0";

        assert_eq!(TreeOutput::of(&serde_json::from_str(json).unwrap()).render(), expected);
    }
}
