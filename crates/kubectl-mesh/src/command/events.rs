//! `mesh events`: lists events, including those that have expired from the API.

use anyhow::{Result, bail};
use api_json::Value;
use clap::Args;
use cli_common::text::{Output, age, printable, table};
use go_compat::url::escape;
use jiff::Timestamp;

use super::logs::{lines, server};
use crate::args::ClusterArgs;

const HEADER: [&str; 6] = ["NAMESPACE", "LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"];

/// The filters of `mesh events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Show only events for this object, such as `pod/web-1` or `deploy/web`
    #[arg(value_name = "KIND/NAME")]
    pub(crate) object: Option<String>,
    /// Namespace [default: the kubeconfig's namespace]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// Show events from all namespaces in which you may list them
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub(crate) all_namespaces: bool,
    /// Show only events of this type: Normal or Warning
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) of_type: Option<String>,
    /// Show only events with this reason, such as BackOff
    #[arg(long)]
    pub(crate) reason: Option<String>,
    /// Start time: a duration such as 90s, 1h30m or 3d, or a timestamp such as 2026-01-02T15:04:05Z [default: 1d, or
    /// all retained events with --tail]
    #[arg(long)]
    pub(crate) since: Option<String>,
    /// End time, in the same format as --since
    #[arg(long, conflicts_with = "follow")]
    pub(crate) until: Option<String>,
    /// Show only this many of the newest events, up to 10000
    #[arg(long, value_name = "EVENTS")]
    pub(crate) tail: Option<u32>,
    /// Keep printing new events as they occur
    #[arg(short, long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}

/// Prints the events. With `--follow`, prints each as it arrives.
pub(crate) async fn run(args: EventsArgs) -> Result<()> {
    let server = server(&args.reader).await?;
    let path = path(&args, &server.namespace)?;

    let mut buffered: Vec<Value> = Vec::new();
    let mut has_header = false;
    let take = |lines: &[&[u8]]| {
        let events: Vec<Value> = lines.iter().filter_map(|line| parse_line(line)).collect();
        match args.reader.output {
            Output::Json => events.iter().for_each(|event| println!("{}", printable(&event.to_string()))),
            // The widths of future rows are unknown, so use fixed columns.
            Output::Table if args.follow => {
                let header = (!std::mem::replace(&mut has_header, true)).then(|| HEADER.map(ToOwned::to_owned));
                let rows = header.into_iter().chain(events.iter().map(|event| row(event, clock::now())));
                rows.for_each(|row| println!("{}", fixed(&row[usize::from(!args.all_namespaces)..])));
            }
            Output::Table => buffered.extend(events),
        }
    };
    lines(&server, &path, take).await?;

    if args.reader.output == Output::Table && !args.follow {
        if buffered.is_empty() {
            eprintln!("No events found.");
        } else {
            print(&buffered, args.all_namespaces);
        }
    }
    Ok(())
}

/// Parses one response line into an event. Prints a warning line to standard error instead.
pub(super) fn parse_line(line: &[u8]) -> Option<Value> {
    let entry: Value = serde_json::from_slice(line).ok()?;
    if let Some(warning) = entry["warning"].as_str() {
        eprintln!("warning: {}", printable(warning));
        return None;
    }
    Some(entry)
}

fn path(args: &EventsArgs, namespace: &str) -> Result<String> {
    let object = match args.object.as_deref().map(|object| object.split_once('/')) {
        None => None,
        Some(Some((kind, name))) if !kind.is_empty() && !name.is_empty() => Some((kind, name)),
        Some(_) => bail!("expected an object as KIND/NAME, such as pod/web-1"),
    };
    let namespace = args.namespace.as_deref().unwrap_or(namespace);
    let tail = args.tail.map(|tail| tail.to_string());
    let follow = args.follow.then_some("true");

    let parameters = [
        ("namespace", (!args.all_namespaces).then_some(namespace)),
        ("kind", object.map(|(kind, _)| kind)),
        ("name", object.map(|(_, name)| name)),
        ("type", args.of_type.as_deref()),
        ("reason", args.reason.as_deref()),
        ("since", args.since.as_deref()),
        ("until", args.until.as_deref()),
        ("limit", tail.as_deref()),
        ("follow", follow),
    ];

    let query = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", escape(value?))));
    Ok(format!("/mesh/v1/events?{}", query.collect::<Vec<_>>().join("&")))
}

