//! The faults of `mesh chaos run`, and how each chooses its nodes and its duration. Does no I/O.

use std::ops::RangeInclusive;
use std::time::Duration;

use chaos_checker::{Impact, SHORT_DROP, Scope};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::chaos::{Direction, Kind, TrafficSelector};
use crate::dev::Component;

/// The value of `--faults` that selects every fault.
const ALL: &str = "all";

/// The duration of a fault without a time limit to check: from a glitch to beyond every failure detection timeout.
const RANDOM_SECONDS: RangeInclusive<u64> = 3..=40;

/// A frozen machine cannot fence its volume, so it must resume before the failover.
const FROZEN_SECONDS: RangeInclusive<u64> = 3..=20;

/// The clock skew. It exceeds every allowed skew, but stays within the backdating of certificates.
const CLOCK_SHIFT_MILLIS: i64 = 600_000;

/// Every path must carry 1,280 bytes.
const MTU_BYTES: RangeInclusive<u16> = 1280..=1400;

/// How long a fault lasts that leaves a node half broken. Clients then make enough requests after their 15 s to show
/// that a share of them keeps failing.
const HALF_BROKEN_DURATION: Duration = Duration::from_secs(50);

/// The default ports, which test clusters use.
const API_PORT: u16 = 6443;
const CLUSTER_PORT: u16 = 7443;
const POD_PORT: u16 = 7444;

/// A named kind of fault.
pub(super) struct Scenario {
    pub(super) name: &'static str,
    plan: fn(&mut Planner<'_>) -> Planned,
}

const SCENARIOS: &[Scenario] = &[
    Scenario { name: "short-drop", plan: |planner| planner.isolate(Impact::ShortDrop) },
    Scenario { name: "node-death", plan: |planner| planner.kill_node() },
    Scenario { name: "broken-pair", plan: |planner| planner.break_pair() },
    Scenario { name: "majority-loss", plan: |planner| planner.kill_all_others() },
    Scenario { name: "smaller-mtu", plan: |planner| planner.shrink_mtu() },
    Scenario { name: "hung-control", plan: |planner| planner.prefer_api_holder().hang(Component::Mesh) },
    Scenario { name: "hung-dataplane", plan: |planner| planner.prefer_pool_holder().hang(Component::Dataplane) },
    Scenario { name: "hung-disk", plan: |planner| planner.hang_disk() },
    Scenario {
        name: "blocked-forwarding",
        plan: |planner| planner.prefer_pool_holder().plan(Kind::BlockForwarding, Impact::BlockedForwarding),
    },
    Scenario { name: "blocked-api-port", plan: |planner| planner.prefer_api_holder().block_port(API_PORT) },
    Scenario { name: "blocked-cluster-port", plan: |planner| planner.prefer_api_holder().block_port(CLUSTER_PORT) },
    Scenario { name: "blocked-pod-port", plan: |planner| planner.prefer_pool_holder().block_pod_port() },
    Scenario {
        name: "heavy-loss",
        plan: |planner| planner.prefer_pool_holder().half_break(Kind::Loss { cut: all_links(), per_mille: 600 }),
    },
    Scenario {
        name: "long-delay",
        plan: |planner| planner.prefer_api_holder().half_break(Kind::Delay { cut: all_links(), delay_millis: 1000 }),
    },
    Scenario {
        name: "thin-link",
        plan: |planner| {
            planner.prefer_api_holder().half_break(Kind::Bandwidth { cut: all_links(), bits_per_second: 128_000 })
        },
    },
    Scenario {
        name: "lossy-leader",
        plan: |planner| planner.at_leader()?.half_break(Kind::Loss { cut: all_links(), per_mille: 400 }),
    },
    Scenario { name: "loss-everywhere", plan: |planner| planner.lose_everywhere() },
    Scenario { name: "address-holder-death", plan: |planner| planner.at_pool_holder()?.kill_node() },
    Scenario { name: "volume-node-death", plan: |planner| planner.at_volume()?.kill_node() },
    Scenario { name: "volume-node-cut-off", plan: |planner| planner.at_volume()?.isolate(Impact::NodeCutOff) },
    Scenario { name: "kill-control", plan: |planner| planner.kill(Component::Mesh) },
    Scenario { name: "kill-dataplane", plan: |planner| planner.kill(Component::Dataplane) },
    Scenario { name: "kill-containerd", plan: |planner| planner.kill(Component::Containerd) },
    Scenario { name: "pause", plan: |planner| planner.plan(Kind::Pause { only: None }, Impact::Other) },
    Scenario { name: "partition", plan: |planner| planner.degrade(Kind::Partition) },
    Scenario { name: "loss", plan: |planner| planner.degrade(|cut| Kind::Loss { cut, per_mille: 50 }) },
    Scenario { name: "delay", plan: |planner| planner.degrade(|cut| Kind::Delay { cut, delay_millis: 150 }) },
    Scenario {
        name: "bandwidth",
        plan: |planner| planner.degrade(|cut| Kind::Bandwidth { cut, bits_per_second: 1_000_000 }),
    },
    Scenario { name: "slow-disk", plan: |planner| planner.plan(Kind::SlowDisk { delay_millis: 500 }, Impact::Other) },
    Scenario { name: "clock", plan: |planner| planner.shift_clock() },
    Scenario { name: "readdress", plan: |planner| planner.readdress() },
    Scenario { name: "reset-nat", plan: |planner| planner.reset_nat() },
    Scenario { name: "kill-relay", plan: |planner| planner.at_relay()?.kill_node() },
];

/// The cluster, as far as it decides which faults are possible.
#[derive(Debug, Default)]
pub(super) struct Topology {
    pub(super) nodes: Vec<String>,
    pub(super) voters: Vec<String>,
    /// The nodes through which two others can talk.
    pub(super) relays: Vec<String>,
    /// A relay that a node behind a NAT uses.
    pub(super) busy_relay: Option<String>,
    pub(super) behind_nat: Vec<String>,
    pub(super) leader: Option<String>,
    /// The node that answers for the pool address.
    pub(super) pool_holder: Option<String>,
    /// The node that answers for the stable API address.
    pub(super) api_holder: Option<String>,
    /// The node of the test volume, if it can fail over.
    pub(super) volume_node: Option<String>,
    pub(super) has_disks: bool,
    pub(super) can_readdress: bool,
    pub(super) is_compose: bool,
}

/// One fault to inject. See [`chaos_checker::Incident`] for the shared fields.
#[derive(Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) kind: Kind,
    pub(super) victims: Vec<String>,
    pub(super) duration: Duration,
    pub(super) impact: Impact,
    pub(super) node: String,
    pub(super) scope: Scope,
    pub(super) suspects: Vec<String>,
    pub(super) keeps_quorum: bool,
    pub(super) keeps_paths: bool,
}

