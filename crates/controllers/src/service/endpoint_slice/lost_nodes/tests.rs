//! Runs the node lifecycle and EndpointSlice controllers together, and checks their writes after nodes are lost.

use std::collections::VecDeque;
use std::ops::Range;

use api::kinds::Kind;
use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::service::SERVICE;
use api_json::{Value, json};
use api_views::{EndpointSlice, Pod};
use jiff::Timestamp;

use crate::service::service_pods;
use crate::view::{Member, Outage};
use crate::world::World;
use crate::{Action, Controller, Key, Target, View, endpoint_slice, node_lifecycle};

const NODES: usize = 12;
const SERVICES: usize = 20;
const NAMESPACES: usize = 4;

/// Service `n` has a pod on each of the nodes `n..n + REPLICAS`, modulo [`NODES`].
const REPLICAS: usize = 6;

/// The index of each controller in [`CONTROLLERS`].
const LIFECYCLE: usize = 0;
const SLICES: usize = 1;
const CONTROLLERS: [&Controller; 2] = [&node_lifecycle::CONTROLLER, &endpoint_slice::CONTROLLER];

const LOST: Outage = Outage { since: Timestamp::UNIX_EPOCH, data_plane_reachable: false, is_site_cut_off: false };

/// An endpoint's `ready` and `serving` conditions.
type Conditions = (bool, bool);

/// A cluster whose controllers take turns, one key at a time.
struct Fleet {
    world: World,
    now: Timestamp,
    queues: [VecDeque<Key>; 2],
    timers: Vec<(Timestamp, usize, Key)>,
    /// The plural of each written object, in order.
    writes: Vec<&'static str>,
    /// The index of a controller that does not run.
    paused: Option<usize>,
}

fn node_name(number: usize) -> String {
    format!("w{}", number % NODES)
}

fn ready() -> Value {
    json!([{ "type": "Ready", "status": "True" }])
}

impl Fleet {
    fn new(publishes_all: bool) -> Self {
        let mut world = World::default();
        for name in (0..NODES).map(node_name) {
            let member = Member { id: name.clone(), name: name.clone(), ..Member::default() };
            world = world.member(member).with(&NODE, "", &name, json!({ "status": { "conditions": ready() } }));
        }

        for number in 0..SERVICES {
            let key = Key::new(format!("n{}", number % NAMESPACES), format!("s{number}"));
            let labels = json!({ "app": key.name });
            let spec = json!({ "type": "ClusterIP", "selector": labels, "publishNotReadyAddresses": publishes_all });
            world = world.with(&SERVICE, &key.namespace, &key.name, json!({ "spec": spec }));

            for replica in 0..REPLICAS {
                let pod = json!({
                    "metadata": { "labels": labels },
                    "spec": { "nodeName": node_name(number + replica) },
                    "status": { "podIPs": [{ "ip": format!("10.0.{number}.{replica}") }], "conditions": ready() },
                });
                world = world.with(&POD, &key.namespace, &format!("p{number}-{replica}"), pod);
            }

            let Some(Action::Create { object, .. }) = world.plan(CONTROLLERS[SLICES], &key).actions.pop() else {
                panic!("expected a new slice");
            };
            world = world.with(&ENDPOINT_SLICE, &key.namespace, &key.name, object);
        }

        let now = Timestamp::UNIX_EPOCH;
        Self { world, now, queues: Default::default(), timers: Vec::new(), writes: Vec::new(), paused: None }
    }

    fn set_outage(&mut self, nodes: Range<usize>, outage: Option<Outage>) {
        for name in nodes.map(node_name) {
            self.world.set_outage(&name, outage);
            self.enqueue(LIFECYCLE, Key::new("", name));
        }
    }

    /// Posts a node's status, as its kubelet does when it returns.
    fn post_status(&mut self, node: usize) {
        self.write(&NODE, "", &node_name(node), |world| {
            world.change(&NODE, "", &node_name(node), |node| node["status"]["conditions"] = ready());
        });
    }

