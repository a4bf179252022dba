//! Tests the ledger through permits.

use proptest::prelude::*;

use super::*;

const LIMIT: Cost = Cost { bytes: 1 << 20, files: 16 };

#[tokio::test]
async fn flood_wakes_its_own_connections_and_is_counted() {
    let budget = Budget::fixed("flooded", LIMIT);
    let visitor = budget.admit(Source(1));
    let first = budget.admit(Source(2));
    let task = tokio::spawn(async move { first.until_shed(std::future::pending::<()>()).await });
    tokio::task::yield_now().await;

    let _flood: Vec<_> = (0..114).map(|_| budget.admit(Source(2))).collect();

    assert_eq!(task.await.unwrap(), None);
    assert!(!visitor.is_shed());
    let labels = [("listener", "flooded"), ("reason", "sockets")];
    assert!(crate::shed_counts().iter().any(|count| count.labels == labels && count.total == 100));
}

#[test]
fn released_memory_causes_no_shedding() {
    let budget = Budget::fixed("test", LIMIT);
    let permits: Vec<_> = (0..10).map(|_| budget.admit(Source(1))).collect();
    for permit in &permits {
        drop(permit.charge(Cost::memory(LIMIT.bytes / 2)));
    }

    assert!(!permits.iter().any(Permit::is_shed));
}

#[test]
fn authenticated_client_cannot_lock_out_another() {
    let budget = Budget::fixed("test", LIMIT);
    let sign_in = |source| {
        let permit = budget.admit(Source(source));
        permit.mark_authenticated();
        permit.busy(Cost::default())
    };

    let _watches: Vec<_> = (0..100).map(|_| sign_in(1)).collect();
    assert!(!sign_in(2).permit().is_shed());
}

proptest! {
    #[test]
    fn stays_within_the_limit_and_never_sheds_users_for_strangers(
        steps in prop::collection::vec((0..6_u8, 0..1000_usize, 0..400_000_usize), 0..300),
    ) {
        let budget = Budget::fixed("test", LIMIT);
        let user = budget.admit(Source(0));
        user.mark_authenticated();

        let mut anonymous = Vec::new();
        for (action, pick, bytes) in steps {
            if action < 2 || anonymous.is_empty() {
                anonymous.push((budget.admit(Source(pick as u64 % 4)), Vec::new()));
            }
            let index = pick % anonymous.len();
            let (permit, requests) = &mut anonymous[index];
            let cost = Cost { bytes, files: pick % 2 };
            match action {
                2 | 3 => requests.push((cost, permit.busy(cost))),
                4 => drop(requests.pop()),
                5 => drop(anonymous.swap_remove(index)),
                _ => {}
            }

            let mut used = Cost::default();
            for (_, requests) in anonymous.iter().filter(|(permit, _)| !permit.is_shed()) {
                used += Cost::SOCKET;
                requests.iter().for_each(|(cost, _)| used += *cost);
            }
            prop_assert!(used.bytes <= LIMIT.bytes && used.files < LIMIT.files);
            prop_assert!(!user.is_shed());
        }

        drop(anonymous);
        prop_assert_eq!(budget.0.lock().unauthenticated.reserved, Cost::default());
    }
}
