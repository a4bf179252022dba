//! Tests that patterns behave as in Go.

use super::*;

#[test]
fn patterns_match_as_in_go() {
    for (pattern, matching, other) in [
        (r"^\d+$", "42", "٤٢"),
        (r"^\w+$", "a_1", "ä"),
        (r"^\W$", "ä", "a"),
        (r"^\s$", "\t", "\u{a0}"),
        (r"^\s$", " ", "\x0b"),
        (r"\ba\b", "äaä", "bab"),
        (r"a\B", "ab", "aä"),
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^[^\D]$", "1", "a"),
        (r"^\Qa.b*\E+$", "a.b**", "axb"),
        (r"^\Q(a", "(a", "a"),
        (r"^{a}$", "{a}", "a"),
        (r"^a{,2}$", "a{,2}", "aa"),
        (r"^a{01}$", "a{01}", "a"),
        (r"^a{2,}?$", "aaa", "a"),
        (r"^[a&&b]$", "&", "c"),
        (r"^[+--]$", ",", "."),
        (r"^[[a]$", "[", "]"),
        (r"^[]a-]$", "]", "b"),
        (r"^[[:alpha:][:^ascii:]]+$", "aä", "1"),
        (r"^\<\_\/\ \>$", "<_/ >", "_/ "),
        (r"^\101\0\x42\x{e4}$", "A\0Bä", "101"),
        (r"^\pL\p{Greek}\P{Lu}\p{^N}$", "aβcd", "abcd"),
        (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{1,256}$", "ä 1", "!"),
        (r"(?ii)^a(?-i:b)$", "Ab", "AB"),
        (r"(?s)^a.b$", "a\nb", "ab"),
        (r"^a$", "a", "a\n"),
        (r"^(?P<1x>a)(?<y>b|)()$", "ab", "b"),
        (r"^a # b$", "a # b", "a"),
        (r"^[\x{D800}-\x{E000}]|\x{D800}", "\u{e000}", "a"),
    ] {
        let regex = compile(pattern, SIZE_MAX).unwrap_or_else(|why| panic!("{pattern}: {why}"));
        assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
    }
    assert_eq!(&compile(r"(?P<name>\d+)-(\w)", SIZE_MAX).unwrap().replace("12-a", "$2 $name"), "a 12");
}

#[test]
fn rejects_what_go_rejects() {
    for (pattern, why) in [
        ("a(", "missing closing ): `a(`"),
        ("a)", "unexpected )"),
        ("[a", "missing closing ]: `[a`"),
        ("[z-a]", "invalid character class range: `z-a`"),
        (r"[a-\d]", r"invalid escape sequence: `\d`"),
        ("[[:foo:]]", "invalid character class range"),
        (r"\p{Foo}", "invalid character class range"),
        ("*a", "missing argument to repetition operator: `*`"),
        ("a|+", "missing argument to repetition operator: `+`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("a{2,1}", "invalid repeat count"),
        ("(a{100}){11}", "invalid repeat count"),
        (r"(a)\1", r"invalid escape sequence: `\1`"),
        (r"\u0041", "invalid escape sequence"),
        ("a\\", "trailing backslash"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        ("(?<!a)", "invalid or unsupported Perl syntax"),
        ("(?x)a", "invalid or unsupported Perl syntax"),
    ] {
        let found = validate(pattern).unwrap_err();
        assert!(found.contains(why), "{pattern}: {found}");
    }
}

#[test]
fn large_patterns_are_rejected_before_they_are_compiled() {
    for pattern in [
        r"\pL{1000}".to_owned(),
        "a{1000}".repeat(100),
        "a".repeat(PATTERN_MAX + 1),
        "(".repeat(5000) + &")".repeat(5000),
        "(?i)".to_owned() + &r"[\s\S]".repeat(100),
        format!("[{}]", "a".repeat(2000)),
    ] {
        assert!(validate(&pattern).is_err(), "{pattern:.40}");
    }
    assert!(compile(&"(a)".repeat(5000), SIZE_MAX).is_err());
    assert!(compile("a{100}", 1000).is_err());
}

/// The backstop in `build` must never reject a pattern that was admitted.
#[test]
fn the_size_estimate_covers_the_compiled_size() {
    for item in
        [".", "[^a]", r"\W", r"\pL", r"\PL", r"\pN", r"\pM", r"\pS", r"\p{Han}", r"[\pL\pM\pS\pP]", "(?i:k)", "[ä-𐍈]"]
    {
        let size = translate(item, false, SIZE_MAX).unwrap().size;
        let pattern = format!("{item}{{0,{}}}", ((1 << 20) / size).min(1000));
        let translation = translate(&pattern, false, SIZE_MAX).unwrap();
        let built = RegexBuilder::new(&translation.syntax).size_limit(2 * translation.size as usize).build();
        assert!(built.is_ok(), "{pattern}");
    }
}
