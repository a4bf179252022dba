//! Recording rules: expansion, its limits, and isolation between namespaces.

use super::{MINUTE, format_value, sample_series, series};
use crate::{Budget, Grid, Query, QueryError, Rule, Rules};

/// Rules as (namespace, name, expression, `label=value`). The namespace of a cluster-wide rule is empty.
pub(super) struct Table(pub(super) Vec<[String; 4]>);

impl Table {
    fn new(rules: &[[&str; 4]]) -> Self {
        Self(rules.iter().map(|rule| rule.map(str::to_owned)).collect())
    }

    fn find(&self, name: &str, is_selected: &dyn Fn(&str) -> bool) -> Vec<(String, Rule)> {
        let found = self.0.iter().filter(|[namespace, record, ..]| record == name && is_selected(namespace));
        found
            .map(|[namespace, _, expr, labels]| (namespace.clone(), (expr.clone(), series(labels, &[]).labels)))
            .collect()
    }

    /// The result of an instant query, followed by its warnings.
    fn query(&self, text: &str) -> String {
        let grid = Grid { start: 5 * MINUTE, step: 1, count: 1 };
        let budget = Budget::default();
        let mut all = sample_series();
        all.extend([series("__name__=used,namespace=a", &[1.0; 7]), series("__name__=used,namespace=b", &[2.0; 7])]);
        let result = Query::parse(text).and_then(|mut query| {
            let skipped = query.expand_rules(self, &budget)?;
            let (value, failed) = query.run(grid, &all, &budget)?;
            Ok([vec![format_value(value)], skipped, failed].concat().join(" ! "))
        });
        result.unwrap_or_else(|error| error.to_string())
    }
}

impl Rules for Table {
    fn cluster_wide(&self, name: &str) -> Vec<Rule> {
        self.find(name, &str::is_empty).into_iter().map(|(_, rule)| rule).collect()
    }

    fn namespaced(&self, name: &str, is_selected: &dyn Fn(&str) -> bool) -> Result<Vec<(String, Rule)>, QueryError> {
        Ok(self.find(name, &|namespace| !namespace.is_empty() && is_selected(namespace)))
    }
}

#[test]
fn recorded_names_are_evaluated_at_query_time() {
    let rules = Table::new(&[
        ["", "pod:mem:sum", "sum by (pod) (mem)", "kind=m"],
        ["", "both:max", "max(pod:mem:sum{pod=\"a\"})", "kind=a"],
        ["", "both:max", "max(mem{pod=\"b\"})", "kind=b"],
        ["", "round:round", "round:round", ""],
    ]);
    let check = |query: &str, expect: &str| assert_eq!(rules.query(query), expect, "{query}");
    check("pod:mem:sum", "{__name__=pod:mem:sum,kind=m,pod=a} 6; {__name__=pod:mem:sum,kind=m,pod=b} 4");
    check("sum(pod:mem:sum{pod=\"a\"} offset 2m)", "{} 4");
    check("sum by (kind) (both:max)", "{kind=a} 6; {kind=b} 4");
    check("max_over_time(pod:mem:sum{pod=\"a\"}[3m])", "{kind=m,pod=a} 6");
    check("nobody:said:so", "");
    check("round:round", "round:round: the query expands more than 500 rules, or more than 8 levels of nested rules");
}

#[test]
fn namespaced_rule_reads_and_produces_only_its_own_series() {
    let rules = Table::new(&[
        ["a", "t:sum", "sum(used)", ""],
        ["b", "t:sum", "sum(used)", ""],
        ["a", "t:forged", "vector(42)", "namespace=b"],
        ["a", "t:relabeled", "label_replace(used, 'namespace', 'b', '', '')", ""],
        ["a", "t:peek", "used{namespace='b'} or t:sum{namespace='b'} or c:used{namespace='b'}", ""],
        ["a", "t:nested", "sum(t:sum) + sum(c:used)", ""],
        ["", "c:used", "used", ""],
        ["a", "c:used", "vector(42)", "extra=1"],
        ["", "c:outer", "t:sum", ""],
    ]);
    let check = |query: &str, expect: &str| assert_eq!(rules.query(query), expect, "{query}");
    check("t:sum + 0", "{namespace=a} 1; {namespace=b} 2");
    check("t:forged + 0", "{namespace=a} 42");
    check("t:forged{namespace='b'}", "");
    check("t:relabeled + 0", "{namespace=a} 1");
    check("t:peek", "");
    check("t:nested + 0", "{namespace=a} 2");
    check("sum(c:used)", "{} 3");
    check("c:outer", "");
}

#[test]
fn broken_namespaced_rule_does_not_fail_query() {
    let chained = format!("1{}", "[1:]".repeat(4000));
    let long = "1+".repeat(200_000);
    let fan_out = ["t:x"; 50].join("+");
    for broken in ["sum(", "used{a=~'('}", "used + on() used[1m]", "t:x", &chained, &long, &fan_out] {
        let rules = Table::new(&[["a", "t:x", broken, ""], ["b", "t:x", "used", ""]]);
        assert_eq!(rules.query("t:x{namespace='b'} + 0"), "{namespace=b} 2");
        let all = rules.query("t:x + 0");
        assert!(all.starts_with("{namespace=b} 2 ! recording rule \"t:x\" in namespace \"a\" was skipped"), "{all}");
    }
}

#[test]
fn expansion_is_limited_in_count_size_and_depth() {
    let check = |body: &dyn Fn(&str) -> String, expect: &str| {
        let rule =
            |level: usize| [String::new(), format!("r:{level}"), body(&format!("r:{}", level + 1)), String::new()];
        let result = Table((0..7).map(rule).collect()).query("r:0");
        assert!(result.contains(expect), "{result}");
    };
    check(&|next| [next; 10].join("+"), "more than 500 rules");
    check(&|next| format!("{next}+{next} #{}", "x".repeat(16_000)), "more than 262144 bytes");
    check(&|next| format!("{next}{}", "+1".repeat(100)), "more than 256 levels deep");
}
