//! The data plane's view of every member's fitness (ADR 170). It needs neither a quorum nor the control process.
//!
//! The data plane finds two of its node's faults: a bad link, and a control process that hangs or stays away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use membership_core::fitness::{ClusterSize, Damper, Duty, Ejections, Fault, Faults, Fitness};
use net_cluster::NodeId;
use net_pod::announce::Duties;
use net_pod::overlay::PathQuality;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::state::{DataPlaneState, replace};

/// A connected control process hangs if it has sent no report for this long. It sends one every 2 s.
const HANG_TIMEOUT: Duration = Duration::from_secs(6);

/// How long the control process may be away, as during an upgrade. The data plane relays API clients meanwhile, but its
/// endpoints become outdated.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's connections are given up once it has failed for this long. After a short network drop, its control
/// process needs a few seconds to return.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

/// Interval between evaluations while a member is not fit.
const PERIOD: Duration = Duration::from_secs(1);

/// What steers this node's traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FitnessView {
    /// The fitness of this node and of each peer that reports one.
    pub reports: BTreeMap<NodeId, Fitness>,
    /// The members that are relieved of each duty.
    pub ejections: Ejections,
    /// The peers whose paths from this node are bad.
    pub bad_paths: BTreeSet<NodeId>,
    /// The duties at which each ejected member keeps failing.
    pub given_up: BTreeMap<NodeId, Duties>,
}

impl FitnessView {
    /// Returns the duties for which a member is a worse holder of addresses, or `None` if it reports no fitness.
    pub(crate) fn ejected_from(&self, member: NodeId) -> Option<Duties> {
        let is_ejected = |duty| self.ejections.from(duty).contains(&member);
        let is_suspected = self.reports.get(&member)?.recent.contains(Fault::ApiPortSuspected);

        Some(Duties { pods: is_ejected(Duty::Pods), api: is_ejected(Duty::Api) || is_suspected })
    }
}

/// What one evaluation starts from.
struct Observation {
    me: NodeId,
    nodes_with_pods: usize,
    quality: PathQuality,
    control: Fitness,
    is_control_connected: bool,
    /// The time since the control process last reported.
    control_silence: Duration,
}

/// What an evaluation needs from the earlier ones. Times are durations since an arbitrary fixed instant.
#[derive(Default)]
struct Tracker {
    damper: Damper,
    /// Since when each ejected member has failed at forwarding, and at the API.
    pods_failing_since: BTreeMap<NodeId, Duration>,
    api_failing_since: BTreeMap<NodeId, Duration>,
}

impl Tracker {
    fn evaluate(&mut self, observation: Observation, now: Duration) -> FitnessView {
        let PathQuality { mut reports, impaired, is_outlier } = observation.quality;
        let timeout = if observation.is_control_connected { HANG_TIMEOUT } else { ABSENCE_TIMEOUT };

        let mut failing = Faults::default();
        failing.set(Fault::Link, is_outlier);
        failing.set(Fault::Api, observation.control_silence >= timeout);
        reports.insert(observation.me, observation.control | self.damper.update(failing, now));

        // Only members with pods send heartbeats on the overlay, or hold addresses.
        let nodes = observation.nodes_with_pods;
        let ejections = Ejections::of(&reports, ClusterSize { members: nodes, with_pods: nodes });

        // Lossy links are left out. Their connections still make progress, and may belong to the last replica.
        let lasting = |duty: Duty, since: &mut BTreeMap<NodeId, Duration>| -> Vec<NodeId> {
            let fails = |id: &&NodeId| {
                let mut faults = reports[*id].failing.iter();
                faults.any(|fault| fault != Fault::Link && duty.faults().contains(&fault))
            };
            let start = |id: &NodeId| (*id, since.get(id).copied().unwrap_or(now));
            *since = ejections.from(duty).iter().filter(fails).map(start).collect();

            since.iter().filter(|(_, since)| now >= **since + GIVE_UP_AFTER).map(|(id, _)| *id).collect()
        };

        let mut given_up = BTreeMap::<NodeId, Duties>::new();
        for id in lasting(Duty::Pods, &mut self.pods_failing_since) {
            given_up.entry(id).or_default().pods = true;
        }
        for id in lasting(Duty::Api, &mut self.api_failing_since) {
            given_up.entry(id).or_default().api = true;
        }

        FitnessView { reports, ejections, bad_paths: impaired, given_up }
    }
}

