//! The largest legal expressions stay within the limits on stack, cost and memory.

use std::collections::HashSet;
use std::sync::Arc;

use crate::meter::DEPTH_MAX;
use crate::parser::{HEIGHT_MAX, NESTING_MAX};
use crate::value::Value;
use crate::{
    BYTES_PER_UNIT, COST_EXCEEDED, Datum, EXPRESSION_COST_MAX, Extension, Rule, Steps, TEXT_MAX, Type, library,
};

const BUDGET: i64 = 10_000_000;

/// Large values for expressions to work on.
struct Inputs(Vec<(&'static str, Datum)>);

impl Inputs {
    fn new() -> Self {
        Self(vec![
            ("text", Datum::text(&"a,".repeat(1 << 18))),
            ("numbers", Datum::list((0..5000).map(Datum::int))),
            ("words", Datum::list((0..5000).map(|n| Datum::text(&n.to_string())))),
            ("table", Datum::map((0..5000).map(|n| (n.to_string(), Datum::int(n))))),
        ])
    }

    /// Parses, checks and evaluates. Returns the result and its work.
    fn run(&self, text: &str) -> (Result<Datum, String>, u64) {
        let steps = Steps::new(BUDGET);
        let variables: Vec<_> = self.0.iter().map(|(name, value)| (*name, value)).collect();
        let result = Rule::read(text).and_then(|rule| {
            // A stored expression runs whatever the checker says.
            let types: Vec<_> = variables.iter().map(|(name, _)| (*name, Type::Any)).collect();
            _ = rule
                .check(text, &types, Extension::Bind)
                .map(|checked| (checked.cost(&|_| None), checked.check_constants()));
            rule.evaluate(&variables, &steps)
        });
        (result, BUDGET as u64 - steps.left())
    }
}

/// Bytes of the allocations of a value that are not in `seen`.
fn allocated(value: &Value, seen: &mut HashSet<*const u8>) -> usize {
    let (address, parts): (*const u8, Box<dyn Iterator<Item = &Value>>) = match value {
        Value::String(text) => (text.as_ptr(), Box::new(std::iter::empty())),
        Value::Bytes(bytes) => (bytes.as_ptr(), Box::new(std::iter::empty())),
        Value::List(list) | Value::Optional(list) => (Arc::as_ptr(list).cast(), Box::new(list.items.iter())),
        Value::Map(map) => {
            (Arc::as_ptr(map).cast(), Box::new(map.entries.iter().flat_map(|(key, value)| [key, value])))
        }
        _ => return 0,
    };
    if !seen.insert(address) {
        return 0;
    }
    32 + value.text_len() + parts.map(|part| size_of::<Value>() + allocated(part, seen)).sum::<usize>()
}

#[test]
fn short_expressions_that_need_huge_resources_are_cancelled() {
    let grow = |start: &str, step: &str, times| format!("[{start}]{}", format!(".map(a, {step})").repeat(times));
    let shared = grow("1", "[a, a, a, a]", 30);
    let inputs = Inputs::new();

    for text in [
        grow("['x']", "a+a+a+a+a+a+a+a+a+a", 12),
        grow("'x'", "a+a+a+a+a+a+a+a+a+a", 12),
        grow("b'x'", "a+a+a+a+a+a+a+a+a+a", 12),
        grow("'\"'", "strings.quote(a)", 40),
        format!("{shared} == {shared}"),
        format!("{shared}.flatten(100)"),
        format!("'%s'.format({shared})"),
        format!("{shared}.all(a, [a, a].distinct() == [])"),
        "text.replace('a', text)".to_owned(),
        "words.join(text)".to_owned(),
        "text.split('')".to_owned(),
        "text.findAll('a.*b|a')".to_owned(),
        "text.matches('(a|,){1000}b')".to_owned(),
        r"words.all(w, !'a'.matches(w + r'\pL{20}'))".to_owned(),
        "numbers.all(n, text.size() > 0)".to_owned(),
        "numbers.map(n, text).sort()".to_owned(),
        "sets.equivalent(numbers, numbers)".to_owned(),
        "lists.range(4000000000)".to_owned(),
        "numbers.all(a, numbers.all(b, true)) || true".to_owned(),
        format!("numbers.all(a, {})", ["true"; 1000].join(" && ")),
    ] {
        let (result, cost) = inputs.run(&text);
        assert_eq!(result.map(drop), Err(COST_EXCEEDED.to_owned()), "{text:.80}");
        assert!(cost <= EXPRESSION_COST_MAX, "{text:.80}");
    }

    assert!(inputs.run(&shared).0.unwrap().to_json().is_err());
}

#[test]
fn types_of_exponential_size_are_cut_off() {
    let text = format!("[1]{}", ".map(a, {a: a})".repeat(100));
    let rule = Rule::read(&text).unwrap();
    assert!(rule.check(&text, &[], Extension::None).unwrap().ty.to_string().len() < 1000);
}

#[test]
fn large_sets_are_compared_and_merged_in_linear_time() {
    let left = Datum::set((0..20_000).map(Datum::int));
    let right = Datum::list((0..20_000).rev().map(Datum::int));
    let rule = Rule::read("left == right && size(left + right) == size(left)").unwrap();
    assert_eq!(rule.evaluate(&[("left", &left), ("right", &right)], &Steps::new(BUDGET)), Ok(Datum::bool(true)));
}

#[test]
fn evaluations_share_a_budget() {
    let rule = Rule::read("lists.range(900).size()").unwrap();
    let steps = Steps::new(2000);
    assert_eq!([(); 4].map(|()| rule.evaluate(&[], &steps).is_ok()), [true, true, false, false]);
    assert!(steps.is_exhausted());
}

#[test]
fn the_deepest_expressions_fit_in_half_the_stack_of_a_worker() {
    let nesting = NESTING_MAX as usize;
    let height = HEIGHT_MAX as usize;
    let deep_value = format!("[1]{}", ".map(a, [a])".repeat(DEPTH_MAX as usize - 2));
    let deep_regex = format!("'a'.matches('{}a{}')", "(b|c".repeat(32), ")*".repeat(32));

    // The text before and after the innermost expression, that expression, and how many levels are legal.
    let shapes = [
        ("(", "1", ")", nesting - 1),
        ("[", "text", "]", nesting - 1),
        ("{1: ", "1", "}", nesting - 1),
        ("dyn(", "1", ")", nesting - 1),
        ("false ? 1 : ", "1", "", nesting - 1),
        ("[1].map(a, ", "1", ")", nesting - 1),
        ("false || true && true == !dyn(", "true", ")", height / 5 - 1),
        ("", "1", " + 1", height - 1),
        ("", "'a'", ".trim()", height - 1),
        ("", "table", ".?a", height - 1),
        ("", "[1]", ".map(a, a)", height - 1),
        ("", &format!("[{deep_regex}]"), ".map(a, a)", height - 3),
        ("", &format!("['%s'.format({deep_value}), {deep_value} == {deep_value}]"), ".map(a, a)", 80),
    ];

    let run = || {
        let inputs = Inputs::new();
        for (before, core, after, levels) in shapes {
            let text = |levels| format!("{}{core}{}", before.repeat(levels), after.repeat(levels));
            assert_eq!(inputs.run(&text(levels)).0.map(drop), Ok(()), "{before}{core:.40}{after}");
            let longest = (TEXT_MAX - core.len()) / (before.len() + after.len());
            assert!(Rule::read(&text(longest)).unwrap_err().contains("deep"), "{before}{core:.40}{after}");
        }
        let too_deep = format!("[1]{}", ".map(a, [[[[[[[[a]]]]]]]])".repeat(200));
        assert!(inputs.run(&too_deep).0.unwrap_err().contains("nested more than"));
        assert!(inputs.run(&["true"; TEXT_MAX / 6].join("&&")).0.is_ok());
        assert!(Rule::read(&" ".repeat(TEXT_MAX + 1)).unwrap_err().contains("longer"));
    };

    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(1 << 20).spawn_scoped(scope, run).unwrap().join().unwrap()
    });
}

