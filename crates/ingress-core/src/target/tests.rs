//! Tests the normal form of hosts and paths.

use super::*;

#[test]
fn hosts_have_one_spelling() {
    for (sent, authority, host) in [
        ("a.test", "a.test", "a.test"),
        ("A.Test.:8080", "a.test:8080", "a.test"),
        ("a_b.test:", "a_b.test", "a_b.test"),
        ("[FD00::1]", "[fd00::1]", "fd00::1"),
        ("[::1]:80", "[::1]:80", "::1"),
    ] {
        let target = Target::new(sent, "/").expect(sent);
        assert_eq!((target.authority().to_str().unwrap(), target.host()), (authority, host));
    }
}

#[test]
fn malformed_hosts_are_rejected() {
    let long = [".".repeat(60_000), "a.".repeat(30_000), "a".repeat(HOST_BYTES + 1)];
    let names = ["a..test", ".a", "a..", ".", "*.a", "a/b", "u@a", "a b", "a,b", "%61", "\u{e4}", "[a.test]", "::1"];
    let ports = [":80", "a:80:80", "a:+80", "a:65536", "a:80@b", "[::1]x"];

    for sent in long.iter().map(String::as_str).chain(names).chain(ports) {
        assert_eq!(Target::new(sent, "/"), Err(InvalidTarget::Host), "{sent:.20}");
    }
}

#[test]
fn a_request_names_exactly_one_host() {
    for (version, uri, headers, expect) in [
        (Version::HTTP_11, "http://A.test?q", &["a.test"][..], Ok("a.test/?q")),
        (Version::HTTP_2, "https://a.test./x", &[], Ok("a.test/x")),
        (Version::HTTP_11, "http://a.test", &[], Ok("a.test/")),
        (Version::HTTP_10, "/", &[], Ok("/")),
        (Version::HTTP_11, "/", &[], Err(InvalidTarget::HostCount)),
        (Version::HTTP_11, "/", &["a.test", "a.test"], Err(InvalidTarget::HostCount)),
        (Version::HTTP_2, "https://a.test/", &["b.test"], Err(InvalidTarget::HostCount)),
        (Version::HTTP_2, "https://b.test@a.test/", &[], Err(InvalidTarget::Host)),
        (Version::HTTP_11, "/", &[""], Err(InvalidTarget::Host)),
        (Version::HTTP_11, "*", &["a.test"], Err(InvalidTarget::Path)),
    ] {
        let request = Request::builder().version(version).uri(uri);
        let request = headers.iter().fold(request, |request, host| request.header(HOST, *host));

        let target = Target::of(&request.body(()).unwrap());
        let url = target.map(|target| format!("{}{}", target.host(), target.path_and_query().as_str()));
        assert_eq!(url, expect.map(str::to_owned), "{uri} {headers:?}");
    }
}

#[test]
fn paths_have_one_spelling() {
    for (sent, forwarded, matched) in [
        ("/.well-known/a..b/?x=/../%", "/.well-known/a..b/?x=/../%", &b"/.well-known/a..b/"[..]),
        ("//a//./b//?q", "/a/b/?q", b"/a/b/"),
        ("/admin/%2e%2E/public", "/public", b"/public"),
        ("/a/../", "/", b"/"),
        ("/%61dmin%2fx%20%ff", "/admin%2fx%20%ff", b"/admin/x \xff"),
        ("/%2F.%2Fadmin", "/%2F.%2Fadmin", b"/admin"),
        ("/%252e%252e/a", "/%252e%252e/a", b"/%2e%2e/a"),
        ("/a\\b", "/a%5Cb", b"/a\\b"),
        ("/fetch/https://b.test//x", "/fetch/https://b.test/x", b"/fetch/https:/b.test/x"),
        ("/a://../b", "/b", b"/b"),
        ("/a:/", "/a:/", b"/a:/"),
    ] {
        let target = Target::new("a.test", sent).expect(sent);
        assert_eq!((target.path_and_query().as_str(), target.decoded_path()), (forwarded, matched));
        assert_eq!(Target::new("a.test", forwarded), Ok(target));
    }
}

#[test]
fn malformed_and_ambiguous_paths_are_rejected() {
    for sent in ["#x", "?a", "/100%", "/%zz", "/%+1", "/%%32e", "/a%00"] {
        assert_eq!(Target::new("a.test", sent), Err(InvalidTarget::Path), "{sent}");
    }
    for sent in ["/../a", "/a/.", "/a/b/%2e.", "/a/..%2fb", "/a%2Fb/../c", "/a/..;x/b", "/a/..\\b", "/a/b%5c../c"] {
        assert_eq!(Target::new("a.test", sent), Err(InvalidTarget::DotSegment), "{sent}");
    }
}

#[test]
fn a_rewrite_cannot_make_a_dot_segment() {
    assert_eq!(path::rewritten("//a", Some("q")).unwrap(), "/a?q");
    assert_eq!(path::rewritten("", None).unwrap(), "/");
    for path in ["/public/../admin", "/public/%2e%2e/admin", "./admin", "/public/..%2Fadmin", "/public/..;/admin"] {
        assert_eq!(path::rewritten(path, None), Err(InvalidTarget::DotSegment), "{path}");
    }
}