/// What a cluster lacks for a fault.
#[derive(Debug, PartialEq)]
pub(super) struct Needs(pub(super) &'static str);

type Planned = Result<Plan, Needs>;

/// Returns the values of `--faults`.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name).chain([ALL])
}

/// Returns the scenarios with these names, or all if there are no names.
pub(super) fn select(names: &[String]) -> Vec<&'static Scenario> {
    if names.is_empty() {
        return SCENARIOS.iter().collect();
    }
    names.iter().flat_map(|name| SCENARIOS.iter().filter(move |one| name == one.name || name == ALL)).collect()
}

/// Orders one round. The first scenario stays first, so that even the shortest run has the most common fault.
pub(super) fn shuffle(scenarios: &mut [&Scenario], rng: &mut StdRng) {
    if let [_, rest @ ..] = scenarios {
        rest.shuffle(rng);
    }
}

impl Scenario {
    pub(super) fn plan(&self, topology: &Topology, mut rng: StdRng) -> Planned {
        let node = topology.nodes.choose(&mut rng).ok_or(Needs("a node"))?;
        (self.plan)(&mut Planner { topology, node, rng })
    }
}

fn all_links() -> TrafficSelector {
    TrafficSelector { from: Vec::new(), direction: Direction::Both }
}

/// Returns the part of its node that a fault breaks.
fn scope(kind: &Kind) -> Scope {
    match kind {
        Kind::Kill { only: Some(Component::Mesh | Component::Containerd) }
        | Kind::Hang { only: Component::Mesh }
        | Kind::BlockPort { port: API_PORT | CLUSTER_PORT }
        | Kind::SlowDisk { .. }
        | Kind::Clock { .. } => Scope::Control,
        Kind::Mtu { .. } | Kind::ResetNat => Scope::Path,
        _ => Scope::Node,
    }
}

