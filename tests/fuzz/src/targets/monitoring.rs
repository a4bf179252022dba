//! The monitoring history: metrics on disk and between nodes, and user queries.

use monitoring_promql::{Budget, Grid, Query, Series};
use monitoring_tsdb::{Block, SubjectUpdate};

use super::{text, texts};
use crate::Target;

fn block() -> Block {
    let labels = || vec![("__name__", "a"), ("pod", "b")];
    let mut block = Block::default();
    (1..9).for_each(|at| _ = block.push(at, &[(labels(), at as f64), (Vec::new(), 0.5)], &[]));
    block
}

/// Metric blocks. A block that decodes must survive re-encoding.
pub(super) const METRICS: Target = Target {
    name: "figures",
    run: |bytes| {
        if let Ok((block, length)) = Block::decode(bytes, None) {
            assert!(length <= bytes.len());
            assert!(Block::decode(&block.encode(), None).is_ok(), "a decoded block can be re-encoded");
        }
    },
    seeds: || vec![block().encode()],
};

/// The journal of metric changes.
pub(super) const JOURNAL: Target = Target {
    name: "metrics journal",
    run: |bytes| _ = monitoring_tsdb::fuzz::journal(bytes),
    seeds: || {
        let labels = |pod: &str| vec![("__name__".to_owned(), "a".to_owned()), ("pod".to_owned(), pod.to_owned())];
        let sample = |pod: &str| SubjectUpdate {
            subject: pod.to_owned(),
            samples: vec![(labels(pod), 1.0), (labels("c"), 0.5)],
        };
        vec![monitoring_tsdb::fuzz::journal_of(&[sample("a"), sample("b")])]
    },
};

/// PromQL and LogQL queries, which must return a result or an error.
pub(super) const QUERIES: Target = Target {
    name: "PromQL and LogQL",
    run: |bytes| {
        let query = text(bytes);
        if let Ok((_, filters)) = monitoring_logs::logql::parse(&query)
            && let Ok(Some(pipeline)) = monitoring_logs::pipeline::Pipeline::of(&filters, &mut Default::default())
        {
            let _ = pipeline.run(&monitoring_logs::Source::default(), false, bytes);
        }
        let _ = monitoring_logs::logql::parse_metric_query(&query);

        let Ok(query) = Query::parse(&query) else { return };
        let grid = Grid { start: 60_000, step: 1000, count: 3 };
        let _ = query.needs(grid);

        let points = (0..60).map(|at| (at * 1000, Some(at as f64))).collect();
        let labels = [("__name__".to_owned(), "a".to_owned()), ("le".to_owned(), "1".to_owned())].into();
        let _ = query.run(grid, &[Series { labels, points }], &Budget::default());
    },
    seeds: || {
        texts(&[
            r#"sum by (pod) (rate(a{pod=~"b.*"}[5m] offset 1m)) / on(pod) group_left(x) b"#,
            r#"histogram_quantile(0.9, a) or topk(2, max_over_time(a[1m:1s])) > bool 3"#,
            r#"label_replace(a, "x", "$1", "le", "(.*)") - clamp_max(a, 2) ^ 2"#,
            r#"{app="web"} |= "error" !~ `a.*b`"#,
            r#"{a="é"} | logfmt | pattern `<a> <_>|<b>` | json c="d[0]" | (a > 1s or b="") | line_format "{{.a|trim}}""#,
            r#"quantile_over_time(0.5, {} | label_format a=b | unwrap bytes(a) [1m]) by (a)"#,
        ])
    },
};
