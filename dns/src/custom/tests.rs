//! Tests Corefile fragments as k3s users write them.

use super::*;

const SERVERS: &str = "\u{feff}# the home network\r
home.cluster.local:53 192.0.2.0/24 {\r
    errors\r
    hosts { 192.0.2.7 NAS.home.cluster.local. }\r
}\r
corp.test:53, lab.test\r
{\r
    hosts {\r
        2001:db8::1 git.corp.test\r
        fallthrough\r
    }\r
    forward . 192.0.2.53 [2001:db8::53]:5353\r
}\r
apps.test {\r
    template IN A {\r
        answer \"{{ .Name }} 60 IN A 192.0.2.80\"\r
    }\r
}";

const OVERRIDE: &str = r"
rewrite name login.example.test nas.test
rewrite stop {
    name regex (.*)\.old\.test {1}.new.test
    answer name (.*)\.new\.test {1}.old.test
}
rewrite name suffix .a.test .b.test answer auto
hosts {
    192.0.2.8 nas.test
}
template ANY AAAA v4.test {
    rcode NXDOMAIN
}
forward . 192.0.2.1 {
    except direct.test
    except second.test
}";

fn parse(files: &[(&str, &str)]) -> Result<(Custom, Vec<String>), (String, String)> {
    Custom::parse(&files.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect())
}

#[test]
fn plugins_apply_in_the_order_of_coredns() {
    let (custom, warnings) = parse(&[("a.server", SERVERS), ("b.override", OVERRIDE), ("empty.server", "")]).unwrap();
    assert_eq!(warnings, [""; 0]);

    for (name, kind, expect) in [
        ("nas.home.cluster.local", Kind::A, "Address(192.0.2.7)"),
        ("nas.home.cluster.local", Kind::Aaaa, "NoData"),
        ("other.home.cluster.local", Kind::A, "NoName"),
        ("7.2.0.192.in-addr.arpa", Kind::Ptr, "Ptr(\"nas.home.cluster.local\")"),
        ("git.corp.test", Kind::Aaaa, "Address(2001:db8::1)"),
        ("x.lab.test", Kind::A, "Foreign None [192.0.2.53:53, [2001:db8::53]:5353]"),
        ("xlab.test", Kind::A, "Foreign None [192.0.2.1:53]"),
        ("direct.test", Kind::A, "Foreign None []"),
        ("second.test", Kind::A, "Foreign None []"),
        ("x.apps.test", Kind::A, "Address(192.0.2.80)"),
        ("x.apps.test", Kind::Aaaa, "NoData"),
        ("x.v4.test", Kind::Aaaa, "NoName"),
        ("login.example.test", Kind::A, "Address(192.0.2.8)"),
        ("x.old.test", Kind::A, "Foreign Some(\"x.new.test\")"),
        ("x.a.test", Kind::A, "Foreign Some(\"x.b.test\")"),
        ("missing.d.svc.cluster.local", Kind::A, "NoName"),
    ] {
        let Lookup { answer, rewritten, servers } =
            custom.lookup(&Zone::new("cluster.local"), &name.split('.').collect::<Vec<_>>(), kind);
        let found = format!("{answer:?} {rewritten:?} {servers:?}");
        assert!(found.contains(expect), "{name}: {found}");
    }
}

#[test]
fn hosts_pass_on_reverse_queries_that_they_cannot_answer() {
    const HOSTS: &str = "hosts {\n 192.0.2.7 nas.test\n no_reverse\n}\nforward . 192.0.2.53";
    let server = format!("test 192.0.2.0/24 {{\n{HOSTS}\n}}");
    let zone = Zone::new("cluster.local");

    for file in [("a.override", HOSTS), ("a.server", server.as_str())] {
        let (custom, _) = parse(&[file]).unwrap();
        assert!(matches!(custom.lookup(&zone, &["nas", "test"], Kind::A).answer, Answer::Found { .. }), "{file:?}");

        // The listed address, and another one.
        for host in ["7", "8"] {
            let lookup = custom.lookup(&zone, &[host, "2", "0", "192", "in-addr", "arpa"], Kind::Ptr);
            assert_eq!(lookup.answer, Answer::Foreign, "{host} with {file:?}");
            assert_eq!(lookup.servers, [SocketAddr::from(([192, 0, 2, 53], 53))]);
        }
    }

    let (custom, _) = parse(&[("a.server", server.as_str())]).unwrap();
    assert_eq!(custom.lookup(&zone, &["other", "test"], Kind::A).answer, Answer::NoName);
}

#[test]
fn errors_and_warnings_name_the_key_and_line() {
    for (key, text, expect) in [
        ("a.server", "a.test {\n  hosts {\n}", "error a.server: line 1: the { is not closed"),
        ("a.server", "}", "error a.server: line 1: unexpected }"),
        ("a.server", "forward . 192.0.2.1", "error a.server: line 1: expected ZONE"),
        ("a.server", ".:53 {\n}", "error a.server: line 1: the root zone"),
        ("a.server", "a.test:5353 {\n}", "error a.server: line 1: a.test:5353 is not a DNS name"),
        ("a.override", "a.test {\n}", "error a.override: line 1: a server block belongs in"),
        ("a.override", "\nforward . tls://192.0.2.1", "error a.override: line 2: \"tls://192.0.2.1\" must be"),
        ("a.override", "hosts {\n nas 192.0.2.1\n}", "error a.override: line 2: \"nas\" is not an IP address"),
        ("a.override", "rewrite name regex ( x", "error a.override: line 1: (: error: unclosed group"),
        ("a.override", "acl {\n block\n}", "error a.override: line 1: acl is not supported"),
        ("a.override", &"rewrite name a b\n".repeat(257), "error a.override: line 257: at most 256"),
        ("a.override", "log", "a.override: line 1: log is ignored"),
        ("a.db", "@ IN SOA (", "a.db is ignored"),
    ] {
        let found = parse(&[(key, text)])
            .map_or_else(|(key, why)| format!("error {key}: {why}"), |(_, warnings)| warnings.concat());
        assert!(found.starts_with(expect), "{text}: {found}");
    }
}
