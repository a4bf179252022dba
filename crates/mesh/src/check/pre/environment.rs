//! Preflight checks of ports, ranges, clock, disk, memory and open files.

use cli_common::text::age;

use super::{Check, Host};
use health_checks::{CheckResult, State, bytes, fail, ok, resources, sync, warn};

/// Recommended free disk space of a node with pods, in bytes: enough for some images.
const DISK_RECOMMENDED: u64 = 4 << 30;

/// The same for a node without pods: enough for the Raft log and two snapshots.
const DISK_RECOMMENDED_WITHOUT_PODS: u64 = 512 << 20;

/// How far in the future the binary's build time may be, in seconds. Build machines' clocks differ.
const CLOCK_LEEWAY: i64 = 600;

/// Recommended limit on open files. Covers the probes and logs of 110 pods, watches and Raft log segments.
const FILES_RECOMMENDED: u64 = 16_384;

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Host>] = &[
    Check { name: "ports", evaluate: ports },
    Check { name: "ranges", evaluate: ranges },
    Check { name: "clock", evaluate: clock },
    Check { name: "disk latency", evaluate: latency },
    Check { name: "disk space", evaluate: space },
    Check { name: "memory", evaluate: |host| resources::memory(&host.machine) },
    Check { name: "open files", evaluate: files },
];

fn ports(host: &Host) -> Option<CheckResult> {
    let taken: Vec<_> =
        host.ports.iter().filter_map(|(port, why)| Some(format!("{port}: {}", why.as_ref()?))).collect();
    if taken.is_empty() {
        let ports: Vec<_> = host.ports.iter().map(|(port, _)| port.as_str()).collect();
        return ok(format!("{} are free; they must be open between all nodes", ports.join(", ")));
    }

    fail(
        taken.join("; "),
        "a node may already be running here (see `mesh status`); find the listener with `ss -lntup`, or \
         choose other ports with --listen, --api-listen and --pods-listen",
    )
}

fn ranges(host: &Host) -> Option<CheckResult> {
    match &host.ranges {
        Ok(ranges) => {
            ok(format!("a new cluster would use {:?} for pods and {:?} for Services", ranges.pods, ranges.services))
        }
        Err(error) => fail(error.to_string(), "compare podRanges and serviceRanges with `ip route show table all`"),
    }
}

fn clock(host: &Host) -> Option<CheckResult> {
    let fix = "tokens and certificates depend on the clock: apt-get install -y chrony";
    if host.program_age < -CLOCK_LEEWAY {
        let message = format!("the clock is {} earlier than this binary's build time", age(-host.program_age));
        return fail(message, "set the clock with `date -s`, and keep it synchronized: apt-get install -y chrony");
    }

    match host.clock_synced {
        Some(true) => ok("synchronized"),
        Some(false) => warn("not synchronized", fix),
        None => warn("cannot determine from timedatectl or chronyc whether the clock is synchronized", fix),
    }
}

fn latency(host: &Host) -> Option<CheckResult> {
    match &host.syncs {
        Err(why) if !host.root => {
            fail(why.clone(), "run mesh as root, or set --data-dir to a directory that you can write to")
        }
        syncs => sync::evaluate(syncs),
    }
}

/// Also requires an absolute amount of free space, because a small empty disk fills quickly.
fn space(host: &Host) -> Option<CheckResult> {
    let result = resources::space(&host.machine)?;
    let least = if host.runs_pods { DISK_RECOMMENDED } else { DISK_RECOMMENDED_WITHOUT_PODS };

    match result.state {
        State::Ok if host.machine.disk_free < least => warn(
            result.message,
            format!("a node needs at least {}: set --data-dir to a directory on a larger disk", bytes(least)),
        ),
        _ => Some(result),
    }
}

fn files(host: &Host) -> Option<CheckResult> {
    let limit = host.machine.files_limit;
    let message = format!("the limit is {limit}");
    if limit >= FILES_RECOMMENDED {
        return ok(message);
    }

    let fix =
        format!("pods and watches need more: run `ulimit -n {FILES_RECOMMENDED}`, or set LimitNOFILE in mesh.service");
    warn(message, fix)
}
