//! Tables of pods, with what their containers notice and how the pods end up. They cover the situations of upstream's
//! container lifecycle tests. Each scenario runs under two interleavings of the concurrent steps.

use super::*;
use crate::eviction::Eviction;
use crate::observed::ContainerState;
use crate::shutdown;

mod disruptions;
mod image_updates;
mod probing;
mod starting;
mod stopping;

const ALWAYS: &[&str] = &["Always"];
const ON_FAILURE: &[&str] = &["OnFailure"];
const NEVER: &[&str] = &["Never"];
const RESTARTING: &[&str] = &["Always", "OnFailure"];
const FINITE: &[&str] = &["OnFailure", "Never"];
const ANY: &[&str] = &["Always", "OnFailure", "Never"];

struct Scenario {
    name: &'static str,
    /// The pod's restart policies that give this result.
    policies: &'static [&'static str],
    /// Each container as `name option=value ...`. Names that start with `init` are init containers, and those with
    /// `side` are sidecars. See [`add_container`] for the options.
    containers: &'static [&'static str],
    /// What happens from outside, by second.
    actions: &'static [(i64, Action)],
    /// The second at which the result is compared.
    until: i64,
    /// The starts, hooks and signals, as `second action container`.
    timeline: &'static str,
    /// The phase, and the [`state`] of each container.
    status: &'static str,
}

