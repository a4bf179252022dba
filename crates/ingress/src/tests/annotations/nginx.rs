//! Tests the order and the details of the checks in ingress-nginx's class.

use super::*;

const CLASS: &str = "kubernetes.io/ingress.class=nginx";
const SERVER: &str = "auth-url=http://auth.d.svc/auth";
const REFLECT: &str = "auth-url=http://auth.d.svc:80/reflect|auth-response-headers=X-Seen,X-Token";
const OUTSIDER: &str = "allowlist-source-range=::2";
const WILDCARD: &str = "enable-cors=true|cors-allow-origin=https://*.b.test";

#[tokio::test]
async fn requests_pass_the_phases_of_nginx() {
    let site = Site::new().await;
    let with_password = &*format!("/|{CREDENTIALS}");
    let snippet = "configuration-snippet=add_header A 1; add_header B 1 always; more_set_headers 'C: 1';";

    for (annotations, request, expect) in [
        (&[OUTSIDER, "force-ssl-redirect=true"][..], "/", "1.1 308"),
        (&[BASIC, "force-ssl-redirect=true|temporal-redirect=https://b.test"], "/", "1.1 302"),
        (&[BASIC, "proxy-body-size=1"], "POST /|content-length: 2", "1.1 413"),
        (&[OUTSIDER, "enable-cors=true"], "OPTIONS /", "1.1 204|allow-origin: *"),
        (&[BASIC, WILDCARD], "OPTIONS /|origin: https://c.b.test", "1.1 204|allow-origin: https://c.b.test"),
        (&[BASIC, WILDCARD], "OPTIONS /|origin: https://d.c.b.test", "1.1 401|!allow-origin"),
        (&[BASIC, "denylist-source-range=127.0.0.1"], with_password, "1.1 403"),
        (&[BASIC, "denylist-source-range=127.0.0.1|satisfy=any"], with_password, "1.1 200"),
        (&[BASIC, "denylist-source-range=127.0.0.1|allowlist-source-range=127.0.0.0/8|satisfy=any"], "/", "1.1 401"),
        (&[BASIC, SERVER, "satisfy=any"], "/", "1.1 401|www-authenticate: Basic|!fresh"),
        (&[BASIC, SERVER, "auth-signin=/in"], "/", "1.1 302|location: /in?rd="),
        (&[SERVER, "auth-signin=/in"], "/", "1.1 302|set-cookie: fresh"),
        (&[REFLECT], "PUT /a?b", "[x-original-url=http://a.test/a?b]|[x-original-method=PUT]|[host=auth.d.svc]"),
        (&[REFLECT], "/|x-forwarded-uri: /forged|x_original_url: /forged", "1.1 200|!forged]|![x-forwarded-uri"),
        (&[REFLECT], "/|x-token: 1|x.token: 1", "[x-token=1]|!token: 1"),
        (&[BASIC, snippet], "/", "1.1 401|!\na: 1|\nb: 1|\nc: 1"),
        (&["configuration-snippet=add_header X-Seen 1; proxy_hide_header X-Seen;"], "/reflect", "x-seen: 1|![host"),
        (&["upstream-vhost=in.$host"], "/", "host: in.a.test"),
        (&["proxy-redirect-from=http://in.test|proxy-redirect-to=https://$host"], "/reflect", "https://a.test/a"),
        (&["proxy-cookie-path=/in /out|proxy-cookie-domain=in.test $host"], "/reflect", "Path=/out/a; Domain=a.test"),
        (&[], "/?q={\"a\"}", "1.1 200|query: q={%22a%22}|!strict-transport"),
        (&[], "/|connection: upgrade|upgrade: websocket, h2c", "1.1 200|!upgrade"),
        // The response ends when the idle connection is closed.
        (&["proxy-read-timeout=1"], "/|connection: upgrade|upgrade: websocket", "1.1 101"),
    ] {
        site.serve(&[("web", "/", &format!("{CLASS}|{}", annotations.join("|")))]).await;
        site.check(request, expect).await;
    }
}

#[tokio::test]
async fn a_server_on_the_same_host_gets_its_rewritten_path() {
    let site = Site::new().await;
    site.serve(&[("web", "/", "auth-url=https://$host/sso/auth"), ("auth", "/sso/(.*)", "rewrite-target=/$1")]).await;

    site.check("/", "1.1 401").await;
    site.check("/|cookie: ann", "1.1 200").await;
}

#[tokio::test]
async fn a_canary_without_endpoints_gets_no_requests() {
    let site = Site::new().await;
    site.serve(&[("absent", "/", "canary=true|canary-weight=100"), ("web", "/", "")]).await;

    site.check("/", "1.1 200").await;
}

#[tokio::test]
async fn only_other_classes_ask_an_http1_backend_for_trailers() {
    let site = Site::new().await;
    for (class, expect) in [(CLASS, "1.1 200|!te: trailers"), ("", "te: trailers")] {
        site.serve(&[("web", "/", class)]).await;
        site.check("/|te: trailers", expect).await;
    }
}

#[tokio::test]
async fn https_responses_have_hsts() {
    let mut site = Site { protocol: Protocol::Https, ..Site::new().await };
    let own_value = format!("{CLASS}|configuration-snippet=more_set_headers 'Strict-Transport-Security: max-age=0';");

    for (annotations, setting, expect) in [
        (CLASS, "", "strict-transport-security: max-age=31536000; includeSubDomains"),
        (&own_value, "", "max-age=0|!includeSubDomains"),
        (CLASS, "false", "1.1 200|!strict-transport"),
        ("", "", "1.1 200|!strict-transport"),
    ] {
        site.settings = Settings::read(&json!({ "data": { "hsts": setting } })).0.proxy;
        site.serve(&[("web", "/", annotations)]).await;
        assert_parts(&site.get_with_tls("/").await, expect);
    }
}
