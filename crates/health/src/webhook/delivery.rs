//! Posts events to the webhook.

use std::time::Duration;

use bytes::Bytes;
use health_types::problem::APPLICATION;
use http::{Request, StatusCode, Uri, header};
use http_body_util::Full;
use http_client::{Client, Origin, Route, Trust};
use node_base::handles::problems::groups::{self, ProblemGroup};
use node_base::handles::{LocalNode, Members};
use serde_json::{Value, json};

use super::ledger::ProblemId;
use super::plan::Event;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Why events were not delivered. The text reaches every member, so it holds no part of the URL or the response.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("the URL must have the form https://HOST/PATH or http://HOST/PATH")]
    InvalidUrl,
    #[error("the key `url` is missing or empty")]
    MissingUrl,
    #[error("the TLS handshake failed")]
    Tls,
    #[error("the server is unreachable or does not respond")]
    Unreachable,
    #[error("the server responded with {0}")]
    Rejected(StatusCode),
}

pub(super) fn parse_url(url: &[u8]) -> Result<Uri, DeliveryError> {
    if url.is_empty() {
        return Err(DeliveryError::MissingUrl);
    }

    // A Secret that was created from a file ends with a newline.
    let url = Uri::try_from(url.trim_ascii()).map_err(|_| DeliveryError::InvalidUrl)?;

    let has_password = url.authority().is_some_and(|authority| authority.as_str().contains('@'));
    if has_password || Origin::of(&url).is_err() {
        return Err(DeliveryError::InvalidUrl);
    }
    Ok(url)
}

/// Sends one request. `listed` is the length of the list.
pub(super) async fn send(
    node: &LocalNode,
    members: &Members,
    url: &[u8],
    events: &[Event],
    listed: usize,
) -> Result<(), DeliveryError> {
    let cluster = members.feed.borrow().as_ref().and_then(|feed| Some(feed.cluster.as_ref()?.id.clone()));
    let body = json!({
        "cluster": cluster,
        "sender": node.name,
        "problemCount": listed,
        "text": text(events),
        "events": events.iter().map(encode).collect::<Vec<_>>(),
    });

    let request = Request::post(parse_url(url)?).header(header::CONTENT_TYPE, "application/json");
    let request = request.body(Full::new(Bytes::from(body.to_string()))).map_err(|_| DeliveryError::InvalidUrl)?;

    let client = Client::new(Trust::System, Route::Environment).with_timeout(TIMEOUT);
    match client.send_once(request).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(DeliveryError::Rejected(response.status())),
        Err(error) if error.is_tls_mismatch() => Err(DeliveryError::Tls),
        Err(_) => Err(DeliveryError::Unreachable),
    }
}

fn encode(event: &Event) -> Value {
    let identify = |kind: &str, id: &ProblemId| {
        let [node, name, subject] = id.parts();
        json!({ "event": kind, "id": id, "node": node, "name": name, "subject": subject })
    };

    match event {
        Event::Ended(id) => identify("ended", id),
        Event::Began(problem) => {
            let mut fields = identify("began", &ProblemId::of(problem));
            fields["state"] = json!(problem.state);
            fields["message"] = json!(problem.message);
            fields["suggestedFix"] = json!(problem.suggested_fix);
            fields
        }
    }
}

/// Returns the lines for a chat. Tenants choose parts of them, and chats read `<...>` as a link or a mention.
fn text(events: &[Event]) -> String {
    let mut began = Vec::new();
    let mut resolved = Vec::new();
    for event in events {
        match event {
            Event::Began(problem) => began.push(problem.clone()),
            Event::Ended(id) => resolved.push(describe_end(id)),
        }
    }

    let groups = groups::by_cause(&began, &[]);
    let lines: Vec<String> = groups.iter().map(describe_group).chain(resolved).collect();
    lines.join("\n").replace('<', "&lt;")
}

fn describe_group(group: &ProblemGroup<'_>) -> String {
    let cause = group.cause;
    let node = if cause.name == APPLICATION { String::new() } else { format!("{}: ", cause.node) };

    let mut text = format!("Problem: {node}{}. Next step: {}", cause.message, group.next_steps.join("; "));
    for consequence in &group.consequences {
        text += &format!("\n- {}", consequence.message);
    }
    text
}

fn describe_end(id: &ProblemId) -> String {
    match id.parts() {
        [node, "members", _] => format!("Resolved: {node} is reachable, or was removed"),
        [_, APPLICATION, workload] => format!("Resolved: {workload} is no longer down"),
        [_, _, workload] if id.is_application() => format!("Resolved: {workload} is no longer degraded"),
        [node, name, subject] => format!("Resolved: {node}: {name} {subject}").trim_end().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use node_base::handles::problems::{CLUSTER, Problem};

    use super::*;

    #[test]
    fn text_lists_consequences_under_their_cause() {
        let events = [
            Event::Began(Problem::fail(APPLICATION, "<db> is down: it is on n2", "wait").on(CLUSTER)),
            Event::Ended(ProblemId::of(&Problem::fail("dns", "", "").on("n1"))),
            Event::Began(Problem::warn("voters", "n2 is unreachable", "start n2").on("n2")),
        ];

        let expected = "Problem: n2: n2 is unreachable. Next step: start n2\n- &lt;db> is down: it is on n2\n\
                        Resolved: n1: dns";
        assert_eq!(text(&events), expected);
    }
}
