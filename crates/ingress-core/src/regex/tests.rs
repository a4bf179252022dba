//! Tests regular expression matching and limits.

use std::collections::BTreeSet;

use super::budget::{CACHE_BYTES, NAMESPACE_BYTES, OBJECT_BYTES, RegexCache, TOTAL_BYTES, limit, over_budget};
use super::*;
use crate::source::{Match, PathMatch, Rule};

fn rule(text: &str) -> Rule {
    let matches = vec![Match { path: PathMatch::Regex(text.into(), true), ..Match::default() }];
    Rule { matches, ..Rule::default() }
}

#[test]
fn expressions_match_from_the_start_of_the_path() {
    for (text, path, expect) in [
        (r"/\w{4}$", "/AbCd", true),
        (r"/\w{4}$", "/x/abcd", false),
        ("/a|/b", "/b", true),
        ("/a|/b", "/x/b", false),
        ("/admin/.*$", "/admin/\nx", true),
        ("/caf\u{e9}/[^/]+$", "/caf\u{e9}/\u{e4}", true),
        (r"/a\.b", "/A.B/c", true),
        (r"/a\.b", "/axb", false),
        ("/v1/(?!private)", "/V1/public", true),
        ("/v1/(?!private)", "/v1/PRIVATE", false),
        ("/a(?=b)|/c", "/x/c", false),
        (r"/.*(?<!\.php)$", "/index.php", false),
        (r"/(\w+)/\1$", "/ab/ab", true),
        (r"/(\w+)/\1$", "/ab/ac", false),
        ("/a++a", "/aaa", false),
        ("/users/{id}", "/users/{id}", true),
    ] {
        let regex = Regex::new(text, true).expect(text);
        assert_eq!(regex.is_match(path.as_bytes(), &mut Steps::default()), Ok(expect), "{text} {path}");
    }
}

#[test]
fn errors_name_the_exceeded_limit() {
    for (text, expect) in [
        (".".repeat(TEXT_BYTES + 1), "longer than 1024 bytes"),
        ("(a{100}){100}".to_owned(), "more than 64 KiB"),
        ("(a)".repeat(GROUPS + 1), "more than 32 capture groups"),
        (format!("{}a{}", "(?:".repeat(100), ")".repeat(100)), "nested"),
        (r"(?iu)\pL".to_owned(), "flag u"),
        (r"\pL".to_owned(), "Unicode"),
        ("/(?!a))|(b".to_owned(), "unmatched"),
        ("/(?!a)(*ACCEPT)".to_owned(), "(* is not supported"),
    ] {
        let error = Regex::new(&text, false).expect_err(&text).to_string();
        assert!(error.contains(expect), "{text}: {error}");
    }
}

#[test]
fn the_literal_prefix_is_read_from_invalid_expressions_too() {
    for (text, prefix) in [
        ("/app(/|$)(.*)", "/app"),
        ("^/api(/|$)(?!internal)", "/api"),
        ("/ab?", "/a"),
        (r"/a\.b\d", "/a.b"),
        ("/a[(]|/b", ""),
        ("/a[|]", "/a"),
    ] {
        assert_eq!(literal_prefix(text), LiteralPrefix { text: prefix.to_owned(), is_whole: false }, "{text}");
    }
}

/// Tries every expression of up to four tokens against the engine alone.
#[test]
fn no_match_is_lost_to_the_literal_prefix() {
    const TOKENS: [&str; 15] = ["a", "b", "|", "(", ")", "[", "]", "^", "\\", "*", "?", "+", "{0}", "(?i)", "(?x) "];
    let mut matches = 0;
    for number in 0..(TOKENS.len() + 1).pow(4) {
        let digits = (0..4).map(|position| number / (TOKENS.len() + 1).pow(position) % (TOKENS.len() + 1));
        let text: String = digits.filter_map(|digit| TOKENS.get(digit).copied()).collect();
        let LiteralPrefix { text: prefix, is_whole: is_literal } = literal_prefix(&text);
        // An empty prefix excludes nothing.
        let Some(engine) = (!prefix.is_empty()).then(|| compile(&text, false).ok()).flatten() else { continue };
        for input in ["", "a", "b", "ab", "ba", "aa", "aB", "|", "]", "a]", "a|"] {
            let is_match = engine.is_match(&mut engine.create_cache(), Input::new(input).anchored(Anchored::Yes));
            assert!(!is_match || input.starts_with(&prefix), "{text} matches {input}");
            assert!(!is_literal || is_match == input.starts_with(&prefix), "{text} {input}");
            matches += usize::from(is_match);
        }
    }
    assert!(matches > 1000, "{matches}");
}

