//! `mesh audit`: searches the audit logs of all nodes.

use anyhow::Result;
use api_json::Value;
use clap::Args;

use super::events::parse_line;
use super::logs::{ReaderArgs, encoded, lines, server};
use crate::text::{Output, printable, table};

const HEADER: [&str; 7] = ["TIME", "USER", "SOURCE", "VERB", "NAMESPACE", "OBJECT", "CODE"];

/// The filters of `mesh audit`.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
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
    reader: ReaderArgs,
}

/// Prints the matching events, oldest first.
pub(crate) async fn run(args: AuditArgs) -> Result<()> {
    let server = server(&args.reader).await?;
    let mut events = Vec::new();
    lines(&server, &path(&args), |lines: &[&[u8]]| events.extend(lines.iter().filter_map(|line| parse_line(line))))
        .await?;
    match args.reader.client_args.output {
        Output::Json => events.iter().for_each(|event| println!("{}", printable(&event.to_string()))),
        Output::Table if events.is_empty() => eprintln!("No audit events found."),
        Output::Table => println!("{}", table(&HEADER, events.iter().map(row))),
    }
    Ok(())
}

fn path(args: &AuditArgs) -> String {
    let mut object = args.object.iter().flat_map(|object| object.splitn(2, '/'));
    let (code, tail) = (args.code.map(|code| code.to_string()), args.tail.map(|tail| tail.to_string()));
    let parameters = [
        ("resource", object.next()),
        ("name", object.next()),
        ("namespace", args.namespace.as_deref()),
        ("user", args.user.as_deref()),
        ("verb", args.verb.as_deref()),
        ("code", code.as_deref()),
        ("stage", args.stage.as_deref()),
        ("since", args.since.as_deref()),
        ("until", args.until.as_deref()),
        ("limit", tail.as_deref()),
    ];
    let query = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", encoded(value?))));
    format!("/mesh/v1/audit?{}", query.collect::<Vec<_>>().join("&"))
}

fn row(event: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let joined =
        |parts: &[&Value], with: &str| parts.iter().filter_map(|part| part.as_str()).collect::<Vec<_>>().join(with);
    let reference = &event["objectRef"];
    let object = match joined(&[&reference["resource"], &reference["name"], &reference["subresource"]], "/") {
        object if object.is_empty() => text(&event["requestURI"]),
        object => object,
    };
    let cells = [
        format!("{:.19}Z", text(&event["stageTimestamp"])),
        joined(&[&event["user"]["username"], &event["impersonatedUser"]["username"]], " as "),
        // The client can forge the earlier addresses.
        event["sourceIPs"].as_array().and_then(|all| all.last()).map(text).unwrap_or_default(),
        text(&event["verb"]),
        text(&reference["namespace"]),
        object,
        event["responseStatus"]["code"].as_u64().map(|code| code.to_string()).unwrap_or_default(),
    ];
    cells.iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { printable(cell) }).collect()
}
