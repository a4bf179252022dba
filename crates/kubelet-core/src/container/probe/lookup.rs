//! Resolves the named ports and pod address in probe and hook actions.

use std::net::IpAddr;

use api::gotext::quote;
use api_json::Value;
use api_views::{Container, HTTPGetAction, LifecycleHandler, Probe};

use super::{Check, HttpCheck};
use crate::pod_spec::{port_number, strings};
use crate::step::HookAction;
use crate::text::{expand, seconds};

/// Returns a probe's resolved action.
#[must_use]
pub fn check(probe: &Probe, container: &Container, pod_ip: Option<IpAddr>) -> Check {
    if let Some(exec) = probe.exec_opt() {
        // As upstream, only literal values are known here. A variable with `valueFrom` expands to nothing.
        let literal = |name: &str| container.env().iter().rfind(|var| var.name() == name).map(|var| var.value());
        Check::Exec { command: strings(exec.command()).iter().map(|word| expand(word, literal)).collect() }
    } else if let Some(get) = probe.http_get_opt() {
        http(get, container, pod_ip, api::version::PROBE_USER_AGENT)
    } else if let Some(tcp) = probe.tcp_socket_opt() {
        let Some(port) = resolve_port(container, tcp.port()) else { return invalid_port(tcp.port()) };
        let Some(host) = host(tcp.host(), pod_ip) else { return no_pod_ip() };
        Check::Tcp { host, port }
    } else if let Some(grpc) = probe.grpc_opt() {
        let Some(ip) = pod_ip else { return no_pod_ip() };
        Check::Grpc { host: ip.to_string(), port: port_number(grpc.port()), service: grpc.service().to_owned() }
    } else {
        Check::Impossible { message: "missing probe handler".to_owned() }
    }
}

/// Returns a hook's resolved action.
#[must_use]
pub fn hook(handler: &LifecycleHandler, container: &Container, pod_ip: Option<IpAddr>) -> HookAction {
    if let Some(exec) = handler.exec_opt() {
        HookAction::Check(Check::Exec { command: strings(exec.command()) })
    } else if let Some(get) = handler.http_get_opt() {
        HookAction::Check(http(get, container, pod_ip, api::version::HOOK_USER_AGENT))
    } else if let Some(sleep) = handler.sleep_opt() {
        HookAction::Sleep(seconds(sleep.seconds()))
    } else {
        let message = "invalid handler: neither exec, httpGet nor sleep".to_owned();
        HookAction::Check(Check::Impossible { message })
    }
}

fn http(get: &HTTPGetAction, container: &Container, pod_ip: Option<IpAddr>, agent: &str) -> Check {
    let Some(port) = resolve_port(container, get.port()) else { return invalid_port(get.port()) };
    let Some(host) = host(get.host(), pod_ip) else { return no_pod_ip() };

    let mut headers: Vec<(String, String)> =
        get.http_headers().iter().map(|header| (header.name().to_owned(), header.value().to_owned())).collect();
    for (name, value) in [("User-Agent", agent), ("Accept", "*/*")] {
        if !headers.iter().any(|(existing, _)| existing.eq_ignore_ascii_case(name)) {
            headers.push((name.to_owned(), value.to_owned()));
        }
    }

    // An empty value suppresses the default header.
    headers.retain(|(name, value)| {
        !(value.is_empty() && ["user-agent", "accept"].contains(&name.to_lowercase().as_str()))
    });

    Check::Http(HttpCheck { tls: get.scheme() == "HTTPS", host, port, path: get.path().to_owned(), headers })
}

/// Resolves a port given by number or name.
fn resolve_port(container: &Container, port: &Value) -> Option<u16> {
    match port {
        Value::Number(number) => number.as_u64().and_then(|wide| u16::try_from(wide).ok()),
        Value::String(name) => {
            let named = container.ports().iter().find(|declared| declared.name() == name);
            let number = named.map(|declared| port_number(declared.container_port()));
            number.or_else(|| name.parse().ok()).filter(|resolved| *resolved > 0)
        }
        _ => None,
    }
}

fn host(given: &str, pod_ip: Option<IpAddr>) -> Option<String> {
    if given.is_empty() { pod_ip.map(|ip| ip.to_string()) } else { Some(given.to_owned()) }
}

fn no_pod_ip() -> Check {
    Check::Impossible { message: "the pod has no IP address yet".to_owned() }
}

fn invalid_port(port: &Value) -> Check {
    let message = match port {
        Value::String(name) => format!("strconv.Atoi: parsing {}: invalid syntax", quote(name)),
        other => format!("invalid port number: {other}"),
    };
    Check::Impossible { message }
}
