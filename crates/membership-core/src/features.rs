//! The feature level, which gates what commands and members may use, so that no member receives something that its
//! release does not understand. It is a flag in the store. The leader raises it once every member supports the next
//! level ([`raise`]), and it is never lowered.
//!
//! All members count, not only the voters: any of them may become a voter, and one that is down may come back. Check
//! [`level`] before creating a command or message that an older release does not understand.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{Command, Guard, Op, Record, Revision, View};

use crate::id::NodeId;
use crate::keys;
use crate::member::{Member, decode, members, put};

/// The store flag that holds the level.
pub const FLAG: &str = "feature_level";

/// The level of clusters created before the flag existed.
pub const OLDEST: u32 = 1;

/// The highest level that this release supports. A level's meaning never changes, and each new feature takes the next
/// one:
///
/// 1. The first release.
/// 2. Members report the level that they support.
/// 3. The filter of former members ([`crate::former`]), worker-only join tokens, and CA rotation.
/// 4. Non-voters send heartbeats to voters.
/// 5. Relays, and members' reachability and sites.
/// 6. Signed gossip records. Members report this level, but it is never activated.
/// 7. Leases and replicas of local volumes, and gossip that carries the membership. This level is also only reported.
/// 8. The kinds and fields that Kubernetes 1.37 adds.
pub const NEWEST: u32 = 8;

/// The level that the previous release reports. A node that supports less cannot join.
pub const OLDEST_PEER: u32 = 7;

/// The highest level that is activated without being needed. A cluster that stays here can still be rolled back to the
/// previous release, and admits its nodes.
pub const AUTOMATIC: u32 = 4;

/// From this level on, every member can use relays. It is activated when a member first needs it.
pub const RELAYS: u32 = 5;

/// From this level on, every member understands `api::additions`. They are served once the level is [`available`], and
/// the first write that depends on one activates it.
pub const API_ADDITIONS: u32 = 8;

/// Members that support this level grant and obey the leases of local volumes, and store their replicas.
pub const VOLUME_FAILOVER: u32 = 7;

/// Members that support this level can revoke certificates that are backdated by only five minutes.
pub const SHORT_BACKDATE: u32 = 5;

/// From this level on, every member supports members that are barred from voting, and two versions of a CA.
pub const TRUST: u32 = 3;

/// Returns the active feature level.
pub fn level(view: &View) -> u32 {
    view.flag(FLAG).parse().unwrap_or(OLDEST)
}

/// Returns the level that each member supports. A member without an entry runs the first release or has just joined.
pub fn known(view: &View) -> BTreeMap<NodeId, u32> {
    reported_after(view, Revision(0))
}

/// Returns whether a member supports a level, according to a list of reported levels that is sorted by ID.
pub fn supports(reported: &[(NodeId, u32)], id: NodeId, level: u32) -> bool {
    let index = reported.binary_search_by_key(&id, |(member, _)| *member);
    index.is_ok_and(|index| reported[index].1 >= level)
}

/// Returns the levels reported after revision `after`.
pub fn reported_after(view: &View, after: Revision) -> BTreeMap<NodeId, u32> {
    let records = view.range(keys::FEATURES, None).filter(|record| record.modified > after);
    let known = records.filter_map(|record| {
        let id = record.key.strip_prefix(keys::FEATURES)?.parse().ok()?;
        Some((id, decode(record)?))
    });
    known.collect()
}

/// Returns the operation that records the level a member supports.
pub fn report(member: NodeId, level: u32) -> Op {
    put(keys::features(member), &level)
}

/// Returns the level to raise to, if all members and this release support a higher one than `now`.
pub fn raise(members: impl IntoIterator<Item = NodeId>, known: &BTreeMap<NodeId, u32>, now: u32) -> Option<u32> {
    let lowest = members.into_iter().map(|member| known.get(&member).copied().unwrap_or(OLDEST)).min()?;

    let level = lowest.min(AUTOMATIC);
    (level > now).then_some(level)
}

/// Returns the precondition and operation that activate a level, unless the level changes concurrently.
pub fn activate(view: &View, level: u32) -> (Guard, Op) {
    (unchanged(view), set_level(level))
}

/// Returns the precondition that the active level is still the one in `view`.
pub fn unchanged(view: &View) -> Guard {
    Guard::Flag(FLAG.into(), view.flag(FLAG).into())
}

/// Makes a command also activate `needed` if that is above the active level. No member may be [`lacking`] it.
pub fn require(view: &View, needed: u32, command: &mut Command) {
    if level(view) < needed {
        let (guard, op) = activate(view, needed);
        command.guards.push(guard);
        command.ops.push(op);
    }
}

