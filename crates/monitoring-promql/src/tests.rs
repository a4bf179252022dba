//! Tests that queries give the same results as in Prometheus.

mod limits;
mod rules;

use crate::{Budget, Grid, Labels, Query, Row, Series, Value};

const MINUTE: i64 = 60_000;

/// Builds a series with one sample per minute.
fn series(labels: &str, values: &[f64]) -> Series {
    let labels: Labels =
        labels.split(',').filter_map(|one| one.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect();
    let points = values.iter().enumerate().map(|(minute, value)| (minute as i64 * MINUTE, Some(*value)));
    Series { labels, points: points.collect() }
}

fn sample_series() -> Vec<Series> {
    let mut stale = series("__name__=mem,pod=c,node=n2", &[9.0, 9.0]);
    stale.points.push((2 * MINUTE, None));
    vec![
        // Grows by 1 per second, with a counter reset after the third minute.
        series("__name__=cpu,pod=a,node=n1", &[0.0, 60.0, 120.0, 180.0, 0.0, 60.0, 120.0]),
        series("__name__=cpu,pod=b,node=n2", &[600.0, 720.0, 840.0, 960.0, 1080.0, 1200.0, 1320.0]),
        series("__name__=mem,pod=a,node=n1", &[1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]),
        series("__name__=mem,pod=b,node=n2", &[4.0; 7]),
        stale,
        series("__name__=info,node=n1,zone=z1", &[1.0; 7]),
        series("__name__=info,node=n2,zone=z2", &[1.0; 7]),
        series("__name__=h_bucket,le=1", &[2.0; 7]),
        series("__name__=h_bucket,le=2", &[6.0; 7]),
        series("__name__=h_bucket,le=+Inf", &[8.0; 7]),
    ]
}

fn format_value(value: Value) -> String {
    let values = |values: &[Option<f64>]| {
        let one = |value: &Option<f64>| {
            value.map_or("_".to_owned(), |value| format!("{}", (value * 1000.0).round() / 1000.0))
        };
        values.iter().map(one).collect::<Vec<_>>().join(" ")
    };
    let labels =
        |labels: &Labels| labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",");
    match value {
        Value::Scalar(all) => values(&all.into_iter().map(Some).collect::<Vec<_>>()),
        Value::Vector(rows) => rows
            .iter()
            .map(|row| format!("{{{}}} {}", labels(&row.labels), values(&row.values)))
            .collect::<Vec<_>>()
            .join("; "),
        Value::Points(all) => {
            let points = all.iter().map(|one| format!("{{{}}} {}", labels(&one.labels), one.points.len()));
            points.collect::<Vec<_>>().join("; ")
        }
        Value::Text(text) => text,
    }
}

fn run_query(query: &str, grid: Grid) -> String {
    let outcome = Query::parse(query).and_then(|query| {
        // Data outside the planned ranges must not affect the result.
        let needs = query.needs(grid);
        let mut input = sample_series();
        for one in &mut input {
            let is_needed = |at: i64| needs.iter().any(|need| (need.from..=need.to).contains(&at));
            one.points.retain(|(at, _)| is_needed(*at));
        }
        query.run(grid, &input, &Budget::default()).map(|(value, _)| value)
    });
    outcome.map_or_else(|error| format!("! {error}"), format_value)
}

/// Checks an instant query at minute 5.
fn check(query: &str, expect: &str) {
    assert_eq!(run_query(query, Grid { start: 5 * MINUTE, step: 1, count: 1 }), expect, "{query}");
}

/// Checks a range query at minutes 4, 5 and 6.
fn check_range(query: &str, expect: &str) {
    assert_eq!(run_query(query, Grid { start: 4 * MINUTE, step: MINUTE, count: 3 }), expect, "{query}");
}

#[test]
fn selectors_return_latest_value_unless_stale() {
    check("mem", "{__name__=mem,node=n1,pod=a} 6; {__name__=mem,node=n2,pod=b} 4");
    check("mem{pod=~\"b|c\"}", "{__name__=mem,node=n2,pod=b} 4");
    check("{__name__=~\"m.*\",node!=\"n2\"}", "{__name__=mem,node=n1,pod=a} 6");
    check("mem{pod=\"a\"} offset 2m", "{__name__=mem,node=n1,pod=a} 4");
    check_range("mem{pod=\"a\"}", "{__name__=mem,node=n1,pod=a} 5 6 7");
    check("mem{pod=\"a\"}[2m]", "{__name__=mem,node=n1,pod=a} 2");
}

