//! Writes servers as nginx configuration. Plain directives stand in for ingress-nginx's Lua.

use std::collections::BTreeSet;
use std::fmt::{Display, Formatter, Result};

use super::PORTS;
use super::servers::{Canary, Location, Server};
use crate::ingress::backend;
use crate::ingress::case::{Backend, Ingress};
use crate::ingress::certificates::Certificates;
use crate::ingress::client::UNDECLARED_HEADER;

/// Precedes the part of a `Location` header that is still to be escaped.
pub(super) const ESCAPE_MARK: &str = "<escape>";

/// The server that returns 404. A plain `return` in a location would skip its access checks.
const NOT_FOUND: &str = "127.0.0.1:8181";

/// The annotations whose values become those of directives.
const DIRECTIVES: [(&str, &str); 6] = [
    ("proxy-body-size", "client_max_body_size"),
    ("proxy-request-buffering", "proxy_request_buffering"),
    ("proxy-read-timeout", "proxy_read_timeout"),
    ("proxy-read-timeout", "grpc_read_timeout"),
    ("proxy-send-timeout", "proxy_send_timeout"),
    ("proxy-send-timeout", "grpc_send_timeout"),
];

pub(super) struct Config<'a>(pub(super) &'a [Server<'a>]);

impl Display for Config<'_> {
    fn fmt(&self, out: &mut Formatter) -> Result {
        let Self(servers) = self;
        writeln!(out, "add_header {UNDECLARED_HEADER} $undeclared always;")?;
        upstreams(out, servers)?;
        certificate_map(out, servers)?;

        // If two servers have the same name, nginx uses the first.
        servers.iter().try_for_each(|server| redirect_server(out, server))?;
        servers.iter().try_for_each(|server| main_server(out, server))
    }
}

fn upstreams(out: &mut Formatter, servers: &[Server]) -> Result {
    let mut backends = BTreeSet::new();
    for location in servers.iter().flat_map(|server| &server.locations) {
        backends.extend(location.backend);
        backends.extend(location.canary.map(|canary| canary.backend));
    }

    for backend in backends {
        let address = backend::address(backend.service);
        writeln!(out, "upstream {backend} {{ server {address}:{}; keepalive 1; }}", backend.port)?;
    }

    writeln!(out, "upstream not-found {{ server {NOT_FOUND}; keepalive 4; }}")?;
    writeln!(out, "server {{ listen {NOT_FOUND}; return 404; }}")
}

/// Defines `$could_use_tls`. It depends on the requested name, and not on the server that handles it.
fn certificate_map(out: &mut Formatter, servers: &[Server]) -> Result {
    let mut names = BTreeSet::new();
    for server in servers {
        for &name in server.aliases.iter().chain([&server.host]) {
            if server.has_certificate && Certificates::cover(name) {
                names.insert(name);
            } else {
                names.remove(name);
            }
        }
    }

    writeln!(out, "map $scheme:$host $could_use_tls {{")?;
    for name in names {
        writeln!(out, "  {:?} 1;", format!("~^http:{}$", name.replace('.', r"\.").replace('*', "[^.]+")))?;
    }
    writeln!(out, "}}")
}

fn open_server(out: &mut Formatter, host: &str, aliases: &[&str]) -> Result {
    let name = match host.strip_prefix('*') {
        Some(suffix) => format!(r"~^[\w-]+{}$", suffix.replace('.', r"\.")),
        None if host.is_empty() => "_".to_owned(),
        None => host.to_owned(),
    };
    let (plain, secure) = if host.is_empty() { (" default_server", " default_server ssl http2") } else { ("", "") };

    writeln!(out, "server {{")?;
    writeln!(out, "  server_name {name:?} {};", aliases.join(" "))?;
    writeln!(out, "  listen {}{plain};", PORTS.http)?;
    writeln!(out, "  listen {}{secure};", PORTS.https)
}

fn redirect_server(out: &mut Formatter, server: &Server) -> Result {
    let Some(name) = &server.redirect_from else { return Ok(()) };

    open_server(out, name, &[])?;
    writeln!(out, "  return 308 $scheme://{}:$public_port$trimmed_uri;", server.host)?;
    writeln!(out, "}}")
}

fn main_server(out: &mut Formatter, server: &Server) -> Result {
    open_server(out, server.host, &server.aliases)?;

    if let Some(ingress) = server.client_auth {
        writeln!(out, "  ssl_client_certificate ca.pem;")?;
        writeln!(out, "  ssl_verify_client {};", ingress.annotation("auth-tls-verify-client").unwrap_or("on"))?;
    }

    if let Some(root) = server.locations.iter().find_map(|location| location.ingress.annotation("app-root")) {
        writeln!(out, "  if ($uri = /) {{ return 302 $scheme://$http_host{root}; }}")?;
    }

    for (index, location) in server.locations.iter().enumerate() {
        auth_locations(out, &location.ingress, index)?;

        if server.uses_regex() {
            writeln!(out, "  location ~* {:?} {{", format!("^{}", location.path))?;
        } else {
            writeln!(out, "  location {}{:?} {{", if location.is_exact { "= " } else { "" }, location.path)?;
        }

        if location.backend.is_none() {
            writeln!(out, "    set $undeclared 1;")?;
        }
        if location.ingress.annotation("auth-secret") == Some("missing") {
            writeln!(out, "    return 503;")?;
        } else {
            early_responses(out, &location.ingress)?;
            access_checks(out, &location.ingress, index)?;
            forwarding(out, location)?;
        }
        writeln!(out, "  }}")?;
    }

    writeln!(out, "}}")
}

