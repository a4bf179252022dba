//! Carries out one planned fault: injects it, waits, heals it, and has the checker assess it.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use chaos_checker::{Checker, Impact, Incident};
use node_base::handles::unix_now;

use super::access::Access;
use super::repertoire::Plan;
use super::report::{Episode, PeerHealth};
use crate::chaos::{Fault, Health, Kind, same};

/// How often the other nodes' readiness is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn run(
    access: &Access,
    checker: &Checker,
    name: &'static str,
    plan: Plan,
    run_started: Instant,
) -> Result<Episode> {
    checker.prepare(&plan.impact, &plan.node)?;
    let at = run_started.elapsed().as_secs_f32();
    checker.log(format_args!("== {name}: {} on {}", plan.kind, plan.victims.join(", ")));

    // A slow response must not prolong the fault, so another thread polls.
    let (incident, peers) = std::thread::scope(|scope| {
        let (stop, stopped) = sync_channel(0);
        let victims = &plan.victims;
        let poller = scope.spawn(move || poll_peers(access, victims, &stopped));

        let incident = inject_and_heal(access, checker, &plan);
        drop(stop);
        anyhow::Ok((incident?, poller.join().map_err(|_| anyhow!("polling the nodes panicked"))?))
    })?;

    let assessment = checker.assess(&incident)?;
    Ok(Episode {
        at,
        name,
        node: plan.victims.first().cloned().unwrap_or_default(),
        nodes: plan.victims,
        fault: plan.kind.to_string(),
        duration_seconds: (incident.ended - incident.began).as_secs_f32(),
        peers,
        recovery_seconds: assessment.recovery.map(|time| time.as_secs_f32()),
        assessment,
    })
}

fn inject_and_heal(access: &Access, checker: &Checker, plan: &Plan) -> Result<Incident> {
    let fault = |node: &String| Fault { node: node.clone(), kind: plan.kind.clone(), since: unix_now(), until: None };
    let faults: Vec<Fault> = plan.victims.iter().map(fault).collect();

    let began = checker.now();
    faults.iter().try_for_each(|fault| access.chaos.begin(fault))?;
    let injected = checker.now();
    checker.log("== injected");

    let impact = hold(access, checker, plan, injected - began)?;
    let active = injected..checker.now();
    access.chaos.heal(|active| faults.iter().any(|fault| same(active, fault)))?;
    checker.log("== healed");

    Ok(Incident {
        impact,
        node: plan.node.clone(),
        scope: plan.scope,
        victims: plan.victims.clone(),
        suspects: plan.suspects.clone(),
        keeps_quorum: plan.keeps_quorum,
        keeps_paths: plan.keeps_paths,
        began,
        active,
        ended: checker.now(),
    })
}

/// Waits until it is time to heal the fault, and returns what it did.
fn hold(access: &Access, checker: &Checker, plan: &Plan, injection_time: Duration) -> Result<Impact> {
    match (&plan.impact, &plan.kind) {
        (Impact::HungProcess { .. }, Kind::Hang { only }) => {
            let processes = || access.chaos.target().processes(&plan.node, Some(*only));
            let hung = processes()?;

            let is_replaced =
                || processes().is_ok_and(|now| !now.is_empty() && now.iter().all(|process| !hung.contains(process)));
            return Ok(Impact::HungProcess { was_replaced: checker.wait_until(plan.duration, is_replaced)? });
        }
        // Packets are also lost while the rules are added and removed. Subtract that time, up to half of the drop.
        (Impact::ShortDrop, _) => std::thread::sleep(plan.duration - (injection_time * 2).min(plan.duration / 2)),
        _ => {
            checker.wait_until(plan.duration, || false)?;
        }
    }
    Ok(plan.impact.clone())
}

/// Polls the health of the nodes without the fault, until the sender of `stopped` is dropped.
fn poll_peers(access: &Access, victims: &[String], stopped: &Receiver<()>) -> PeerHealth {
    let mut peers = PeerHealth::default();

    while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let mut unhealthy = 0;
        for node in access.nodes.iter().filter(|node| !victims.contains(node)) {
            if let Health::Unhealthy(why) = access.health(node) {
                unhealthy += 1;
                peers.why = Some(format!("{node}: {why}"));
            }
        }

        peers.polls += 1;
        peers.healthy_polls += u32::from(unhealthy == 0);
        peers.unhealthy_peers = peers.unhealthy_peers.max(unhealthy);
    }
    peers
}
