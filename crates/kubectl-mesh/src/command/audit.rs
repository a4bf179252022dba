//! `mesh audit`: searches the audit logs of all nodes.

mod resource;

use anyhow::Result;
use api_json::Value;
use clap::Args;
use cli_common::text::{Output, printable, table};
use go_compat::url::escape;

use super::events::parse_line;
use super::logs::{lines, server};
use crate::args::ClusterArgs;

const HEADER: [&str; 7] = ["TIME", "USER", "SOURCE", "VERB", "NAMESPACE", "OBJECT", "CODE"];

/// Maximum characters of a verb, which an anonymous client can choose. The widest cell widens every row.
const VERB_WIDTH: usize = 20;

/// Maximum characters of a namespace. A valid name fits.
const NAMESPACE_WIDTH: usize = 63;

/// Maximum characters of a user or an object. `-o json` prints all of it.
const NAME_WIDTH: usize = 160;

/// The filters of `mesh audit`.
#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Show only requests for this resource or object, such as `secrets` or `deployments/web`
    #[arg(value_name = "RESOURCE[/NAME]")]
    object: Option<String>,
    /// Show only requests in this namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Show only requests by this user, or that impersonate this user
    #[arg(long)]
    user: Option<String>,
    /// Show only requests with this verb, such as delete
    #[arg(long)]
    verb: Option<String>,
    /// Show only requests with this HTTP status, such as 403
    #[arg(long)]
    code: Option<u16>,
    /// Show only events of this stage, such as ResponseComplete
    #[arg(long)]
    stage: Option<String>,
    /// Start time: a duration such as 90s, 1h30m or 3d, or a timestamp such as 2026-01-02T15:04:05Z
    #[arg(long)]
    since: Option<String>,
    /// End time, in the same format as --since
    #[arg(long)]
    until: Option<String>,
    /// Show this many of the newest events, up to 10000 [default: 1000]
    #[arg(long, value_name = "EVENTS")]
    tail: Option<u32>,
    #[command(flatten)]
    reader: ClusterArgs,
}

/// Prints the matching events, oldest first.
pub(crate) async fn run(args: AuditArgs) -> Result<()> {
    let server = server(&args.reader).await?;

    let resource = match args.object.as_deref().and_then(|object| object.split('/').next()) {
        Some(written) => Some(resource::plural(&server, written).await),
        None => None,
    };

    let mut events = Vec::new();
    let collect = |lines: &[&[u8]]| events.extend(lines.iter().filter_map(|line| parse_line(line)));
    lines(&server, &path(&args, resource.as_deref()), collect).await?;

    match args.reader.output {
        Output::Json => events.iter().for_each(|event| println!("{}", printable(&event.to_string()))),
        Output::Table if events.is_empty() => eprintln!("{}", nothing_found(args.object.as_deref())),
        Output::Table => println!("{}", table(&HEADER, events.iter().map(row))),
    }
    Ok(())
}

/// RBAC spells a subresource as `pods/exec`, and a user who searches for that must not conclude that nobody used it.
fn nothing_found(object: Option<&str>) -> String {
    match object.and_then(|object| object.split_once('/')) {
        Some((resource, name)) => format!(
            "No audit events found for {resource} with the name {name:?}. To see requests for a subresource such as \
             exec, search for {resource} or {resource}/NAME."
        ),
        None => "No audit events found.".to_owned(),
    }
}

fn path(args: &AuditArgs, resource: Option<&str>) -> String {
    let name = args.object.as_deref().and_then(|object| Some(object.split_once('/')?.1));
    let verb = args.verb.as_deref().map(str::to_ascii_lowercase);
    let code = args.code.map(|code| code.to_string());
    let tail = args.tail.map(|tail| tail.to_string());

    let parameters = [
        ("resource", resource),
        ("name", name),
        ("namespace", args.namespace.as_deref()),
        ("user", args.user.as_deref()),
        ("verb", verb.as_deref()),
        ("code", code.as_deref()),
        ("stage", args.stage.as_deref()),
        ("since", args.since.as_deref()),
        ("until", args.until.as_deref()),
        ("limit", tail.as_deref()),
    ];
    let query = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", escape(value?))));
    format!("/mesh/v1/audit?{}", query.collect::<Vec<_>>().join("&"))
}