#[test]
fn functions_over_ranges() {
    check("rate(cpu[5m])", "{node=n1,pod=a} 0.75; {node=n2,pod=b} 2");
    check("increase(cpu{pod=\"b\"}[2m])", "{node=n2,pod=b} 240");
    check("irate(cpu[5m])", "{node=n1,pod=a} 1; {node=n2,pod=b} 2");
    check("delta(mem{pod=\"a\"}[5m])", "{node=n1,pod=a} 5");
    check("avg_over_time(mem{pod=\"a\"}[3m])", "{node=n1,pod=a} 5");
    check("max_over_time(mem[3m]) - min_over_time(mem[3m])", "{node=n1,pod=a} 2; {node=n2,pod=b} 0");
    check("quantile_over_time(0.5, mem{pod=\"a\"}[3m])", "{node=n1,pod=a} 5");
    check("last_over_time(mem{pod=\"c\"}[10m])", "{__name__=mem,node=n2,pod=c} 9");
    check("changes(mem{pod=\"a\"}[3m]) + resets(cpu[5m])", "{node=n1,pod=a} 3");
    check("predict_linear(mem{pod=\"a\"}[5m], 60)", "{node=n1,pod=a} 7");
    check("max_over_time(rate(cpu{pod=\"b\"}[2m])[3m:1m])", "{node=n2,pod=b} 2");
    check_range("sum(rate(cpu[2m]))", "{} 2 2.5 3");
}

#[test]
fn extreme_values_keep_their_precision() {
    let cases: &[(&str, &[f64], f64)] = &[
        ("sum_over_time", &[3.0, 1e90, 4.0, -1e90], 7.0),
        ("sum_over_time", &[1.0, f64::INFINITY], f64::INFINITY),
        ("avg_over_time", &[3.0, 1e90, 5.0, -1e90], 2.0),
        ("avg_over_time", &[f64::MAX, f64::MAX], f64::MAX),
        ("stdvar_over_time", &[0.1, 0.1, 0.1], 0.0),
        ("stdvar_over_time", &[1.0, 3.0, 5.0, 7.0], 5.0),
        ("changes", &[f64::NAN, f64::NAN, 1.0], 1.0),
    ];
    for (function, values, expected) in cases {
        let query = Query::parse(&format!("{function}(x[10m])")).unwrap();
        let grid = Grid { start: 5 * MINUTE, step: 1, count: 1 };
        let (result, _) = query.run(grid, &[series("__name__=x", values)], &Budget::default()).unwrap();
        let row = Row { labels: Labels::new(), values: vec![Some(*expected)] };
        assert_eq!(result, Value::Vector(vec![row]), "{function} of {values:?}");
    }
}

#[test]
fn aggregations() {
    check("sum(mem)", "{} 10");
    check("sum by (node) (mem)", "{node=n1} 6; {node=n2} 4");
    check("max without (pod) (mem)", "{node=n1} 6; {node=n2} 4");
    check("count(mem) + 1", "{} 3");
    check("avg(mem)", "{} 5");
    check("quantile(0.5, mem)", "{} 5");
    check("topk(1, mem)", "{__name__=mem,node=n1,pod=a} 6");
    check_range("bottomk(1, mem)", "{__name__=mem,node=n2,pod=b} 4 4 4");
}

