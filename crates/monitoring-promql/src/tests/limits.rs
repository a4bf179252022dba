//! Limits on size, work and memory, and cancellation.

use std::cell::Cell;
use std::rc::Rc;

use super::rules::Table;
use super::{MINUTE, run_query, series};
use crate::{Budget, Grid, Query, QueryError, Series, Value};

const INSTANT: Grid = Grid { start: 5 * MINUTE, step: 1, count: 1 };

/// 200 series of `m`. Each `part` exists for only one minute, so many-to-one matches against it are legal.
fn many_series() -> Vec<Series> {
    let steady = (0..200).map(|pod| series(&format!("__name__=m,pod=p{pod},le={pod}"), &[1.0; 60]));
    let brief = (0..50).map(|minute: i64| Series {
        points: vec![(minute * MINUTE, Some(1.0)), (minute * MINUTE + 1, None)],
        ..series(&format!("__name__=part,minute={minute}"), &[])
    });
    steady.chain(brief).collect()
}

/// Runs a query that is cancelled after `polls_max` polls; returns the result and the number of polls.
fn polled(query: &str, grid: Grid, polls_max: usize) -> (Result<Value, QueryError>, usize) {
    let polls = Rc::new(Cell::new(0));
    let counter = polls.clone();
    let budget = Budget::new(move || counter.replace(counter.get() + 1) >= polls_max);
    let result = Query::parse(query).and_then(|query| query.run(grid, &many_series(), &budget));
    (result.map(|(value, _)| value), polls.get())
}

