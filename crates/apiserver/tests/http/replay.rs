//! At every revision, a list plus the watch that continues from it must equal a fresh list. Every informer relies on
//! this.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes>.

use std::collections::BTreeMap;

use api::kinds::config_map::CONFIG_MAP;
use api_json::{Value, json};
use apiserver::Client;
use apiserver::client::PatchType;
use apiserver::object::name_of;
use apiserver::request::Change;
use auth::User;
use store::{Record, Revision};

use crate::cluster::Cluster;

const WRITES: u64 = 150;

/// A watch starts after every this many writes.
const WATCH_EVERY: usize = 25;

/// A client's view: the revision of each object by name.
type State = BTreeMap<String, Revision>;

/// The label selector. Objects also enter and leave the selection when their labels change.
const SELECTED: (&str, &str) = ("labelSelector", "x=1");

fn named(record: &Record) -> String {
    name_of(&record.key).to_owned()
}

async fn list(client: &Client) -> (Revision, State) {
    let items = client.list(&CONFIG_MAP, "default", &[SELECTED]).await.unwrap();
    (items.revision, items.records.iter().map(|record| (named(record), record.modified)).collect())
}

/// Creates, updates, relabels or deletes one of a few objects. Some writes fail and some are no-ops.
async fn write(client: &Client, draw: u64) {
    let name = format!("m{}", draw % 5);
    let label = ((draw >> 8) % 2).to_string();
    let content = (draw >> 16) % 3;
    let object =
        json!({ "metadata": { "name": name, "labels": { "x": label } }, "data": { "k": content.to_string() } });
    // Failures are expected, because the object may or may not exist.
    let _refused = match (draw >> 24) % 4 {
        0 => client.create(&CONFIG_MAP, "default", &object).await.is_err(),
        1 => client.delete(&CONFIG_MAP, "default", &name, &Value::Null).await.is_err(),
        _ => client.patch(&CONFIG_MAP, "default", &name, "", &object, PatchType::MergePatch).await.is_err(),
    };
}

/// Watches from the first list and compares the result with each later list.
async fn replay(client: &Client, lists: &[(Revision, State)]) {
    let (from, mut state) = lists[0].clone();
    let since = from.0.to_string();
    let mut feed = client.watch(&CONFIG_MAP, "default", &[SELECTED, ("resourceVersion", &since)]).await.unwrap();
    let mut later = lists.iter().peekable();
    loop {
        let changes = feed.next().await.expect("the watch stays open");
        for change in changes {
            let at = match &change {
                Change::Added(record) | Change::Modified(record) => record.modified,
                Change::Deleted(_, revision) => *revision,
                other => panic!("from {from:?}: {other:?}"),
            };
            while let Some((revision, expect)) = later.next_if(|(revision, _)| *revision < at) {
                assert_eq!(&state, expect, "from {from:?}, at {revision:?}");
            }
            match change {
                Change::Added(record) => {
                    assert_eq!(state.insert(named(&record), record.modified), None, "added at {at:?}");
                }
                Change::Modified(record) => assert!(state.insert(named(&record), at).is_some(), "modified at {at:?}"),
                Change::Deleted(record, _) => assert!(state.remove(&named(&record)).is_some(), "deleted at {at:?}"),
                Change::Bookmark { .. } | Change::Failed(_) => {}
            }
        }
        // The last write matches the selector, so its event arrives and only the last list remains.
        if later.len() == 1 {
            assert_eq!(lists.last().map(|(_, last)| last), Some(&state), "from {from:?}, at the end");
            return;
        }
    }
}

#[tokio::test]
async fn list_and_watch_reproduce_every_revision() {
    let cluster = Cluster::new().await;
    let client = cluster.server.client().as_user(User::new("admin", &["system:masters"]), "test");
    let mut lists = vec![list(&client).await];
    let mut draw = 1u64;
    for _ in 0..WRITES {
        // Knuth's linear congruential generator; the high bits are the random ones.
        draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        write(&client, draw >> 32).await;
        lists.push(list(&client).await);
    }
    let last = json!({ "metadata": { "name": "last", "labels": { "x": "1" } } });
    client.create(&CONFIG_MAP, "default", &last).await.unwrap();
    lists.push(list(&client).await);
    assert!(lists.iter().any(|(_, state)| state.len() > 2), "the writes create objects");
    for start in (0..lists.len()).step_by(WATCH_EVERY) {
        replay(&client, &lists[start..]).await;
    }
}
