//! What Mesh encodes in a repository's path and in a snapshot's tags.

use volume_core::Backup;
use volume_core::ownership::Series;
use volume_data::repository::Snapshot;

use super::{text, texts};
use crate::Target;

pub(super) const LABELS: Target = Target {
    name: "backup paths and tags",
    run: |bytes| {
        let text = text(bytes);

        let series = Series { incarnation: u64::MAX, key: 1 };
        assert_eq!(Series::of(&series.path(&text)), series, "no volume's name hides the owner");

        let snapshot = |line: &str| {
            let tags = line.split(' ').map(str::to_owned).collect();
            Snapshot { id: line.to_owned(), time: line.len() as i64, bytes: 0, pin: None, tags }
        };
        let backups = volume::tags::decode(&text.lines().map(snapshot).collect::<Vec<_>>());
        assert_eq!(backups.len(), text.lines().count(), "no tag hides a backup");
        assert!(backups.is_sorted_by_key(Backup::order));
    },
    seeds: || texts(&["volumes/a_b.c-0_1.1f-2", "sequence=7 after=3 uptime=60 dump=true instant=a with=b\nclaim=c"]),
};
