//! The decisions of `mesh upgrade`. They depend only on the members' current states, so a repeated command continues
//! wherever an earlier one stopped.

use anyhow::{Result, bail};
use membership::upgrade::{Cordon, MemberState};
use membership_core::Role;

/// What is left to do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The nodes that have the new release, but are not back yet or are still cordoned. They come first.
    pub(super) to_finish: Vec<String>,
    /// The nodes to install it on. The leader is last, so that leadership moves only once, to an upgraded node.
    pub(super) to_install: Vec<String>,
}

/// Plans the upgrade of the `named` members, or of all if none is named.
pub(super) fn plan(members: &[MemberState], named: &[String], new_release: &str) -> Result<Plan> {
    if let Some(unknown) = named.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        bail!("member {unknown:?} not found: run `mesh status` to list the members");
    }

    let mut selected: Vec<_> =
        members.iter().filter(|member| named.is_empty() || named.contains(&member.name)).collect();
    selected.sort_by_key(|member| (member.is_leader, member.role == Role::Voter));

    let mut plan = Plan::default();
    for member in selected {
        if !named.is_empty() || member.release.as_deref() != Some(new_release) {
            plan.to_install.push(member.name.clone());
        } else if member.cordon == Some(Cordon::Upgrade) || pending_reason(member, new_release).is_some() {
            plan.to_finish.push(member.name.clone());
        }
    }
    Ok(plan)
}

/// What clients notice when a node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Impact {
    None,
    /// The cluster has too few voters to tolerate any restart.
    ApiOutage,
}

/// Fails if `node` must not be restarted with `new_release` now.
pub(super) fn check_restart(members: &[MemberState], node: &MemberState, new_release: &str) -> Result<Impact> {
    let others = members.iter().filter(|member| member.name != node.name);

    // Release 0.4.0 does not know that a stopped node has suspended the failover of its volumes.
    let is_rollback = node.release.as_deref().is_some_and(|release| series(new_release) < series(release));
    if is_rollback && let Some(other) = others.clone().find(|member| !member.is_reachable) {
        bail!("a rollback needs every other node to be reachable, and {} is not", other.name);
    }

    let voters = others.filter(|member| member.role == Role::Voter);
    let voter_count = voters.clone().count() + 1;
    let healthy = voters.clone().filter(|voter| is_healthy_voter(voter)).count();
    if node.role != Role::Voter || healthy * 2 > voter_count {
        return Ok(Impact::None);
    }

    // One or two voters never survive a restart, so waiting for a better moment would not help.
    if voter_count <= 2 {
        return Ok(Impact::ApiOutage);
    }

    let describe =
        |voter: &MemberState| format!("{} is {}", voter.name, if voter.is_reachable { "sick" } else { "unreachable" });
    let causes: Vec<String> = voters.filter(|voter| !is_healthy_voter(voter)).map(describe).collect();
    bail!(
        "restarting it would lose quorum: only {healthy} of {voter_count} voters would be reachable and healthy, \
         because {} (see `mesh status`)",
        causes.join(" and ")
    )
}

/// Returns whether a quorum can rely on this member. A voter behind a lossy link responds, but stalls every write.
pub(super) fn is_healthy_voter(member: &MemberState) -> bool {
    member.role == Role::Voter && member.is_reachable && !member.is_sick
}

/// Returns the major and minor number of a release.
fn series(release: &str) -> Vec<u64> {
    release.split('.').take(2).map_while(|number| number.parse().ok()).collect()
}