fn row(event: &Value) -> Vec<String> {
    let mut user = cell(text(&event["user"]["username"]), NAME_WIDTH);
    if let Some(impersonated) = event["impersonatedUser"]["username"].as_str() {
        user = format!("{user} as {}", cell(impersonated, NAME_WIDTH));
    }

    // The last address is the connection's. A user can forge the earlier ones.
    let address = event["sourceIPs"].as_array().and_then(|addresses| addresses.last());
    let forwarder = event["annotations"].get("mesh.dev/forwarded-by");
    let source = address.or(forwarder).unwrap_or(&event["annotations"]["mesh.dev/node"]);

    vec![
        // The first 19 characters are the time without its fraction of a second.
        cell(&format!("{:.19}Z", text(&event["stageTimestamp"])), NAME_WIDTH),
        user,
        cell(text(source), NAME_WIDTH),
        cell(text(&event["verb"]), VERB_WIDTH),
        cell(text(&event["objectRef"]["namespace"]), NAMESPACE_WIDTH),
        object(event),
        event["responseStatus"]["code"].as_u64().map_or_else(|| "-".to_owned(), |code| code.to_string()),
    ]
}

fn object(event: &Value) -> String {
    let fields = ["resource", "name", "subresource"].map(|field| text(&event["objectRef"][field]));
    let parts: Vec<String> = fields.iter().filter(|part| !part.is_empty()).map(|part| cell(part, NAME_WIDTH)).collect();
    if parts.is_empty() {
        return cell(text(&event["requestURI"]), NAME_WIDTH);
    }

    let path = parts.join("/");
    match text(&event["annotations"]["mesh.dev/count"]).parse::<u64>() {
        Ok(count) => format!("{path} ({count} events)"),
        Err(_) => path,
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Percent-encodes everything except visible ASCII. With spaces, or with characters that look like them, a client could
/// draw further columns, and a whole row once the terminal wraps the line.
fn cell(text: &str, width: usize) -> String {
    if text.is_empty() {
        return "-".to_owned();
    }

    let mut cell = String::new();
    for byte in text.bytes() {
        if cell.len() >= width {
            return cell + "...";
        }

        if byte.is_ascii_graphic() {
            cell.push(byte.into());
        } else {
            cell += &format!("%{byte:02X}");
        }
    }
    cell
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn source_is_the_node_on_which_a_command_was_run() {
        let mut event = json!({ "annotations": { "mesh.dev/node": "voter" } });
        assert_eq!(row(&event)[2], "voter");

        event["annotations"]["mesh.dev/forwarded-by"] = "standby".into();
        assert_eq!(row(&event)[2], "standby");
    }

    #[test]
    fn empty_result_says_how_the_argument_was_read() {
        assert!(nothing_found(Some("pods/exec")).starts_with(r#"No audit events found for pods with the name "exec""#));
        assert_eq!(nothing_found(Some("pods")), "No audit events found.");
    }

    #[test]
    fn client_text_stays_in_its_cell() {
        let long = "a".repeat(70_000);
        for text in ["x\nann  delete", "x\r\t200", "\x1b[2K\x08", "x\u{2028}\u{3164}\u{202e}\u{85}", &long] {
            for reference in [json!({ "resource": text, "namespace": text, "name": text }), Value::Null] {
                let event = json!({ "verb": text, "requestURI": text, "objectRef": reference });
                let printed = row(&event).concat();
                assert!(printed.len() < 500 && printed.bytes().all(|byte| byte.is_ascii_graphic()), "{printed}");
            }
        }
    }
}