#[derive(Clone, Copy)]
enum Action {
    /// Deletes the pod with this grace period.
    Delete(i64),
    /// Begins a node shutdown with this grace period.
    ShutDown(i64),
    RemoveManifest,
    UpdateImage(&'static str),
    /// Lets a container that would exit keep running from now on.
    Repair(&'static str),
    RestartKubelet,
    Reboot,
    /// Stops the sandbox, but not its containers.
    KillSandbox,
    /// Removes all exited containers.
    Prune,
    /// Removes a running container.
    Remove(&'static str),
    /// Reboots without the checkpoint and the runtime's state.
    WipeNode,
    /// Restarts the kubelet without the checkpoint and the stored status.
    LoseRecords,
}

fn check(scenarios: &[Scenario]) {
    let mut problems = Vec::new();
    for scenario in scenarios {
        let runs = scenario.policies.iter().flat_map(|policy| (1..=2).map(move |seed| (policy, seed)));
        problems.extend(runs.filter_map(|(policy, seed)| scenario.difference(policy, seed)).take(1));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

impl Scenario {
    fn difference(&self, policy: &str, seed: u64) -> Option<String> {
        let mut world = World::new(json!({"restartPolicy": policy, "initContainers": [], "containers": []}), |_, _| {
            Behavior::Serve
        });
        world.seed = Some(seed);
        world.registry.extend(["slow:1".to_owned(), "slow:2".to_owned()]);
        let names: Vec<&str> = self.containers.iter().map(|text| add_container(&mut world, text)).collect();

        for (second, action) in self.actions {
            world.run_to(*second);
            action.apply(&mut world);
        }
        world.run_to(self.until);

        // A deleted pod is judged by its final status.
        world.object.get_or_insert_with(|| json!({"status": world.history.last_status.clone()}));
        let states: Vec<String> = names.iter().map(|name| state(&world, name)).collect();
        let status = format!("{}: {}", world.status()["phase"].as_str().unwrap(), states.join(", "));
        let timeline = world.timeline.join(", ");

        let is_expected = status == self.status && normalize(&timeline) == normalize(self.timeline);
        (!is_expected).then(|| format!("{} ({policy}, seed {seed}):\n  {timeline}\n  {status}", self.name))
    }
}

/// Sorts the parts of a timeline that are concurrent, which are the stops within one second.
fn normalize(timeline: &str) -> Vec<&str> {
    let mut entries: Vec<&str> = timeline.split(", ").collect();
    let is_stop = |entry: &str| [" preStop ", " term ", " kill "].iter().any(|action| entry.contains(action));
    let are_concurrent = |left: &&str, right: &&str| {
        is_stop(left) && is_stop(right) && left.split(' ').next() == right.split(' ').next()
    };

    // The sort is stable, so each container's own entries keep their order.
    for group in entries.chunk_by_mut(are_concurrent) {
        group.sort_by_key(|entry| entry.rsplit(' ').next());
    }
    entries
}

/// Adds a container to the pod, and returns its name.
fn add_container(world: &mut World, description: &'static str) -> &'static str {
    let mut words = description.split(' ');
    let name = words.next().unwrap();
    let mut spec = container(name);
    if name.starts_with("side") {
        spec["restartPolicy"] = "Always".into();
    }

    let mut behavior = Behavior::Serve;
    for word in words {
        let (option, value) = word.split_once('=').unwrap();
        let count = || value.parse::<i64>().unwrap();
        match option {
            "succeeds" => behavior = Behavior::Exit(count(), 0),
            "fails" => behavior = Behavior::Exit(count(), 1),
            "drains" => behavior = Behavior::Drain(count()),
            "postStart" | "preStop" if value == "false" => {
                spec["lifecycle"][option] = json!({"exec": {"command": [value]}})
            }
            "postStart" | "preStop" => spec["lifecycle"][option] = json!({"sleep": {"seconds": count()}}),
            "startup" | "liveness" | "readiness" => spec[format!("{option}Probe").as_str()] = probe(value),
            "image" | "restartPolicy" => spec[option] = value.into(),
            _ => panic!("unknown option {option}"),
        }
    }
    world.behaviors.insert(name.to_owned(), behavior);

    let list = if name.starts_with("init") || name.starts_with("side") { "initContainers" } else { "containers" };
    world.object.as_mut().unwrap()["spec"][list].as_array_mut().unwrap().push(spec);
    name
}

/// Returns a probe that runs every 5 s and gives up after two failures. `from:N` and `until:N` name the ages at which
/// the container passes. Any other text is the name of a port that does not exist.
fn probe(text: &str) -> Value {
    let mut probe = json!({"periodSeconds": 5, "failureThreshold": 2});
    match text.split_once(':') {
        Some((command, age)) => probe["exec"] = json!({"command": [command, age]}),
        None => probe["tcpSocket"] = json!({"port": text}),
    }
    probe
}

impl Action {
    fn apply(self, world: &mut World) {
        let has_exited = |state: &ContainerState| matches!(state, ContainerState::Exited(_));
        match self {
            Self::Delete(grace) => world.delete(grace),
            Self::ShutDown(grace_seconds) => {
                world.evicted = Some(Eviction {
                    uid: "u".into(),
                    reason: shutdown::SUSPENDED,
                    message: String::new(),
                    grace_seconds,
                });
            }
            Self::RemoveManifest => world.is_removed = true,
            Self::UpdateImage(name) => {
                for list in ["initContainers", "containers"] {
                    let containers = world.object.as_mut().unwrap()["spec"][list].as_array_mut().unwrap();
                    containers
                        .iter_mut()
                        .filter(|spec| spec["name"] == name)
                        .for_each(|spec| spec["image"] = "img:2".into());
                }
            }
            Self::Repair(name) => {
                world.behaviors.insert(name.to_owned(), Behavior::Serve);
            }
            Self::RestartKubelet => world.restart(),
            Self::Reboot => world.reboot(),
            Self::KillSandbox => world.observed.sandboxes[0].ready = false,
            Self::Prune => world.observed.containers.retain(|container| !has_exited(&container.state)),
            Self::Remove(name) => {
                world.observed.containers.retain(|container| container.name != name || has_exited(&container.state))
            }
            Self::WipeNode => {
                world.history = Default::default();
                world.observed = Default::default();
                world.restart();
            }
            Self::LoseRecords => {
                world.history = Default::default();
                world.object.as_mut().unwrap()["status"] = json!({});
                world.restart();
            }
        }
    }
}
