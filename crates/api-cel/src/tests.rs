//! Expressions evaluate as they do in Kubernetes.

mod limits;

use std::sync::Arc;

use api_json::json;

use super::*;
use crate::authorizer::AccessCheck;

fn evaluate(text: &str) -> Result<Datum, String> {
    run(text).0
}

/// Evaluates without checking, as for a stored expression. Also returns the cost.
fn run(text: &str) -> (Result<Datum, String>, u64) {
    let object =
        json!({ "replicas": 3, "max": 5, "name": "web-1", "none": null, "labels": { "a": "x" }, "list": [1, 2, 3] });
    let steps = Steps::new(10_000_000);
    let result = Rule::read(text).and_then(|rule| rule.evaluate(&[("self", &Datum::json(&object))], &steps));
    (result, 10_000_000 - steps.cost_left())
}

/// Each line of `table` is an expression that must be true.
fn assert_true(table: &str) {
    let lines = table.lines().map(str::trim).filter(|line| !line.is_empty());
    let failures: Vec<_> =
        lines.map(|line| (line, evaluate(line))).filter(|(_, got)| *got != Ok(Datum::bool(true))).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn syntax_and_operators() {
    assert_true(
        r#"
        1 + 2 * 3 - 4 / 2 == 5 && 7 % 4 == 3 && 1 - -1 == 2 && 10 - 3 - 2 == 5
        -9223372036854775808 < 0 && 0x1F == 31 && 2u + 3u == 5u && .5 + 1e1 == 10.5 && -(1.5) == -1.5
        true || false && false // a comment
        !!true && !false && (false ? 1 : true ? 2 : 3) == 2
        '\x41\101\u00e4\n\'' == "AAä\012'" && r'\d' == '\\d' && '''a'b''' == "a'b" && b'\xff'.size() == 1
        [1, 2,] + [3] == self.list && {'a': 'x',} == self.labels && {1: 'a', true: 'b'}[1u] == 'a'
        1 < 1.5 && 2u > 1 && dyn(1) == 1.0 && dyn('a') != 1 && self.none == null
        2 in self.list && 'a' in self.labels && !('b' in self.labels) && self.list[1] == 2 && self['max'] == 5
        has(self.name) && !has(self.other) && !has(self.none.a)
        self.other > 1 || true
        !(self.other > 1 && false)
        type(self.name) == string && type(1) != type(1u) && type(duration('1s')) == google.protobuf.Duration
        dyn(type(1)) != 'int' && [[1]].all(list, list[0] == 1)
        int('12') == 12 && int(1.9) == 1 && uint(1) == 1u && double('1.5') == 1.5 && bool('true') && bytes('a') == b'a'
        string(1.5) + string(2) + string(1e6) + string(true) == '1.521e+06true'
        "#,
    );
}

#[test]
fn macros() {
    assert_true(
        "
        self.list.all(x, x > 0) && self.list.exists(x, x == 3) && self.list.exists_one(x, x < 2)
        [0, 1].exists(x, 1 / x == 1) && ![0, 1].all(x, 1 / x == 2)
        self.list.map(x, x * 2) == [2, 4, 6] && self.list.map(x, x > 1, x) == self.list.filter(x, x > 1)
        self.list.all(i, x, x == i + 1) && self.labels.existsOne(k, v, k + v == 'ax')
        self.list.transformList(i, x, i != 1, i + x) == [1, 5] && self.labels.transformMap(k, v, k + v) == {'a': 'ax'}
        self.labels.transformMapEntry(k, v, {v: k}) == {'x': 'a'}
        cel.bind(m, {1: 'a'}, m.all(k, k == 1)) && ['a'].transformMap(i, v, v).all(k, k == 0)
        ['ccc', 'a', 'bb'].sortBy(x, size(x)) == ['a', 'bb', 'ccc']
        cel.bind(x, self.max, x == 5 && [1].all(x, x == 1) && x > 4)
        ",
    );
}

#[test]
fn optionals() {
    assert_true(
        "
        self.?other.orValue('none') == 'none' && self.?name.orValue('') == 'web-1'
        !self.?other.hasValue() && !self.?other.a.b.hasValue() && !self.?labels.b.hasValue() && !self.none.?a.hasValue()
        self.?labels.a.value() == 'x' && self.?labels.?a == optional.of('x') && self.?other == optional.none()
        self.labels[?'b'].or(self.labels[?'a']).value() == 'x' && !self.list[?3].hasValue() && self.?list[0].value() == 1
        !self.?other[?'a'].hasValue() && has(self.?labels.a) && !has(self.?other.a)
        self.?name.orValue(self.other) == 'web-1' && self.name.orValue(self.other) == 'web-1'
        [?self.?other, ?self.?max] == [5] && {?'a': self.?other, ?'b': self.?max} == {'b': 5}
        self.?max.optMap(x, x + 1).value() == 6 && !self.?labels.optFlatMap(x, x.?b).hasValue()
        !optional.ofNonZeroValue('').hasValue() && self.list.last().value() == 3 && ![].first().hasValue()
        [self.?other, self.?max].unwrapOpt() == [5]
        ",
    );
}

#[test]
fn strings_count_code_points() {
    assert_true(
        r#"
        size('äöü') == 3 && 'ä😀'.size() == 2 && bytes('äöü').size() == 6
        'äöü'.charAt(1) == 'ö' && 'äöü'.charAt(3) == '' && 'äöü'.substring(1) == 'öü' && 'äöü'.substring(1, 2) == 'ö'
        'äöäö'.indexOf('ö') == 1 && 'äöäö'.indexOf('ö', 2) == 3 && 'ä'.indexOf('x') == -1 && 'äö'.indexOf('', 1) == 1
        'äöäö'.lastIndexOf('ä') == 2 && 'äöäö'.lastIndexOf('ö', 2) == 1 && 'äö'.reverse() == 'öä'
        'äöü'.split('') == ['ä', 'ö', 'ü'] && 'äöü'.split('', 2) == ['ä', 'öü'] && 'a,b,c'.split(',', 2) == ['a', 'b,c']
        'a,b'.split(',', 0) == [] && 'a,b'.split(',', -1) == ['a', 'b'] && ''.split(',') == ['']
        'a-b-c'.replace('-', '+') == 'a+b+c' && 'a-b-c'.replace('-', '+', 1) == 'a+b-c' && 'ab'.replace('', '_') == '_a_b_'
        ['a', 'b'].join(', ') == 'a, b' && ['a'].join() == 'a' && [].join('x') == ''
        ' Äb '.trim().upperAscii() == 'ÄB' && 'ÄB'.lowerAscii() == 'Äb' && strings.quote('a"\n') == '"a\\"\\n"'
        'a-b.c'.matches(r'^[\w-.]+$') && !matches('ä', r'\w') && 'a1b22'.find(r'\d+') == '1' && 'a'.find('b') == ''
        'a1b22'.findAll(r'\d+') == ['1', '22'] && 'a1b22'.findAll(r'\d+', 1) == ['1']
        '%s %d%% %.2f %x %b %s'.format(['a', 5, 1.005, 255, 5, [1, 'b']]) == 'a 5% 1.00 ff 101 [1, "b"]'
        base64.encode(b'a') == 'YQ==' && base64.decode('YQ') == b'a'
        "#,
    );
}

#[test]
fn kubernetes_libraries() {
    assert_true(
        "
        self.list.isSorted() && self.list.sum() == 6 && self.list.min() == 1 && self.list.max() == 3 && [].sum() == 0
        [1, 2, 1].indexOf(1) == 0 && [1, 2, 1].lastIndexOf(1) == 2 && [2, 1, 2].distinct().sort() == [1, 2]
        [[1], [2, [3]]].flatten(2) == self.list && self.list.slice(1, 2) == [2] && lists.range(2).reverse() == [1, 0]
        sets.contains(self.list, [1]) && sets.equivalent([1, 1], [1]) && !sets.intersects(self.list, [4])
        quantity('1.5Gi').asInteger() == 1610612736 && quantity('1Gi').isGreaterThan(quantity('1G'))
        quantity('200M') == quantity('0.2G') && quantity('1e3').add(1).sub(quantity('500m')).asApproximateFloat() == 1000.5
        !quantity('1m').isInteger() && quantity('-1e-99').sign() == -1 && isQuantity('1e2000000000') && !isQuantity('1K')
        semver('1.2.3-rc.10').isGreaterThan(semver('1.2.3-rc.9')) && semver('1.2.3').compareTo(semver('1.2.3-a')) == 1
        semver('v1.02', true).minor() == 2 && !isSemver('1.2') && !isSemver('01.2.3') && semver('1.0.0+a') == semver('1.0.0')
        ip('::1').isLoopback() && ip('10.0.0.1').family() == 4 && !isIP('::ffff:1.2.3.4') && !ip.isCanonical('::0:1')
        cidr('10.1.0.0/16').containsIP('10.1.2.3') && !cidr('::/0').containsIP(ip('1.2.3.4')) && !isCIDR('10.0.0.0/33')
        cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16') && string(cidr('10.1.2.3/8').masked()) == '10.0.0.0/8'
        url('https://u@[::1]:443/a b?k=1&k=%32').getHost() == '[::1]:443' && url('https://[::1]:443').getHostname() == '::1'
        url('https://a:443/a b').getPort() == '443' && url('/a b').getEscapedPath() == '/a%20b' && url('/').getScheme() == ''
        url('/?k=1&k=%32').getQuery() == {'k': ['1', '2']} && !isURL('a/b') && !isURL('https://a:b:c/')
        url('https://a/b#c').getEscapedPath() == '/b' && !isURL('https://#a') && !isURL('https://%a@b')
        !format.dns1123Label().validate('a-1').hasValue() && format.named('uuid').value().validate('x').hasValue()
        timestamp('2026-03-01T00:30:00+01:00').getDate() == 28 && timestamp('2026-03-01T00:00:00Z').getHours('-01:30') == 22
        timestamp('2026-07-01T12:00:00Z').getHours('Europe/Berlin') == 14 && timestamp('2026-01-01T12:00:00Z').getHours('Europe/Berlin') == 13
        timestamp('2026-01-01T00:00:00Z') + duration('1h30m') == timestamp('2026-01-01T01:30:00Z')
        timestamp(60) - timestamp(0) == duration('1m') && string(duration('-1.5s')) == '-1.5s' && duration('2h').getMinutes() == 120
        math.greatest(1, 2.5) == 2.5 && math.least([2, 1]) == 1 && math.bitShiftLeft(1, 4) == 16 && math.abs(-1) == 1
        ",
    );
}

#[test]
fn edge_cases_follow_upstream() {
    assert_true(
        r#"
        {'a': 1, 'a': 2} == {'a': 2} && [,] == [] && bool('T') && cel.bind(x, self.other, true)
        [0.5].filter(x, x > 1.0).sum() + 0.5 == 0.5 && [duration('1s')].filter(x, false).sum() < duration('1s')
        'ab'.indexOf('b', 9) == -1 && 'ab'.lastIndexOf('b', 2) == -1 && 'ab'.indexOf('', 7) == 7
        timestamp('9999-12-31T23:59:59Z').getFullYear() == 9999 && timestamp('9999-12-31T12:00:00Z').getDayOfWeek() == 5
        string(timestamp('2026-05-01T08:00:00.50-03:30') + duration('1h')) == '2026-05-01T09:00:00.5-03:30'
        int(timestamp('1969-12-31T23:59:58.5Z')) == -2 && timestamp('2026-05-01T08:00:00+02:00').getHours() == 6
        '%.1f|%f|%e'.format([-98765.43, 12.0, 0.025]) == '-98,765.4|12.000000|2.500000×10⁻⁰²'
        '%s'.format([[0.5, duration('2s'), '\x02', {20: 1, 3: 2}]]) == r'[0.500000, duration("2s"), "\x02", {20:1, 3:2}]'
        quantity('2.5M').isInteger() && !quantity('2000m').isInteger() && !quantity('2.5Gi').isInteger() && isQuantity('Mi')
        url('/a%2Fb (c)').getEscapedPath() == '/a/b%20%28c%29' && !isURL('http://[host]/') && !isURL('http://a:1:2/')
        format.dns1123Label().validate('x.y').value() == ['must not contain dots']
        format.qualifiedName().validate('/').value().size() == 3 && format.byte().validate('').hasValue()
        "#,
    );
    assert_eq!(evaluate("\"\"\"a\r\nb\"\"\""), Ok(Datum::text("a\nb")));
    assert_eq!(Datum::duration("1 week 2d"), Datum::duration("216h"));
}

/// The expected costs are those that cel-go counts.
#[test]
fn runtime_costs_match_upstream() {
    for (text, cost) in [
        ("self.labels.a", 3),
        ("has(self.labels.a) && !has(self.other)", 4),
        ("self.max > 1 ? self.name : self.labels.a", 4),
        ("self.list[self.replicas - 1]", 6),
        ("self.name in ['a', 'b'] || duration('1s') < duration('2s')", 3),
        ("[self.max].size() + {'a': self.max}.a", 48),
        ("self.list.all(x, x < 2)", 15),
        ("self.list.exists(x, x == 3)", 21),
        ("self.list.exists_one(x, x == 3)", 12),
        ("self.list.filter(x, x > 1).map(x, 1)", 40),
        ("self.list.transformMap(i, x, x)", 15),
        ("[3, 1].sortBy(x, -x)", 50),
        ("self.?other.orValue(1) + self.?max.optMap(x, x + 1).value()", 12),
        ("self.name.matches('^[a-z]+-[0-9]+$')", 6),
        ("self.name.split('-').join('a long separator')", 7),
        ("sets.contains(self.list, [1, 2]) && self.list.isSorted()", 14),
        ("cidr('10.0.0.0/8').containsIP('10.100.100.100')", 4),
    ] {
        let (result, counted) = run(text);
        assert_eq!((result.map(drop), counted), (Ok(()), cost), "{text}");
    }
}

#[test]
fn sorting_an_untyped_list_does_not_cost_the_square_of_its_size() {
    let all = Datum::list((0..1000).map(Datum::int));
    for text in ["all.sort() == all", "all.sortBy(x, x) == all"] {
        let evaluate = |rule: Rule| rule.evaluate(&[("all", &all)], &Steps::new(i64::MAX));
        assert_eq!(evaluate(Rule::stored(text)), Err(COST_EXCEEDED.to_owned()), "{text}");
        assert_eq!(evaluate(Rule::stored_untyped(text)), Ok(Datum::bool(true)), "{text}");
    }
}

#[test]
fn the_cost_limit_is_reached_where_upstream_reaches_it() {
    let rule = Rule::read("all.all(a, all.all(b, a == b))").unwrap();
    let evaluate = |count| rule.evaluate(&[("all", &Datum::list(vec![Datum::int(1); count]))], &Steps::new(i64::MAX));
    // The cost is 6n² + 5n + 2.
    assert_eq!(evaluate(407), Ok(Datum::bool(true)));
    assert_eq!(evaluate(408), Err(COST_EXCEEDED.to_owned()));
}

#[test]
fn error_messages_name_the_cause() {
    for (text, why) in [
        ("self.other == 1", "no such key: other"),
        ("self.list[3]", "index out of bounds: 3"),
        ("self.list[-1]", "index out of bounds: -1"),
        ("self.?other.value()", "optional.none() dereference"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("1 / 0", "division by zero"),
        ("self.name + 1", "no such overload"),
        ("self.other || false", "no such key"),
        ("'ä'.substring(2)", "index out of range: 2"),
        ("[1, 2].transformMapEntry(i, x, {'a': x})", "key a already exists"),
        ("1.0 < 0.0 / 0.0", "NaN values cannot be ordered"),
        ("-9223372036854775808 % -1", "integer overflow"),
        ("timestamp('9999-12-31T23:59:59Z') + duration('1s')", "timestamp overflow"),
        ("timestamp('2026-01-01 00:00:00Z')", "type conversion error"),
        ("timestamp('2026-01-01T00:00:60Z')", "type conversion error"),
        ("double('1e400')", "type conversion error"),
        ("has(self.list.a)", "unsupported index type 'string' in list"),
        ("'%d'.format([self.name])", "decimal clause can only be used on integers, was given string"),
        ("cel.bind(x, self.other, x)", "no such key: other"),
        ("[1.0, 0.0 / 0.0].sort()", "comparable"),
        ("self.", "ERROR: <input>:1:6: Syntax error: mismatched input '<EOF>' expecting IDENTIFIER"),
        ("a b", "mismatched input 'b' expecting <EOF>"),
        ("'a", "unterminated string"),
        ("namespace == 1", "reserved identifier: namespace"),
        ("has(self)", "invalid argument to has() macro"),
        ("Foo{a: 1}", "undeclared reference to 'Foo'"),
    ] {
        let found = evaluate(text).unwrap_err();
        assert!(found.contains(why), "{text}: {found}");
    }
    assert!(Rule::stored("a b").evaluate(&[], &Steps::new(10)).unwrap_err().starts_with("compilation failed"));
}

#[test]
fn special_maps_and_lists() {
    let entry = |key: &str, value| [(key.to_owned(), value)];
    let port = |name, number| {
        Datum::object([entry("port__dash__name", Datum::text(name)), entry("number", Datum::int(number))].concat())
    };
    let variables = [
        ("object", &Datum::object(entry("__namespace__", Datum::int(1)))),
        ("domains", &Datum::map_with_default([], Datum::map([]))),
        ("set", &Datum::set([1, 2, 3].map(Datum::int))),
        ("ports", &Datum::map_list([port("a", 1), port("b", 2)], &["port-name"])),
        ("reversed", &Datum::list([port("b", 2), port("a", 1)])),
        ("changed", &Datum::list([port("c", 4), port("a", 3)])),
        ("variables", &Datum::map(entry("broken", Datum::error("it broke")))),
    ];

    let evaluate = |text: &str| Rule::read(text).unwrap().evaluate(&variables, &Steps::new(1000));
    for text in [
        "object.namespace == object.__namespace__ && has(object.namespace)",
        "!has(domains['a' + 'b'].c) && !('a' in domains)",
        "set == [3, 1, 2] && set != [1, 2, 4] && set != [1, 2] && [3, 1, 2] != set",
        "[1, 2, 3, 5, 4] == set + [5, 2, 4, 5] && set + [4] == [4, 3, 2, 1] && size([1] + set) == 4",
        "ports == reversed && reversed != ports && ports != changed && ports != [ports[0], changed[1]]",
        "(ports + changed).map(port, port.number) == [3, 2, 4] && ports + reversed == ports",
    ] {
        assert_eq!(evaluate(text), Ok(Datum::bool(true)), "{text}");
    }
    assert_eq!(evaluate("variables.?broken.orValue(1)"), Err("it broke".to_owned()));
}

#[test]
fn expressions_query_the_authorizer() {
    let decide = |checks: &AccessCheck| {
        (checks.verb == "get" && checks.resource == "pods" && checks.namespace == "a", format!("{:?}", checks.account))
    };

    let request = AccessCheck { resource: "pods".into(), namespace: "a".into(), ..AccessCheck::default() };
    let authorizer = Datum::authorizer(Arc::new(decide), request);
    let evaluate =
        |text: &str| Rule::read(text).unwrap().evaluate(&[("authorizer", &authorizer)], &Steps::new(10_000_000));

    let pods = "authorizer.group('').resource('pods').namespace('a')";
    assert_eq!(evaluate(&format!("{pods}.check('get').allowed()")), Ok(Datum::bool(true)));
    assert_eq!(evaluate(&format!("{pods}.check('list').allowed()")), Ok(Datum::bool(false)));
    assert_eq!(evaluate("authorizer.requestResource.check('get').allowed()"), Ok(Datum::bool(true)));
    assert_eq!(evaluate("authorizer.path('/healthz').check('get').allowed()"), Ok(Datum::bool(false)));

    let account = "authorizer.serviceAccount('a', 'b').resource('pods').check('get').reason()";
    assert_eq!(evaluate(account).unwrap().as_text(), Some(r#"Some(("a", "b"))"#));
    assert!(evaluate("authorizer.allowed()").is_err());
    assert_eq!(evaluate("[1, 2, 3].map(x, authorizer.path('/').check('get'))"), Err(COST_EXCEEDED.to_owned()));
}

#[test]
fn policy_expressions_build_patches() {
    let patch = r#"[JSONPatch{op: "add", path: "/a/" + jsonpatch.escapeKey("x/y"), value: Object.spec{n: self.max}}]"#;
    let expect = json!([{ "op": "add", "path": "/a/x~1y", "value": { "n": 5 } }]);
    assert_eq!(evaluate(patch).and_then(|made| made.to_json()), Ok(expect));
}