/// Returns why a node does not yet count as upgraded.
pub(super) fn pending_reason(state: &MemberState, new_release: &str) -> Option<String> {
    if !state.is_reachable {
        return Some("it is unreachable".into());
    }
    if state.ready == Some(false) {
        return Some("it is not ready".into());
    }

    match state.release.as_deref() {
        None => Some("it does not report its release".into()),
        Some(release) => (release != new_release).then(|| format!("it runs {release}, not {new_release}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "0.9.0";
    const NEW: &str = "0.10.0";

    fn member(name: &str, role: Role, release: &str) -> MemberState {
        MemberState {
            name: name.into(),
            address: "10.0.0.1".into(),
            role,
            is_leader: false,
            is_reachable: true,
            release: Some(release.into()),
            ready: Some(true),
            cordon: None,
            is_sick: false,
        }
    }

    #[test]
    fn upgrades_leader_last_and_skips_upgraded_nodes() {
        let mut members = ["a", "b", "c"].map(|name| member(name, Role::Voter, OLD)).to_vec();
        members[0].is_leader = true;
        members.push(member("d", Role::Worker, OLD));
        members.push(member("e", Role::Voter, NEW));

        assert_eq!(plan(&members, &[], NEW).unwrap().to_install, ["d", "b", "c", "a"]);
        assert_eq!(plan(&members, &["e".into()], NEW).unwrap().to_install, ["e"]);
        assert!(plan(&members, &["x".into()], NEW).is_err());
    }

    #[test]
    fn repeated_command_finishes_a_node_that_has_the_release() {
        let new = member("a", Role::Worker, NEW);
        for (state, is_unfinished) in [
            (new.clone(), false),
            (MemberState { cordon: Some(Cordon::Other), ..new.clone() }, false),
            (MemberState { cordon: Some(Cordon::Upgrade), ..new.clone() }, true),
            (MemberState { ready: Some(false), ..new.clone() }, true),
            (MemberState { is_reachable: false, ..new }, true),
        ] {
            let plan = plan(std::slice::from_ref(&state), &[], NEW).unwrap();
            assert_eq!((plan.to_finish == ["a"], plan.to_install.len()), (is_unfinished, 0), "{state:?}");
        }
    }

    #[test]
    fn restart_needs_the_other_voters_and_a_rollback_needs_everyone() {
        // A capital letter is a reachable member. The first one restarts.
        let cases = [
            ("VVV", NEW, Some(Impact::None)),
            ("VVv", NEW, None),
            ("vVV", NEW, Some(Impact::None)),
            ("VVVVv", NEW, Some(Impact::None)),
            ("WVVv", NEW, Some(Impact::None)),
            ("VW", NEW, Some(Impact::ApiOutage)),
            ("VVVW", OLD, Some(Impact::None)),
            ("VVVw", OLD, None),
            ("wVVV", OLD, Some(Impact::None)),
        ];

        for (letters, release, expected) in cases {
            let to_member = |(index, letter): (usize, char)| {
                let role = if letter.eq_ignore_ascii_case(&'v') { Role::Voter } else { Role::Worker };
                MemberState { is_reachable: letter.is_uppercase(), ..member(&index.to_string(), role, NEW) }
            };
            let members: Vec<_> = letters.chars().enumerate().map(to_member).collect();
            assert_eq!(check_restart(&members, &members[0], release).ok(), expected, "{letters} to {release}");
        }
    }

    #[test]
    fn a_sick_voter_counts_toward_no_quorum_but_may_be_restarted() {
        let mut members = ["a", "b", "c"].map(|name| member(name, Role::Voter, OLD));
        members[1].is_sick = true;

        let error = check_restart(&members, &members[0], NEW).unwrap_err().to_string();
        assert!(error.contains("because b is sick"), "{error}");
        assert_eq!(check_restart(&members, &members[1], NEW).unwrap(), Impact::None);
    }

    #[test]
    fn node_is_back_when_reachable_ready_and_upgraded() {
        let new = member("a", Role::Voter, NEW);
        for (state, expected) in [
            (new.clone(), None),
            (MemberState { ready: None, ..new.clone() }, None),
            (MemberState { is_reachable: false, ..new.clone() }, Some("it is unreachable")),
            (MemberState { ready: Some(false), ..new.clone() }, Some("it is not ready")),
            (MemberState { release: Some(OLD.into()), ..new.clone() }, Some("it runs 0.9.0, not 0.10.0")),
            (MemberState { release: None, ..new }, Some("it does not report its release")),
        ] {
            assert_eq!(pending_reason(&state, NEW).as_deref(), expected);
        }
    }
}