    fn enqueue(&mut self, controller: usize, key: Key) {
        if !self.queues[controller].contains(&key) {
            self.queues[controller].push_back(key);
        }
    }

    /// Runs the controllers and their timers until a time, in seconds.
    fn run_until(&mut self, second: i64) {
        let end = Timestamp::from_second(second).unwrap();
        loop {
            while self.run_next(LIFECYCLE) | self.run_next(SLICES) {}

            let next = self.timers.iter().map(|(at, ..)| *at).min();
            self.now = next.map_or(end, |at| at.min(end));
            self.world.set_time(self.now);
            if next.is_none_or(|at| at > end) {
                return;
            }

            let due: Vec<_> = self.timers.extract_if(.., |(at, ..)| *at <= self.now).collect();
            for (_, controller, key) in due {
                self.enqueue(controller, key);
            }
        }
    }

    /// Reconciles a controller's next key. Returns false if there is none.
    fn run_next(&mut self, controller: usize) -> bool {
        if self.paused == Some(controller) {
            return false;
        }
        let Some(key) = self.queues[controller].pop_front() else { return false };

        let plan = self.world.plan(CONTROLLERS[controller], &key);
        self.timers.extend(plan.wake_at.map(|at| (at, controller, key)));

        for action in plan.actions {
            let target = match &action {
                Action::Patch { target, .. } => target.clone(),
                Action::Update { kind, object, .. } => Target::of(kind, object),
                Action::Event(_) => continue,
                other => panic!("unexpected action: {other:?}"),
            };
            self.write(&target.kind, &target.namespace, &target.name, |world| world.apply(action));
        }
        true
    }

    /// Changes an object, and enqueues the keys that the change affects.
    fn write(&mut self, kind: &Kind, namespace: &str, name: &str, change: impl FnOnce(&mut World)) {
        let old = Value::clone(&self.world.object(kind, namespace, name));
        change(&mut self.world);
        let new = Value::clone(&self.world.object(kind, namespace, name));
        self.writes.push(kind.as_built_in().expect("no custom kinds").plural);

        for (index, controller) in CONTROLLERS.into_iter().enumerate() {
            for key in self.world.enqueued(controller, kind, namespace, name, Some(old.clone()), Some(new.clone())) {
                self.enqueue(index, key);
            }
        }
    }

    /// Returns the writes of pods and slices, with the length of each run of the same kind.
    fn write_runs(&self) -> Vec<(&'static str, usize)> {
        let writes: Vec<&str> = self.writes.iter().copied().filter(|plural| *plural != NODE.plural()).collect();
        writes.chunk_by(PartialEq::eq).map(|run| (run[0], run.len())).collect()
    }

    /// Returns the distinct conditions of the endpoints on some nodes.
    fn conditions(&self, nodes: Range<usize>) -> Vec<Conditions> {
        let names: Vec<String> = nodes.map(node_name).collect();
        let slices: Vec<EndpointSlice> = self.world.list(&ENDPOINT_SLICE, "").map(EndpointSlice::from).collect();
        let endpoints = slices.iter().flat_map(EndpointSlice::endpoints);
        let on_nodes = endpoints.filter(|endpoint| names.iter().any(|name| name == endpoint.node_name()));

        let mut conditions: Vec<Conditions> =
            on_nodes.map(|endpoint| (endpoint.conditions().ready(), endpoint.conditions().serving())).collect();
        conditions.sort_unstable();
        conditions.dedup();
        conditions
    }

    fn unready_pods(&self) -> usize {
        self.world.list(&POD, "").map(Pod::from).filter(|pod| !service_pods::is_ready(pod)).count()
    }
}