#[test]
fn operators_and_vector_matching() {
    check("1 + 2 * 3 ^ 2 ^ 0", "7");
    check("-2 ^ 2", "-4");
    check("2 ^ -1 * 6", "3");
    check("12 / -2 * 3", "-18");
    check("10 - 2 - 3", "5");
    check("-mem{pod=\"a\"} / 2", "{node=n1,pod=a} -3");
    check("mem > 5", "{__name__=mem,node=n1,pod=a} 6");
    check("5 < bool mem", "{node=n1,pod=a} 1; {node=n2,pod=b} 0");
    check("mem * on(node) group_left(zone) info", "{node=n1,pod=a,zone=z1} 6; {node=n2,pod=b,zone=z2} 4");
    check("info * on(node) group_right() mem", "{node=n1,pod=a} 6; {node=n2,pod=b} 4");
    check("sum by (node) (mem) / ignoring(zone) info", "{node=n1} 6; {node=n2} 4");
    check("mem and on(node) info{zone=\"z1\"}", "{__name__=mem,node=n1,pod=a} 6");
    check("mem unless on(node) info{zone=\"z1\"}", "{__name__=mem,node=n2,pod=b} 4");
    check("mem{pod=\"a\"} or mem", "{__name__=mem,node=n1,pod=a} 6; {__name__=mem,node=n2,pod=b} 4");
    let expected_error =
        "! found several series for the match group {}: many-to-one matching must be explicit (group_left/group_right)";
    check("mem + on() info", expected_error);
}

#[test]
fn functions() {
    check("histogram_quantile(0.5, h_bucket)", "{} 1.5");
    check("histogram_quantile(0.9, h_bucket)", "{} 2");
    check(
        "label_replace(mem{pod=\"a\"}, \"x\", \"$1-y\", \"node\", \"(.).*\")",
        "{__name__=mem,node=n1,pod=a,x=n-y} 6",
    );
    check("label_join(mem{pod=\"a\"}, \"x\", \"/\", \"node\", \"pod\")", "{__name__=mem,node=n1,pod=a,x=n1/a} 6");
    check("clamp_max(mem, 5)", "{node=n1,pod=a} 5; {node=n2,pod=b} 4");
    check("round(mem{pod=\"a\"} / 4)", "{node=n1,pod=a} 2");
    check("absent(nothing{a=\"b\"})", "{a=b} 1");
    check("absent(nothing{a=\"b\", a=\"c\", d=\"e\", f=\"\"})", "{d=e} 1");
    check("absent(mem)", "");
    let respelled = "label_replace(h_bucket{le=\"1\"}, \"le\", \"1.0\", \"\", \"\")";
    check(&format!("histogram_quantile(0.25, h_bucket or {respelled})"), "{} 0.5");
    check("scalar(sum(mem)) + time()", "310");
    check("vector(1)", "{} 1");
    check("sort_desc(mem)", "{__name__=mem,node=n1,pod=a} 6; {__name__=mem,node=n2,pod=b} 4");
}

#[test]
fn errors_name_what_is_unsupported() {
    check("timestamp(mem)", "! the function \"timestamp\" is not supported here");
    check("mem @ 5", "! the modifier \"@\" is not supported here");
    check("count_values(\"x\", mem)", "! the function \"count_values\" is not supported here");
    let invalid = |why: &str| format!("! invalid parameter \"query\": {why}");
    check(&"(".repeat(200), &invalid("51: parse error: expression is nested more than 50 levels deep"));
    check(&"-".repeat(200), &invalid("51: parse error: expression is nested more than 50 levels deep"));
    check(&"1+".repeat(5000), &invalid("203: parse error: more than 100 operators"));
    check(&"1+".repeat(9000), &invalid("it has more than 16384 bytes"));
    check("mem[5m] + 1", &invalid("an instant vector is expected, not a range; use a function such as rate()"));
    check("{a=\"\"}", &invalid("6: parse error: vector selector must contain at least one non-empty matcher"));
    check("{a!=\"b\"}", &invalid("8: parse error: vector selector must contain at least one non-empty matcher"));
    check("count({zone!=\"\"})", "{} 2");
    check("sum(mem", &invalid("5: parse error: unexpected end of the query, expected \",\""));
    check_range(
        "mem[5m]",
        "! invalid parameter \"query\": a query over a range must give a scalar or an instant vector",
    );
    assert!(run_query("sum(", Grid { start: 0, step: 1, count: 1 }).starts_with("! invalid parameter"));
    let huge = run_query("mem", Grid { start: 0, step: 1, count: 50_000_000 });
    assert!(huge.starts_with("! query processing"), "{huge}");
}
