//! Configures the proxies that the ingress is compared with. None writes an access log.

use anyhow::Result;
use serde_json::json;

use super::clients::{HOST, check_route};
use super::rounds::Comparison;
use super::testbed::{NGINX_TLS, Testbed};
use crate::process::Daemon;

type Start = fn(&Testbed) -> Result<Daemon>;

/// Each peer's program, and the offset of its ports from 80 and 443.
const PEERS: [(&str, u16, Start); 3] = [("nginx", 1000, nginx), ("haproxy", 2000, haproxy), ("traefik", 3000, traefik)];

/// Starts the peers, for a comparison with Mesh's port 80 or 443.
pub(super) fn start(testbed: &Testbed, port: u16) -> Result<Comparison> {
    let mut comparison = Comparison::default();
    comparison.add("mesh", testbed.at(port), testbed.dataplane()?);

    for (name, offset, start) in PEERS {
        let check = || check_route(testbed.at(offset + 80), HOST);
        comparison.start(name, testbed.at(offset + port), || start(testbed)?.ready_when(check))?;
    }

    Ok(comparison)
}

/// Sets the same request headers as Mesh.
fn nginx(testbed: &Testbed) -> Result<Daemon> {
    let pod = testbed.pod;
    let http = format!(
        "upstream app {{ server {pod}; keepalive 320; keepalive_requests 1000000; }}
         server {{
             listen 1080; listen 1443 ssl http2; {NGINX_TLS}
             location / {{
                 proxy_pass http://app; proxy_http_version 1.1;
                 proxy_buffering off; proxy_buffer_size 64k; proxy_buffers 4 64k;
                 proxy_set_header Host $host;
                 proxy_set_header Connection '';
                 proxy_set_header X-Real-IP $remote_addr;
                 proxy_set_header X-Forwarded-For $remote_addr;
                 proxy_set_header X-Forwarded-Host $host;
                 proxy_set_header X-Forwarded-Proto $scheme;
                 proxy_set_header X-Forwarded-Port $server_port;
                 proxy_set_header X-Request-ID $request_id;
             }}
         }}"
    );
    testbed.nginx(&testbed.sandbox.namespace_path("node-1"), "nginx", "auto", &http)
}

fn haproxy(testbed: &Testbed) -> Result<Daemon> {
    let pod = testbed.pod;
    let config = format!(
        "global
             maxconn 2000
         listen app
             mode http
             timeout client 30s
             timeout server 30s
             timeout connect 5s
             bind :2080
             bind :2443 ssl crt app.crt alpn h2,http/1.1
             option forwardfor
             http-reuse always
             server app {pod}:80\n"
    );
    testbed.peer("haproxy", &["-f", "haproxy.cfg"], &config)
}

fn traefik(testbed: &Testbed) -> Result<Daemon> {
    let rule = format!("Host(`{HOST}`)");
    let routes = json!({
        "tls": { "certificates": [{ "certFile": "app.crt", "keyFile": "app.crt.key" }] },
        "http": {
            "routers": {
                "plain": { "rule": rule, "service": "app" },
                "tls": { "rule": rule, "service": "app", "tls": {} },
            },
            "services": { "app": { "loadBalancer": { "servers": [{ "url": format!("http://{}", testbed.pod) }] } } },
        },
    });

    let arguments = [
        "--global.checknewversion=false",
        "--entrypoints.plain.address=:3080",
        "--entrypoints.tls.address=:3443",
        "--providers.file.filename",
        "traefik-routes.yaml",
    ];
    testbed.peer("traefik", &arguments, &routes.to_string())
}