#[test]
fn oversized_parts_are_rejected() {
    let check = |query: &str, expect: &str| {
        let result = run_query(query, INSTANT);
        assert!(result.contains(expect), "{result}");
    };
    let seed = r#"label_replace(vector(1), "a", "aaaaaaaaaa", "", "")"#.to_owned();
    let joined =
        (0..9).fold(seed.clone(), |inner, _| format!(r#"label_join({inner}, "a", ""{})"#, r#","a""#.repeat(10)));
    check(&joined, "label_join() would produce a label value of more than 4096 bytes");
    let replaced =
        (0..9).fold(seed, |inner, _| format!(r#"label_replace({inner}, "a", "{}", "a", ".*")"#, "$0".repeat(10)));
    check(&replaced, "label_replace() would produce a label value of more than 4096 bytes");
    check("1[1:][1:]", "subquery is only allowed on an instant vector");
    check("rate(mem[9000000000000000000ms] offset 5m)", "duration out of range");
    check(&format!("sum by ({}) (mem)", ["a"; 65].join(",")), "more than 64 labels");
    check("max_over_time(time()[100y:1ms])", "more than 192 MiB of memory");
    let groups: Vec<String> = (0..10).map(|number| format!("mem{{pod=~'{}{number}'}}", "(a)".repeat(50))).collect();
    check(&groups.join(" or "), "more than 16 MiB of compiled regular expressions");
}

#[test]
fn overlapping_windows_are_charged_before_they_are_evaluated() {
    let grid = Grid { start: 0, step: 1000, count: 10_001 };
    let (result, polls) = polled("quantile_over_time(0.5, vector(1)[10d:1s])", grid, usize::MAX);
    assert_eq!(result, Err(QueryError::TooMuch));
    assert!(polls < 100, "every evaluated window polls, and there were {polls} polls");
}

#[test]
fn join_product_is_charged() {
    let grid = Grid { start: 0, step: MINUTE, count: 2000 };
    let (result, _) = polled("m * on() group_left(minute) part", grid, usize::MAX);
    assert_eq!(result, Err(QueryError::TooLarge));
}

#[test]
fn cancelled_query_stops_at_next_poll() {
    let grid = Grid { start: 0, step: 1000, count: 100 };
    for polls_max in [0, 10, 1000, 10_000] {
        let stopped = polled("sum(quantile_over_time(0.5, m[1h])) + sum(m)", grid, polls_max);
        assert_eq!(stopped, (Err(QueryError::Cancelled), polls_max + 1));
    }
}

/// A linear congruential generator: the same seed gives the same queries.
struct Random(u64);

impl Random {
    fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        &all[(self.0 >> 33) as usize % all.len()]
    }
}

/// Ways to wrap an expression `@` that grow its depth, series, labels or steps.
const WRAPPERS: &[&str] = &[
    "@ + 1",
    "@ or m",
    "-(@)",
    "abs(@)",
    "(@) + (@)",
    "topk(500, @)",
    "sum without (le) (@)",
    "histogram_quantile(0.5, @)",
    "(@) * on() group_left(minute) part",
    "max_over_time((@)[5m:1m])",
    "quantile_over_time(0.5, (@)[1d:1s])",
    "last_over_time((@)[300y:100y] offset 300y)",
    "label_join(@, 'a', '-', 'a', 'a', 'pod')",
    "label_replace(@, 'b', '$1$1$1$1', 'a', '(.*)')",
];

/// Wraps `leaf` until no wrapper gives a query that the parser accepts.
fn largest_query(random: &mut Random, leaf: &str) -> String {
    // A few wrappers for each query, so that some queries push a single limit.
    let wrappers = [*random.pick(WRAPPERS), *random.pick(WRAPPERS), *random.pick(WRAPPERS)];
    let mut query = leaf.to_owned();
    loop {
        let candidates = std::iter::once(*random.pick(&wrappers)).chain(wrappers);
        let legal = candidates.map(|wrapper| wrapper.replace('@', &query)).find(|text| Query::parse(text).is_ok());
        match legal {
            Some(larger) => query = larger,
            None => return query,
        }
    }
}

#[test]
fn largest_legal_queries_stay_within_budget() {
    // A fraction of the real limits, to keep the test short, and half of the stack of a blocking thread.
    const MEMORY_MAX: usize = 16 << 20;
    const WORK_MAX: usize = 10_000_000;
    let check_all = || {
        let data = many_series();
        let mut succeeded = 0;
        let mut limited = 0;
        for seed in 0..150 {
            let random = &mut Random(seed);
            let leaf = *random.pick(&["m", "vector(1)", "r:0"]);
            let count = *random.pick(&[1, 50, 11_000]);
            let rule = |level: usize| {
                let next = if level < 1 { format!("r:{}", level + 1) } else { "m".to_owned() };
                [String::new(), format!("r:{level}"), largest_query(random, &next), String::new()]
            };
            let rules = Table((0..if leaf == "r:0" { 2 } else { 0 }).map(rule).collect());
            let mut query = Query::parse(&largest_query(random, leaf)).expect("a legal query");
            let grid = Grid { start: 0, step: MINUTE, count };
            let polls = Rc::new(Cell::new(0));
            let counter = polls.clone();
            let budget =
                Budget::with_limits(WORK_MAX, MEMORY_MAX, move || counter.replace(counter.get() + 1) == usize::MAX);
            let result = query.expand_rules(&rules, &budget).and_then(|_| {
                assert!(query.needs(grid).iter().all(|need| need.from.checked_sub(need.to).is_some()), "seed {seed}");
                query.run(grid, &data, &budget)
            });
            // Loops poll once an iteration, so this finds a loop that is not charged.
            assert!(polls.get() <= WORK_MAX, "seed {seed}: {} polls", polls.get());
            match result {
                Ok((value, _)) => {
                    assert!(value.bytes() <= budget.held() && budget.held() <= MEMORY_MAX, "seed {seed}");
                    succeeded += 1;
                }
                Err(error) => limited += usize::from(error.is_over_budget()),
            }
        }
        assert!(succeeded >= 10 && limited >= 10, "{succeeded} succeeded, {limited} exceeded the budget");
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(check_all).expect("a thread").join().expect("no panic");
}