fn auth_locations(out: &mut Formatter, ingress: &Ingress, index: usize) -> Result {
    let Some(url) = ingress.annotation("auth-url") else { return Ok(()) };

    writeln!(out, "  location = /_auth-{index} {{")?;
    writeln!(out, "    internal;")?;
    writeln!(out, "    proxy_set_header X-Original-URL $scheme://$http_host$request_uri;")?;
    writeln!(out, "    proxy_pass {url};")?;
    writeln!(out, "  }}")?;

    let Some(page) = ingress.annotation("auth-signin") else { return Ok(()) };
    let location = format!("{page}?rd=$scheme://$http_host{ESCAPE_MARK}$request_uri");
    writeln!(out, "  location @sign-in-{index} {{ return 302 {location:?}; }}")
}

/// Writes the responses that precede the access checks. The HTTPS redirect is last, because Lua runs after `return`.
fn early_responses(out: &mut Formatter, ingress: &Ingress) -> Result {
    if ingress.is_enabled("enable-cors") {
        writeln!(out, "    if ($request_method = OPTIONS) {{ return 204; }}")?;
    }

    if let Some(url) = ingress.annotation("temporal-redirect") {
        writeln!(out, "    return 302 {url};")?;
    }
    if let Some(url) = ingress.annotation("permanent-redirect") {
        writeln!(out, "    return {} {url};", ingress.annotation("permanent-redirect-code").unwrap_or("301"))?;
    }

    let condition = if ingress.is_enabled("force-ssl-redirect") {
        "$scheme = http"
    } else if ingress.annotation("ssl-redirect") != Some("false") {
        "$could_use_tls"
    } else {
        return Ok(());
    };
    writeln!(out, "    if ({condition}) {{ return 308 https://$redirect_host$trimmed_uri; }}")
}

fn access_checks(out: &mut Formatter, ingress: &Ingress, index: usize) -> Result {
    writeln!(out, "    satisfy {};", ingress.annotation("satisfy").unwrap_or("all"))?;

    for range in ingress.list("denylist-source-range") {
        writeln!(out, "    deny {range};")?;
    }
    let allowed = [ingress.list("allowlist-source-range"), ingress.list("whitelist-source-range")].concat();
    if !allowed.is_empty() {
        writeln!(out, "    allow {}; deny all;", allowed.join("; allow "))?;
    }

    if ingress.annotation("auth-type").is_some() {
        writeln!(out, "    auth_basic restricted; auth_basic_user_file users;")?;
    }

    if ingress.annotation("auth-url").is_none() {
        return Ok(());
    }
    writeln!(out, "    auth_request /_auth-{index};")?;

    for header in ingress.list("auth-response-headers") {
        let name = variable_name(header);
        writeln!(out, "    auth_request_set $auth_{name} $upstream_http_{name};")?;
        writeln!(out, "    proxy_set_header {header} $auth_{name};")?;
    }
    if ingress.annotation("auth-signin").is_some() {
        writeln!(out, "    error_page 401 = @sign-in-{index};")?;
    }

    Ok(())
}

fn forwarding(out: &mut Formatter, location: &Location) -> Result {
    let upstream = match (location.backend, location.canary) {
        (None, _) => "not-found".to_owned(),
        (Some(primary), None) => primary.to_string(),
        (Some(primary), Some(canary)) => {
            canary_choice(out, primary, canary)?;
            "$chosen".to_owned()
        }
    };

    // Unlike the location's expression, this one is not anchored.
    if let Some(target) = location.rewrite_target() {
        writeln!(out, "    rewrite {:?} {target} break;", format!("(?i){}", location.path))?;
    }

    for (annotation, directive) in DIRECTIVES {
        if let Some(value) = location.ingress.annotation(annotation) {
            writeln!(out, "    {directive} {value};")?;
        }
    }
    if location.ingress.annotation("backend-protocol") == Some("GRPC") {
        return writeln!(out, "    grpc_pass grpc://{upstream};");
    }

    writeln!(out, "    proxy_set_header Connection '';")?;
    writeln!(out, "    proxy_pass http://{upstream};")
}

/// Sets `$chosen`. A cookie overrides the weight, and a header overrides both.
fn canary_choice(out: &mut Formatter, primary: Backend, Canary { ingress, backend }: Canary) -> Result {
    let by_weight = if ingress.annotation("canary-weight") == Some("100") { backend } else { primary };
    writeln!(out, "    set $chosen {by_weight};")?;

    let mut choose = |variable: &str, value: &str, chosen: Backend| {
        writeln!(out, "    if (${variable} = {value}) {{ set $chosen {chosen}; }}")
    };

    if let Some(cookie) = ingress.annotation("canary-by-cookie") {
        let variable = format!("cookie_{cookie}");
        choose(&variable, "always", backend)?;
        choose(&variable, "never", primary)?;
    }

    let Some(header) = ingress.annotation("canary-by-header") else { return Ok(()) };
    let variable = format!("http_{}", variable_name(header));
    if let Some(value) = ingress.annotation("canary-by-header-value") {
        return choose(&variable, value, backend);
    }

    choose(&variable, "always", backend)?;
    choose(&variable, "never", primary)
}

fn variable_name(header: &str) -> String {
    header.to_lowercase().replace('-', "_")
}