fn print(events: &[Value], namespaces: bool) {
    let skipped = usize::from(!namespaces);
    let rows = events.iter().map(|event| row(event, clock::now())[skipped..].to_vec());
    println!("{}", table(&HEADER[skipped..], rows));
}

/// Formats a row with fixed column widths that fit most events.
fn fixed(row: &[String]) -> String {
    // The widths of MESSAGE, OBJECT, REASON, TYPE, LAST SEEN and NAMESPACE. They count from the right, because the
    // first column is optional.
    let width = |from_right: usize| [0, 40, 18, 8, 22, 16][from_right.min(5)];
    let cells = row.iter().enumerate().map(|(index, cell)| format!("{cell:0$}", width(row.len() - 1 - index)));
    cells.collect::<Vec<_>>().join("  ")
}

fn row(event: &Value, now: Timestamp) -> [String; 6] {
    let text = |pointer: &str| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let ago = |pointers: &[&str]| {
        let time = pointers.iter().find_map(|pointer| text(pointer).parse::<Timestamp>().ok())?;
        Some(age(now.duration_since(time).as_secs()))
    };

    // Each list is in order of preference, because the two Event APIs record their times in different fields.
    let last = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
    let first = ["/firstTimestamp", "/eventTime", "/metadata/creationTimestamp"];
    let [last, first] = [ago(&last), ago(&first)].map(|age| age.unwrap_or_else(|| "<unknown>".to_owned()));
    let count = event.pointer("/series/count").or(event.get("count")).and_then(Value::as_i64).unwrap_or(1);
    let seen = if count > 1 { format!("{last} (x{count} over {first})") } else { last };

    let object = format!("{}/{}", text("/involvedObject/kind"), text("/involvedObject/name"));
    [
        text("/metadata/namespace").to_owned(),
        seen,
        text("/type").to_owned(),
        text("/reason").to_owned(),
        object,
        text("/message").trim().to_owned(),
    ]
    // Users write all of these fields. A newline in one of them could forge another row.
    .map(|cell| printable(&cell.replace('\n', " ")))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::Command;

    #[test]
    fn builds_query_from_flags() {
        let check = |line: &str, expect: &str| {
            let Command::Events(args) = Command::parse_line(line) else { panic!("{line}") };
            let path = path(&args, "mine").unwrap_or_else(|error| error.to_string());
            assert_eq!(path.strip_prefix("/mesh/v1/events?").unwrap_or(&path), expect, "{line}");
        };
        check("mesh events", "namespace=mine");
        check(
            "mesh events pod/web-1 -n shop --since 3d --type Warning",
            "namespace=shop&kind=pod&name=web-1&type=Warning&since=3d",
        );
        check("mesh events -A --reason BackOff --tail 5 -f", "reason=BackOff&limit=5&follow=true");
        check("mesh events web-1", "expected an object as KIND/NAME, such as pod/web-1");
    }

    #[test]
    fn formats_events_like_kubectl() {
        let now = "2026-01-02T00:00:00Z".parse().expect("a time");
        let event = json!({
            "metadata": { "namespace": "shop" }, "involvedObject": { "kind": "Pod", "name": "web" }, "type": "Warning",
            "reason": "BackOff", "message": "back-off\n", "count": 5, "firstTimestamp": "2026-01-01T00:00:00Z",
            "lastTimestamp": "2026-01-01T23:57:00Z",
        });
        assert_eq!(row(&event, now), ["shop", "3m (x5 over 24h)", "Warning", "BackOff", "Pod/web", "back-off"]);
    }

    #[test]
    fn all_fields_are_escaped_for_the_terminal() {
        let hostile = "\x1b[2J\n\u{9b}";
        let event = json!({
            "involvedObject": { "kind": hostile, "name": hostile }, "type": hostile, "reason": hostile, "message": hostile,
        });
        let line = fixed(&row(&event, Timestamp::UNIX_EPOCH));
        assert!(!line.contains(char::is_control), "{line:?}");
        assert_eq!(line.matches(r"\u001b[2J \u009b").count(), 5);
    }
}