#[test]
fn matching_is_charged_in_advance() {
    let regex = Regex::new("/a[a-z]{500}", false).expect("an expression");
    let long = |start: &str| format!("{start}{}", "a".repeat(20_000)).into_bytes();
    assert_eq!(regex.is_match(&long("/a"), &mut Steps::default()), Err(OutOfSteps));
    assert_eq!(regex.is_match(&long("/b"), &mut Steps::default()), Ok(false));
}

#[test]
fn object_stays_within_its_memory_budget() {
    let mut usual: Vec<Rule> = (0..500).map(|number| rule(&format!(r"/{number}\w{{4}}"))).collect();
    let usage = limit(usual.iter_mut().collect());
    assert!(usage.error.is_none() && (1..=OBJECT_BYTES).contains(&usage.bytes), "{usage:?}");

    let mut large: Vec<Rule> = (0..500).map(|number| rule(&format!("/{number}/[0-9]{{700}}"))).collect();
    large.push(Rule::default());
    let usage = limit(large.iter_mut().collect());
    assert_eq!(usage.error.as_deref(), Some("the regular expressions of one object are limited to 2 MiB"));
    assert!(large[..500].iter().all(Rule::is_restricted) && !large[500].is_restricted());
    assert_eq!(large[7].matches[0].path, PathMatch::Regex("/7/".into(), true));
    assert_eq!(limit(large.iter_mut().collect()).bytes, 0);
}

#[test]
fn one_namespace_cannot_use_up_the_memory_of_the_others() {
    let one: Vec<_> = (0..100).map(|id| (id, "large", OBJECT_BYTES)).chain([(100, "small", 1000)]).collect();
    assert_eq!(over_budget(&one), (NAMESPACE_BYTES / OBJECT_BYTES..100).collect::<BTreeSet<_>>());

    let names: Vec<String> = (0..20).map(|number| format!("n{number}")).collect();
    let mut many: Vec<_> = (0..200).map(|id| (id, names[id % 20].as_str(), 400 << 10)).collect();
    many.push((200, "newest", 1 << 20));
    let over = over_budget(&many);
    let used: usize = many.iter().filter(|(id, ..)| !over.contains(id)).map(|(.., bytes)| bytes).sum();
    assert!((TOTAL_BYTES / 2..=TOTAL_BYTES).contains(&used) && !over.contains(&200), "{used}");
}

#[test]
fn backtracking_stops_at_its_limit() {
    let regex = Regex::new("/(?!b)(a|aa)+$", false).expect("an expression");
    assert_eq!(regex.captures(b"/aa"), [&b"/aa"[..], b"a"]);

    let path = format!("/{}!", "a".repeat(100));
    assert_eq!(regex.is_match(path.as_bytes(), &mut Steps::default()), Err(OutOfSteps));

    let usual = Regex::new("/((?!admin).)*$", false).expect("an expression");
    assert_eq!(usual.is_match("/a".repeat(1000).as_bytes(), &mut Steps::default()), Ok(true));
}

#[test]
fn the_cache_enforces_the_limit_if_voters_did_not() {
    let mut cache = RegexCache::default();
    let used: Vec<_> = (0..5000).map_while(|number| cache.get(&format!("/{number}(?!a)"), true)).collect();
    assert_eq!(used.len(), CACHE_BYTES / COMPILED_BYTES + 1);
    assert!(cache.get("/literal", true).is_some());

    drop(used);
    assert!(cache.get("/other(?!a)", true).is_some());
}
