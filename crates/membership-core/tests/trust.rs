//! Tests that the stored records of CA rotation and certificate revocation stay readable.

use std::collections::{BTreeMap, BTreeSet};

use membership_core::trust::{Rotation, revoked_certificates, revoked_users, rotation};
use membership_core::{keys, member};
use serde_json::json;
use store::{Command, Entry, RequestId, State};

#[test]
fn reads_the_stored_records() {
    let ops = vec![
        member::put(keys::ROTATION.into(), &json!({ "begun": 5 })),
        member::put("mesh/revoked/users/ann".into(), &json!({ "before": 7 })),
        member::put("mesh/revoked/certificates/0a".into(), &json!({ "user": "bob", "expires": 9 })),
    ];

    let mut state = State::default();
    state.apply(Entry { index: 1, term: 1 }, &Command { request: RequestId(1), guards: Vec::new(), ops });

    let view = state.view();
    assert_eq!(rotation(&view), Some(Rotation { started_at: 5 }));
    assert_eq!(revoked_users(&view), BTreeMap::from([("ann".to_owned(), 7)]));
    assert_eq!(revoked_certificates(&view), BTreeSet::from(["0a".to_owned()]));
}