struct Planner<'a> {
    topology: &'a Topology,
    /// A random node, unless the scenario needs a certain one.
    node: &'a String,
    rng: StdRng,
}

impl Planner<'_> {
    fn plan(&mut self, mut kind: Kind, impact: Impact) -> Planned {
        // Shaping the traffic towards a node behind a NAT would affect its whole site.
        if let Kind::Delay { cut, .. } | Kind::Bandwidth { cut, .. } = &mut kind
            && self.topology.behind_nat.contains(self.node)
        {
            cut.direction = Direction::Out;
        }

        Ok(Plan {
            duration: Duration::from_secs(self.seconds(&kind, &impact)),
            scope: scope(&kind),
            // Nothing shows which end of a single bad link is at fault.
            suspects: [self.node].into_iter().chain(kind.others()).cloned().collect(),
            kind,
            victims: vec![self.node.clone()],
            impact,
            node: self.node.clone(),
            keeps_quorum: self.topology.voters.len() > 2 || !self.topology.voters.contains(self.node),
            keeps_paths: self.topology.relays.iter().any(|relay| relay != self.node),
        })
    }

    /// Returns how long a fault lasts: the time limit of its longest promise, plus the time that every client needs for
    /// a few requests. A fault without such a promise lasts a random time.
    fn seconds(&mut self, kind: &Kind, impact: &Impact) -> u64 {
        match impact {
            Impact::ShortDrop => SHORT_DROP.as_secs(),
            Impact::NodeDead | Impact::NodeCutOff if self.topology.volume_node.as_ref() == Some(self.node) => 70,
            Impact::NodeDead | Impact::NodeCutOff | Impact::HungDisk | Impact::BlockedForwarding => 45,
            Impact::BrokenPair | Impact::SoleSurvivor | Impact::SmallerMtu | Impact::ControlDown => 30,
            Impact::BlockedPodPort => 60,
            Impact::HungProcess { .. } => 95,
            Impact::Other if matches!(kind, Kind::Pause { .. }) => self.rng.random_range(FROZEN_SECONDS),
            Impact::Other => self.rng.random_range(RANDOM_SECONDS),
        }
    }

    /// Returns the nodes other than the chosen one. It fails if there are none, so callers also use it to require a
    /// second node.
    fn others(&self) -> Result<Vec<String>, Needs> {
        let others: Vec<String> = self.topology.nodes.iter().filter(|node| *node != self.node).cloned().collect();
        if others.is_empty() { Err(Needs("two nodes")) } else { Ok(others) }
    }

    fn at_volume(&mut self) -> Result<&mut Self, Needs> {
        self.node = self.topology.volume_node.as_ref().ok_or(Needs("a volume that can fail over"))?;
        Ok(self)
    }

    fn at_pool_holder(&mut self) -> Result<&mut Self, Needs> {
        self.others()?;
        self.node = self.topology.pool_holder.as_ref().ok_or(Needs("a pool address"))?;
        Ok(self)
    }

    /// Aims at the node whose fault costs the most. Without such an address, the node stays a random one.
    fn prefer_pool_holder(&mut self) -> &mut Self {
        self.node = self.topology.pool_holder.as_ref().unwrap_or(self.node);
        self
    }

    fn prefer_api_holder(&mut self) -> &mut Self {
        self.node = self.topology.api_holder.as_ref().unwrap_or(self.node);
        self
    }

    fn at_leader(&mut self) -> Result<&mut Self, Needs> {
        self.node = self.topology.leader.as_ref().ok_or(Needs("a leader"))?;
        Ok(self)
    }

    fn at_relay(&mut self) -> Result<&mut Self, Needs> {
        self.node = self.topology.busy_relay.as_ref().ok_or(Needs("a site behind a NAT"))?;
        Ok(self)
    }

    fn isolate(&mut self, impact: Impact) -> Planned {
        self.others()?;
        self.plan(Kind::Partition(all_links()), impact)
    }

    fn half_break(&mut self, kind: Kind) -> Planned {
        self.others()?;
        Ok(Plan { duration: HALF_BROKEN_DURATION, ..self.plan(kind, Impact::Other)? })
    }

    fn block_port(&mut self, port: u16) -> Planned {
        self.half_break(Kind::BlockPort { port })
    }

    fn block_pod_port(&mut self) -> Planned {
        self.others()?;
        self.plan(Kind::BlockPort { port: POD_PORT }, Impact::BlockedPodPort)
    }

    /// Drops 5% of the packets on every link. No node is worse than another, so none may be ejected.
    fn lose_everywhere(&mut self) -> Planned {
        let cut = TrafficSelector { from: Vec::new(), direction: Direction::In };
        let plan = self.half_break(Kind::Loss { cut, per_mille: 50 })?;
        Ok(Plan { victims: self.topology.nodes.clone(), suspects: Vec::new(), scope: Scope::Path, ..plan })
    }

    fn kill_node(&mut self) -> Planned {
        let kind = if self.topology.has_disks { Kind::PowerCut } else { Kind::Kill { only: None } };
        self.plan(kind, if self.others().is_ok() { Impact::NodeDead } else { Impact::Other })
    }

    /// Chooses neighbours in the list of nodes, because those have clients of each other in a cluster of any size.
    fn break_pair(&mut self) -> Planned {
        let Topology { nodes, relays, .. } = self.topology;
        let has_detour = |pair: &&[String]| relays.iter().any(|relay| !pair.contains(relay));
        let pairs: Vec<&[String]> = nodes.windows(2).filter(has_detour).collect();
        let pair = *pairs.choose(&mut self.rng).ok_or(Needs("a third node that can relay"))?;

        self.node = &pair[0];
        let cut = TrafficSelector { from: vec![pair[1].clone()], direction: Direction::Both };
        Ok(Plan { scope: Scope::Path, ..self.plan(Kind::Partition(cut), Impact::BrokenPair)? })
    }

    fn kill_all_others(&mut self) -> Planned {
        let Topology { nodes, voters, pool_holder, .. } = self.topology;

        // The only voter would keep its quorum.
        let mut survivors: Vec<_> = nodes.iter().filter(|node| voters.iter().any(|voter| voter != *node)).collect();

        // The holder of the pool address would have nothing to take over.
        if survivors.len() > 1 {
            survivors.retain(|node| pool_holder.as_ref() != Some(*node));
        }

        self.node = survivors.choose(&mut self.rng).ok_or(Needs("two nodes"))?;
        let victims = self.others()?;

        let plan = self.plan(Kind::Kill { only: None }, Impact::SoleSurvivor)?;
        // The survivor's own clients need no path to another node.
        Ok(Plan { suspects: victims.clone(), victims, keeps_quorum: false, keeps_paths: true, ..plan })
    }

    fn shrink_mtu(&mut self) -> Planned {
        self.others()?;
        let bytes = self.rng.random_range(MTU_BYTES);
        self.plan(Kind::Mtu { bytes }, Impact::SmallerMtu)
    }

    fn hang(&mut self, component: Component) -> Planned {
        self.plan(Kind::Hang { only: component }, Impact::HungProcess { was_replaced: false })
    }

    fn hang_disk(&mut self) -> Planned {
        if !self.topology.has_disks {
            return Err(Needs("`mesh dev up --disks`"));
        }
        self.plan(Kind::HangDisk, Impact::HungDisk)
    }

    fn kill(&mut self, component: Component) -> Planned {
        let impact = match component {
            Component::Containerd if self.topology.is_compose => {
                return Err(Needs("`mesh dev`, because a container does not restart its containerd"));
            }
            Component::Mesh | Component::Containerd => Impact::ControlDown,
            Component::Dataplane => Impact::Other,
        };
        self.plan(Kind::Kill { only: Some(component) }, impact)
    }

    /// Applies a network fault to a random part of the node's traffic.
    fn degrade(&mut self, kind: fn(TrafficSelector) -> Kind) -> Planned {
        let peer = self.others()?.choose(&mut self.rng).cloned();
        let from = Vec::from_iter(peer.filter(|_| self.rng.random_bool(0.3)));

        let directions = [Direction::Both, Direction::In, Direction::Out];
        let direction = directions[self.rng.random_range(0..directions.len())];
        self.plan(kind(TrafficSelector { from, direction }), Impact::Other)
    }

    fn shift_clock(&mut self) -> Planned {
        let ahead_millis = if self.rng.random_bool(0.5) { CLOCK_SHIFT_MILLIS } else { -CLOCK_SHIFT_MILLIS };
        self.plan(Kind::Clock { ahead_millis }, Impact::Other)
    }

    fn readdress(&mut self) -> Planned {
        if !self.topology.can_readdress {
            return Err(Needs("`mesh dev` without --dual-stack"));
        }
        self.plan(Kind::Readdress, Impact::Other)
    }

    fn reset_nat(&mut self) -> Planned {
        self.node = self.topology.behind_nat.choose(&mut self.rng).ok_or(Needs("a site behind a NAT"))?;
        self.plan(Kind::ResetNat, Impact::Other)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    /// Plans a fault. Each letter is a node.
    fn plan(name: &str, [nodes, voters, relays]: [&str; 3], seed: u64) -> Planned {
        let list = |letters: &str| letters.chars().map(String::from).collect();
        let topology =
            Topology { nodes: list(nodes), voters: list(voters), relays: list(relays), ..Topology::default() };
        select(&[name.to_owned()])[0].plan(&topology, StdRng::seed_from_u64(seed))
    }

    #[test]
    fn faults_fit_the_cluster() {
        let cases = [
            ("short-drop", ["a", "a", "a"], None),
            ("node-death", ["a", "a", "a"], Some("a")),
            ("majority-loss", ["a", "a", "a"], None),
            ("majority-loss", ["ab", "a", "ab"], Some("a")),
            ("broken-pair", ["ab", "a", "ab"], None),
            ("broken-pair", ["abc", "abc", "a"], Some("b")),
            ("hung-disk", ["abc", "abc", "abc"], None),
        ];

        for (name, cluster, expected) in cases {
            for seed in 0..20 {
                let victims = plan(name, cluster, seed).ok().map(|plan| plan.victims.concat());
                assert_eq!(victims.as_deref(), expected, "{name} {cluster:?}");
            }
        }
    }

    #[test]
    fn only_voter_and_only_relay_are_not_expected_to_be_replaced() {
        for seed in 0..20 {
            let plan = plan("node-death", ["ab", "a", "b"], seed).unwrap();
            assert_eq!([plan.keeps_quorum, plan.keeps_paths], [plan.node != "a", plan.node != "b"]);
        }
    }

    #[test]
    fn partial_faults_hit_the_node_that_matters() {
        let nodes = ["other", "leader", "pool", "api"].map(String::from).to_vec();
        let topology = Topology {
            nodes,
            leader: Some("leader".into()),
            pool_holder: Some("pool".into()),
            api_holder: Some("api".into()),
            ..Topology::default()
        };
        let cases = [
            ("blocked-api-port", "api", Scope::Control),
            ("blocked-cluster-port", "api", Scope::Control),
            ("hung-control", "api", Scope::Control),
            ("long-delay", "api", Scope::Node),
            ("thin-link", "api", Scope::Node),
            ("blocked-pod-port", "pool", Scope::Node),
            ("blocked-forwarding", "pool", Scope::Node),
            ("heavy-loss", "pool", Scope::Node),
            ("lossy-leader", "leader", Scope::Node),
        ];

        for (name, victim, scope) in cases {
            for seed in 0..20 {
                let plan = select(&[name.to_owned()])[0].plan(&topology, StdRng::seed_from_u64(seed)).unwrap();
                assert_eq!([plan.victims, plan.suspects], [[victim], [victim]], "{name}");
                assert_eq!(plan.scope, scope, "{name}");
            }
        }
    }

    #[test]
    fn either_end_of_a_bad_link_may_be_ejected_but_no_node_of_a_bad_network() {
        let suspects = |name| plan(name, ["abc", "abc", "a"], 1).unwrap().suspects.concat();
        assert_eq!([suspects("broken-pair"), suspects("loss-everywhere")], ["bc", ""]);
    }

    #[test]
    fn manual_lists_every_fault() {
        let manual = include_str!("../../../../../docs/internals/chaos.md");
        for name in names() {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }
}