/// Keeps [`DataPlaneState::fitness`] and the fitness in this node's heartbeats current, until it is dropped.
pub async fn follow(state: Arc<DataPlaneState>) {
    let started = Instant::now();
    let mut quality = state.heartbeats.quality.subscribe();
    let mut control = state.control_fitness.subscribe();
    let mut reported_at = started;
    let mut tracker = Tracker::default();

    loop {
        if let Some(me) = state.node_id() {
            let observation = Observation {
                me,
                nodes_with_pods: state.nodes_with_pods(),
                quality: quality.borrow_and_update().clone(),
                control: *control.borrow(),
                is_control_connected: state.is_fed(),
                control_silence: reported_at.elapsed(),
            };
            publish(&state, me, tracker.evaluate(observation, started.elapsed()));
        }

        let is_quiet = state.fitness.borrow().reports.values().all(Fitness::is_fit);
        let pause = if is_quiet { HANG_TIMEOUT.saturating_sub(reported_at.elapsed()).max(PERIOD) } else { PERIOD };

        // The state keeps both senders alive. A report that is waiting must count before the timeout does.
        tokio::select! {
            biased;
            _ = control.changed() => reported_at = Instant::now(),
            _ = quality.changed() => {}
            () = sleep(pause) => {}
        }
    }
}

fn publish(state: &DataPlaneState, me: NodeId, view: FitnessView) {
    let own = view.reports.get(&me).copied().unwrap_or_default();
    state.heartbeats.own.send_replace(own);

    state.fitness.send_if_modified(|before| {
        if before.ejections != view.ejections || before.bad_paths != view.bad_paths {
            let own_faults = Vec::from_iter(own.recent.iter());
            info!(ejections = ?view.ejections, bad_paths = ?view.bad_paths, ?own_faults, "the set of avoided nodes changed");
        }
        replace(before, view)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn healthy() -> Observation {
        let reports = [PEER, NodeId(3)].map(|id| (id, Fitness::default())).into();

        Observation {
            me: ME,
            nodes_with_pods: 3,
            quality: PathQuality { reports, ..PathQuality::default() },
            control: Fitness::default(),
            is_control_connected: true,
            control_silence: Duration::ZERO,
        }
    }

    #[test]
    fn hung_control_process_ejects_its_node_sooner_than_a_restart() {
        for (is_control_connected, seconds, api) in
            [(true, 5, false), (true, 6, true), (false, 29, false), (false, 30, true)]
        {
            let control_silence = Duration::from_secs(seconds);
            let observation = Observation { is_control_connected, control_silence, ..healthy() };

            let view = Tracker::default().evaluate(observation, control_silence);
            assert_eq!(view.ejected_from(ME), Some(Duties { pods: false, api }), "{is_control_connected} {seconds}");
        }
    }

    #[test]
    fn suspected_api_port_moves_addresses_and_ejects_nobody() {
        let suspected = Faults::from(Fault::ApiPortSuspected);
        let observation = Observation { control: Fitness { failing: suspected, recent: suspected }, ..healthy() };

        let view = Tracker::default().evaluate(observation, Duration::ZERO);
        assert_eq!(view.ejected_from(ME), Some(Duties { pods: false, api: true }));
        assert_eq!(view.ejections, Ejections::default());
    }

    #[test]
    fn connections_are_given_up_only_after_a_lasting_and_complete_failure() {
        // The peer's fault, how long it lasts, and the first second in which its connections are given up.
        let cases = [
            (Fault::Forwarding, 60, Some(5)),
            (Fault::Api, 60, Some(5)),
            (Fault::Api, 4, None),
            (Fault::Link, 60, None),
        ];

        for (fault, seconds, expected) in cases {
            let mut tracker = Tracker::default();
            let has_given_up = |second: &u64| {
                let failing = if *second < seconds { fault.into() } else { Faults::default() };
                let mut observation = healthy();
                observation.quality.reports.insert(PEER, Fitness { failing, recent: fault.into() });

                tracker.evaluate(observation, Duration::from_secs(*second)).given_up.contains_key(&PEER)
            };

            assert_eq!((0..60).find(has_given_up), expected, "{fault:?} for {seconds} s");
        }
    }
}
