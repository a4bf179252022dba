//! `GET /mesh/v1/servers`: where a dashboard can continue if the node that serves it dies.
//!
//! Only voters are listed. The page takes its user's session there, and a member reports its own addresses, so a worker
//! could otherwise collect the sessions of administrators. A voter has the cluster's keys anyway.

use std::net::SocketAddr;

use http::Response;
use membership_core::{Member, Role, member};
use serde::Serialize;
use store::Freshness;

use super::{MonitoringRequest, Node, fan_out};
use crate::http::body::ReplyBody;
use crate::status::ApiError;

#[derive(Debug, Serialize)]
struct Server<'a> {
    name: &'a str,
    urls: Vec<String>,
}

/// Serves the reachable voters.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let nodes = req.shared.monitoring.records()?.nodes();
    let view = req.shared.storage.read(Freshness::Any).await?;
    let members = req.evaluate(move |_| member::members(&view)).await?;

    let body = serde_json::json!({ "servers": servers(&members, &nodes) });
    req.respond(200, "application/json", body.to_string().into_bytes())
}

fn servers<'a>(members: &'a [Member], nodes: &[Node]) -> Vec<Server<'a>> {
    let is_reachable = |member: &Member| {
        nodes.iter().any(|node| node.name == member.name && fan_out::unreachable_warning(node).is_none())
    };

    let voters = members.iter().filter(|member| member.role == Role::Voter && is_reachable(member));
    voters.map(|voter| Server { name: &voter.name, urls: urls(voter) }).collect()
}

/// Returns the URL at the member's own address and, if a public address is mapped to the member, at that one too.
fn urls(member: &Member) -> Vec<String> {
    let Some(&own) = member.api_addresses.first() else { return Vec::new() };
    let mapped = member.public_addresses().first().map(|public| SocketAddr::new(public.ip(), own.port()));

    let addresses = std::iter::once(own).chain(mapped.filter(|mapped| *mapped != own));
    addresses.map(|address| format!("https://{address}")).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use membership_core::NodeId;
    use serde_json::{Value, json};

    use super::*;

    fn member(name: &str, role: &str, ip: &str, reachability: &Value) -> Member {
        let record = json!({
            "id": NodeId(1), "name": name, "key": "00".repeat(32), "role": role, "reachability": reachability,
            "addresses": [format!("{ip}:7443")], "apiAddresses": [format!("{ip}:6443")],
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn lists_only_reachable_voters() {
        let members = [
            member("public", "voter", "[2001:db8::1]", &json!({})),
            member("mapped", "voter", "10.0.0.2", &json!({ "public": ["203.0.113.2:7443"] })),
            member("dead", "voter", "10.0.0.3", &json!({})),
            member("standby", "standby", "10.0.0.4", &json!({})),
            member("worker", "worker", "10.0.0.5", &json!({})),
        ];
        let nodes = members.each_ref().map(|Member { name, .. }| Node {
            name: name.clone(),
            unreachable_for: (name == "dead").then_some(Duration::from_secs(600)),
        });

        let expected = json!([
            { "name": "public", "urls": ["https://[2001:db8::1]:6443"] },
            { "name": "mapped", "urls": ["https://10.0.0.2:6443", "https://203.0.113.2:6443"] },
        ]);
        assert_eq!(json!(servers(&members, &nodes)), expected);
    }
}
