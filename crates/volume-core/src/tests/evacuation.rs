//! Which volumes keep a node from leaving.

use super::*;
use crate::survey::{Item, Kind, Survey};

#[test]
fn only_volumes_that_outlive_their_pods_and_claims_move() {
    let directory = Item {
        path: "volumes/v".into(),
        kind: Kind::Live,
        name: "v".into(),
        claim: None,
        set_aside_at: None,
        is_empty: false,
        backups: Vec::new(),
        is_deleted: false,
        is_replica: false,
        generation: None,
    };
    let survey = Survey { items: vec![directory] };

    for (is_ephemeral, is_discarded, moves) in [(false, false, true), (true, false, false), (false, true, false)] {
        let mut fixture = Fixture::new("");
        fixture.volume().is_ephemeral = is_ephemeral;
        fixture.volume().is_discarded = is_discarded;

        let evacuation = fixture.cluster.evacuation("a", &survey);
        assert_eq!(evacuation.to_move == ["v"], moves, "{evacuation:?}");
        assert_eq!(evacuation.discarded == ["v"], !moves, "{evacuation:?}");
    }
}