/// Returns whether a level is active, or could be activated because every member supports it.
pub fn available(view: &View, needed: u32) -> bool {
    // This avoids decoding the members, because requests for unknown paths call it.
    let supports = |member: &Arc<Record>| {
        let reported = view.get(&member.key.replacen(keys::MEMBERS, keys::FEATURES, 1));
        reported.and_then(|record| decode::<u32>(record)).is_some_and(|level| level >= needed)
    };
    level(view) >= needed || view.range(keys::MEMBERS, None).all(supports)
}

/// Returns the names of the members that do not support `level`, or have not reported their level yet.
pub fn lacking(view: &View, level: u32) -> Vec<String> {
    let known = known(view);
    let lacks = |member: &Member| known.get(&member.id).is_none_or(|supported| *supported < level);
    members(view).into_iter().filter(lacks).map(|member| member.name).collect()
}

/// Returns the operation that sets the level. A new cluster starts at [`AUTOMATIC`].
pub fn set_level(level: u32) -> Op {
    Op::SetFlag(FLAG.into(), level.to_string().into())
}

#[cfg(test)]
mod tests {
    use store::{Entry, Outcome, RequestId, State};

    use super::*;
    use crate::{Role, fixture};

    #[test]
    fn raises_once_all_members_support_level_and_never_lowers() {
        // Each member's level (0 means none), the active level, and the expected new level.
        let rows: &[(&[u32], u32, Option<u32>)] = &[
            (&[2, 2, 2], 1, Some(2)),
            (&[2, 2, 1], 1, None),
            (&[2, 2, 0], 1, None),
            (&[2], 1, Some(2)),
            (&[2, 2], 2, None),
            (&[1, 2], 2, None),
            // The leader runs an older release than the others, so it activates its own highest level.
            (&[7, 7, 7], 1, Some(AUTOMATIC)),
            (&[7, 7, 7], AUTOMATIC, None),
            (&[], 1, None),
        ];

        for (levels, now, expected) in rows {
            let reported = (1..).map(NodeId).zip(levels.iter().copied());
            let known = reported.clone().filter(|(_, level)| *level > 0).collect();
            let members = reported.map(|(id, _)| id);
            assert_eq!(raise(members, &known, *now), *expected, "{levels:?} at {now}");
        }
    }

    #[test]
    fn removed_member_does_not_block_raise() {
        let known = BTreeMap::from([(NodeId(1), 2), (NodeId(2), 1)]);
        assert_eq!(raise([NodeId(1)], &known, 1), Some(2));
    }

    #[test]
    fn level_is_activated_once() {
        let mut state = State::default();
        assert_eq!((level(&state.view()), known(&state.view())), (OLDEST, BTreeMap::new()));

        let (guard, op) = activate(&state.view(), 2);
        let outcomes = [1, 2].map(|request| {
            let guards = vec![guard.clone()];
            let ops = vec![op.clone(), report(NodeId(5), 2)];
            let command = Command { request: RequestId(request), guards, ops };
            state.apply(Entry { index: request as u64, term: 1 }, &command).outcome
        });

        assert!(matches!(outcomes, [Outcome::Applied { .. }, Outcome::Refused(_)]), "{outcomes:?}");
        assert_eq!((level(&state.view()), known(&state.view())), (2, BTreeMap::from([(NodeId(5), 2)])));
    }

    fn state_after(ops: Vec<Op>) -> State {
        let mut state = State::default();
        state.apply(Entry { index: 1, term: 1 }, &Command { request: RequestId(1), guards: Vec::new(), ops });
        state
    }

    #[test]
    fn member_supports_levels_up_to_the_one_it_reported() {
        let mut ops = vec![report(NodeId(1), 5), report(NodeId(2), 4)];
        ops.extend((1..=3).map(|id| put(keys::member(NodeId(id)), &fixture::member(id, Role::Worker))));
        let view = state_after(ops).view();
        let reported: Vec<_> = known(&view).into_iter().collect();

        assert_eq!([1, 2, 3].map(|id| supports(&reported, NodeId(id), 5)), [true, false, false]);
        assert_eq!(lacking(&view, 5), ["n2", "n3"]);
        assert!(!available(&view, 4), "a member has not reported its level");
    }

    #[test]
    fn requiring_a_level_never_lowers_it() {
        let view = state_after(vec![set_level(4)]).view();

        for (needed, activates) in [(3, false), (4, false), (5, true)] {
            let mut command = Command { request: RequestId(2), guards: Vec::new(), ops: Vec::new() };
            require(&view, needed, &mut command);

            assert_eq!(command.ops, Vec::from_iter(activates.then(|| set_level(needed))));
            assert_eq!(command.guards.len(), usize::from(activates));
        }
    }
}
