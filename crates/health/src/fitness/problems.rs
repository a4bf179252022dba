//! Describes the faults that a member cannot be relied on to report as problems itself.

use membership_core::Member;
use membership_core::fitness::{Duty, Fault};
use node_base::handles::Members;
use node_base::handles::fitness::ClusterFitness;
use node_base::handles::problems::Problem;

/// Returns one problem for each member whose link or API is broken, or that is about to return.
pub(crate) fn of_members(members: &Members) -> Vec<Problem> {
    let Some(feed) = members.feed.get() else { return Vec::new() };
    let cluster = members.liveness.fitness.cluster.borrow().clone();

    let unfit = cluster.reports.keys().filter_map(|id| feed.member(*id));
    unfit.filter_map(|member| Some(of_member(&cluster, member)?.on(&member.name))).collect()
}

fn of_member(cluster: &ClusterFitness, member: &Member) -> Option<Problem> {
    let name = &member.name;
    let has = |fault| cluster.failing_since(member.id, fault).is_some();

    // A bad link makes the other checks fail too.
    if has(Fault::Link) {
        let message = format!("the network link of {name} loses or delays packets, so traffic and pods avoid it");
        let fix = format!("check the cable, switch port or Wi-Fi of {name}, and test it with `mesh ping {name}`");
        return Some(Problem::fail("fitness", message, fix));
    }

    if has(Fault::ApiAccess) {
        let fix = format!("run `mesh check` on {name}, and repair its network path to each voter");
        return Some(Problem::fail("api", format!("{name} cannot use the API"), fix));
    }

    if has(Fault::ApiPort) || has(Fault::ApiPortSuspected) {
        let port = member.api_addresses.first()?.port();
        let fix = format!("allow TCP port {port} in the firewall of {name}");

        let problem = if has(Fault::ApiPort) {
            let message = format!("other members cannot connect to the API port of {name}, so API clients avoid it");
            Problem::fail("api", message, fix)
        } else {
            Problem::warn(
                "api",
                format!("the only other member in the site of {name} cannot connect to its API port"),
                fix,
            )
        };
        return Some(problem.about("port"));
    }

    let is_recovering = cluster.is_ejected(member.id, Duty::Pods) && !Duty::Pods.faults().iter().copied().any(has);
    is_recovering.then(|| {
        let message = format!("{name} has recovered, but gets no traffic or pods until it has stayed healthy");
        Problem::warn("ejection", message, "wait, which takes three minutes at most")
    })
}