/// A seeded xorshift generator.
struct Random(u64);

impl Random {
    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        choices[(self.0 >> 8) as usize % choices.len()]
    }
}

/// Builds chains of random operations, each on the result of the previous ones. A step is kept if the chain still evaluates, so
/// chains grow until they are close to the cost limit.
#[test]
fn memory_is_bounded_by_the_counted_cost() {
    const STEPS: &[&str] = &[
        "a + $",
        "$ + a",
        "a + a",
        "[a, $]",
        "{'k': a, 'l': $}",
        "a == $",
        "$ in a",
        "a[$]",
        "a[?$]",
        "a.map(b, $)",
        "a.map(b, [b, a])",
        "a.map(b, string(b))",
        "a.filter(b, b != $)",
        "a.transformMap(k, v, $)",
        "a.sortBy(b, b)",
        "#(a)",
        "#(a)",
        "#(a, $)",
        "#(a, $)",
        "#($, a)",
        "#(a, $, $)",
        "a.map(b, #(b))",
        "a.map(b, #(b, $))",
        "a.split($)",
        "a.join($)",
        "a.replace($, $)",
        "a.flatten()",
        "'%s'.format([a])",
    ];
    const OPERANDS: &[&str] = &[
        "a",
        "text",
        "numbers",
        "words",
        "table",
        "''",
        "','",
        "'1'",
        "0",
        "-1",
        "9223372036854775807",
        "[a]",
        "1e308",
    ];

    let inputs = Inputs::new();
    let functions = library::FUNCTIONS.keys().copied().collect::<Vec<_>>();
    let mut given = HashSet::new();
    inputs.0.iter().for_each(|(_, value)| _ = allocated(&value.0, &mut given));

    let mut cancelled = 0;
    let mut largest = 0;
    for seed in 1..=24_u64 {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut chain = format!("[{}]", random.pick(&["text", "numbers", "words", "table"]));
        for _ in 0..40 {
            let step = random.pick(STEPS).replace('#', random.pick(&functions));
            let step = step.replacen('$', random.pick(OPERANDS), 1).replace('$', random.pick(OPERANDS));
            let text = format!("{chain}.map(a, {step})");
            let (result, cost) = inputs.run(&text);
            assert!(cost <= EXPRESSION_COST_MAX, "seed {seed}: {text}");
            cancelled += usize::from(result.as_ref().is_err_and(|why| why == COST_EXCEEDED));
            let Ok(Datum(value)) = result else { continue };
            let bytes = allocated(&value, &mut given.clone()) as u64;
            assert!(bytes <= cost * BYTES_PER_UNIT, "seed {seed}: {bytes} bytes for {cost} units: {text}");
            largest = largest.max(bytes);
            if value.weight() > 1000 {
                chain = text;
            }
        }
    }

    assert!(cancelled > 10 && largest > 1 << 20, "the generator is too tame: {cancelled} cancelled, {largest} bytes");
}