#[test]
fn each_slice_is_written_once_and_before_any_pod() {
    let mut fleet = Fleet::new(false);
    fleet.set_outage(0..4, Some(LOST));

    fleet.run_until(1);
    assert_eq!(fleet.writes, [""; 0], "a short outage changes nothing");

    // 14 Services have 35 pods on the lost nodes.
    fleet.run_until(3);
    assert_eq!(fleet.write_runs(), [("endpointslices", 14), ("pods", 35)]);
    assert_eq!(fleet.conditions(0..4), [(false, false)]);
    assert_eq!(fleet.conditions(4..NODES), [(true, true)]);
    assert_eq!(fleet.timers.len(), 0, "nothing keeps polling");
}

#[test]
fn published_unready_addresses_stay_ready_and_do_not_delay_pods() {
    let mut fleet = Fleet::new(true);
    fleet.set_outage(0..4, Some(LOST));

    fleet.run_until(3);
    assert_eq!(fleet.write_runs(), [("endpointslices", 14), ("pods", 35)]);
    assert_eq!(fleet.conditions(0..4), [(true, false)]);
}

#[test]
fn restart_of_control_process_changes_no_slice() {
    let mut fleet = Fleet::new(false);
    fleet.set_outage(0..1, Some(Outage { data_plane_reachable: true, ..LOST }));
    fleet.run_until(10);

    // The node has the unreachable taint until its kubelet posts a status.
    fleet.set_outage(0..1, None);
    fleet.run_until(11);
    fleet.post_status(0);
    fleet.run_until(12);

    assert_eq!(fleet.write_runs(), []);
}

#[test]
fn node_that_returns_before_its_pods_are_marked_serves_again() {
    let mut fleet = Fleet::new(false);
    fleet.set_outage(0..4, Some(LOST));
    fleet.paused = Some(SLICES);
    fleet.run_until(3);

    fleet.paused = None;
    while fleet.run_next(SLICES) {}
    assert_eq!(fleet.conditions(0..4), [(false, false)]);
    assert_eq!(fleet.unready_pods(), 0);

    fleet.set_outage(0..1, None);
    fleet.post_status(0);
    fleet.run_until(4);
    assert_eq!(fleet.conditions(0..1), [(true, true)]);
    assert_eq!(fleet.conditions(1..4), [(false, false)]);
}

#[test]
fn node_that_returns_before_it_is_tainted_serves_again() {
    let mut fleet = Fleet::new(false);
    fleet.paused = Some(LIFECYCLE);
    fleet.set_outage(0..1, Some(LOST));
    fleet.enqueue(SLICES, Key::new("n0", "s0"));

    fleet.run_until(1);
    assert_eq!(fleet.write_runs(), []);
    fleet.run_until(2);
    assert_eq!(fleet.conditions(0..1), [(false, false), (true, true)]);

    fleet.set_outage(0..1, None);
    fleet.run_until(4);
    assert_eq!(fleet.conditions(0..1), [(true, true)]);
}

#[test]
fn pods_wait_for_slices_at_most_a_second_per_lost_node() {
    let mut fleet = Fleet::new(false);
    fleet.paused = Some(SLICES);
    fleet.set_outage(0..4, Some(LOST));

    fleet.run_until(5);
    assert_eq!(fleet.unready_pods(), 0);
    fleet.run_until(6);
    assert_eq!(fleet.unready_pods(), 35);
}

#[test]
fn only_the_key_of_a_service_creates_slices() {
    let mut fleet = Fleet::new(false);
    fleet.world.set_outage("w0", Some(LOST));
    fleet.world.set_time(Timestamp::from_second(2).unwrap());
    fleet.world.change(&SERVICE, "n0", "s0", |service| service["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]));

    let creates = |name: &str| {
        let actions = fleet.world.plan(CONTROLLERS[SLICES], &Key::new("n0", name)).actions;
        assert!(actions.iter().any(|action| matches!(action, Action::Update { .. })));
        actions.iter().any(|action| matches!(action, Action::Create { .. }))
    };
    assert!(creates("s0"));
    assert!(!creates(super::KEY_NAME));
}
