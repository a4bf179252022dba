//! Decodes the metric blocks that nodes return and merges them into series. These functions block.

use std::collections::{BTreeMap, BTreeSet};

use monitoring_promql::{Budget, Labels, POINT_BYTES, QueryError, Series, labels_bytes};
use monitoring_tsdb::{Block, Run};

use super::fan_out::Encoded;
use super::state_metrics::Visibility;

/// Memory of one sample while it is loaded: as a value of a block, and as a point of a series.
const SAMPLE_BYTES: usize = size_of::<f64>() + POINT_BYTES;

/// Decodes and merges the nodes' blocks, and returns the series that the user may see. They stay reserved in `budget`.
pub(super) fn load(
    encoded: &mut Encoded,
    visibility: &mut Visibility,
    budget: &Budget,
) -> Result<Vec<Series>, QueryError> {
    let mut by_labels: BTreeMap<Labels, Series> = BTreeMap::new();
    for (parts, _reservation) in std::mem::take(&mut encoded.nodes) {
        let mut node_block = Block::default();
        for block in decoded(parts, &mut encoded.warnings) {
            budget.reserve(block.runs.iter().map(|run| run.values.len() * SAMPLE_BYTES).sum())?;
            let previous_runs = node_block.runs.len();
            node_block.extend(block);
            // A series that continues from the previous hour is charged for its labels only once.
            budget.reserve(node_block.runs[previous_runs..].iter().map(|run| 2 * labels_bytes(&labels(run))).sum())?;
        }
        add_node_series(node_block, &mut by_labels);
    }

    let visible = |mut series: Series| {
        let since = visibility.visible_since(&series.labels)?;
        series.points.retain(|(at, _)| *at >= since);
        Some(series)
    };
    Ok(by_labels.into_values().filter_map(visible).collect())
}

/// The distinct label sets that the user may see.
pub(super) fn label_sets(
    encoded: &mut Encoded,
    visibility: &mut Visibility,
    budget: &Budget,
) -> Result<BTreeSet<Labels>, QueryError> {
    let mut visible = BTreeSet::new();
    for (parts, _reservation) in std::mem::take(&mut encoded.nodes) {
        for run in decoded(parts, &mut encoded.warnings).flat_map(|block| block.runs) {
            let labels: Labels = run.labels.into_iter().collect();
            if !visible.contains(&labels) && visibility.visible_since(&labels).is_some() {
                // Once here, and once more for the response.
                budget.reserve(2 * labels_bytes(&labels))?;
                visible.insert(labels);
            }
        }
    }
    Ok(visible)
}

/// Decodes one node's blocks. A block that cannot be decoded is skipped with a warning.
fn decoded(parts: Vec<Vec<u8>>, warnings: &mut Vec<String>) -> impl Iterator<Item = Block> {
    parts.into_iter().filter_map(|part| {
        let decoded = Block::decode(&part, None).map(|(block, _)| block);
        decoded.inspect_err(|error| warnings.push(format!("some of a node's metrics are missing: {error}"))).ok()
    })
}

fn labels(run: &Run) -> Labels {
    run.labels.iter().cloned().collect()
}

/// A timestamp and a value. `None` marks the series as stale.
type Point = (i64, Option<f64>);

/// Maximum gap, in milliseconds, when a series moves between nodes. The leader records the metrics of cluster objects,
/// and leadership can change.
const HANDOVER: i64 = 65_000;

/// Adds one node's series. The end of a series becomes a staleness marker, so that its last value does not linger for
/// minutes.
fn add_node_series(block: Block, by_labels: &mut BTreeMap<Labels, Series>) {
    let Block { ticks, runs } = block;
    let mut node_series: BTreeMap<Labels, Vec<Point>> = BTreeMap::new();
    for run in runs {
        let merged = node_series.entry(run.labels.into_iter().collect()).or_default();
        if merged.is_empty() {
            merged.reserve_exact(run.values.len() + 1);
        }

        let end = ticks.get(run.first + run.values.len()).map(|at| (*at, None));
        let points = ticks[run.first..].iter().copied().zip(run.values.into_iter().map(Some));
        for point in points.chain(end) {
            match merged.last_mut() {
                // The series continued without a gap.
                Some(last) if last.0 == point.0 && last.1.is_none() => *last = point,
                Some(last) if last.0 >= point.0 => {}
                _ => merged.push(point),
            }
        }
    }

    for (labels, points) in node_series {
        let series = by_labels.entry(labels.clone()).or_insert_with(|| Series { labels, points: Vec::new() });
        join(&mut series.points, points);
    }
}

/// Merges the points of one series from several nodes.
fn join(merged: &mut Vec<Point>, other: Vec<Point>) {
    if merged.is_empty() {
        *merged = other;
        return;
    }

    merged.extend(other);
    // A value sorts before a staleness marker of the same time, and so replaces it.
    merged.sort_by_key(|(at, value)| (*at, value.is_none()));
    merged.dedup_by_key(|(at, _)| *at);

    // Drop a staleness marker if another node continues the series soon after it.
    let next: Vec<Option<i64>> = merged.iter().skip(1).map(|(at, value)| value.map(|_| *at)).chain([None]).collect();
    let mut next = next.into_iter();
    merged.retain(|(at, value)| {
        let next = next.next().flatten();
        value.is_some() || next.is_none_or(|next| next - at > HANDOVER)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_series_gets_staleness_marker() {
        let labels = || vec![("a".to_owned(), "b".to_owned())];
        let run = |first, values: &[f64]| Run { labels: labels(), first, values: values.to_vec() };
        let check = |runs: Vec<Run>, expect: &[(i64, Option<f64>)]| {
            let mut all = BTreeMap::new();
            add_node_series(Block { ticks: vec![1, 2, 3, 4], runs }, &mut all);
            assert_eq!(all.values().next().expect("a series").points, expect);
        };
        check(vec![run(0, &[1.0, 2.0])], &[(1, Some(1.0)), (2, Some(2.0)), (3, None)]);
        check(vec![run(0, &[1.0]), run(3, &[4.0])], &[(1, Some(1.0)), (2, None), (4, Some(4.0))]);
        check(
            vec![run(0, &[1.0]), run(1, &[2.0, 3.0, 4.0])],
            &[(1, Some(1.0)), (2, Some(2.0)), (3, Some(3.0)), (4, Some(4.0))],
        );
    }

    #[test]
    fn series_can_continue_on_another_node() {
        let labels = || vec![("a".to_owned(), "b".to_owned())];
        let mut all = BTreeMap::new();
        let mut add_block = |ticks: &[i64], values: &[f64]| {
            let runs = vec![Run { labels: labels(), first: 0, values: values.to_vec() }];
            add_node_series(Block { ticks: ticks.to_vec(), runs }, &mut all);
        };
        add_block(&[70_000, 100_000], &[3.0, 4.0]);
        add_block(&[0, 30_000, 60_000], &[1.0, 2.0]);
        add_block(&[300_000], &[5.0]);
        let expect = [(0, 1.0), (30_000, 2.0), (70_000, 3.0), (100_000, 4.0), (300_000, 5.0)]
            .map(|(at, value)| (at, Some(value)));
        assert_eq!(all.values().next().expect("a series").points, expect);
    }
}
