//! `mesh logs`: searches container logs on all nodes, including those of deleted pods.

mod subject;

use anyhow::{Context, Result, ensure};
use api_json::Value;
use clap::Args;
use cli_common::text::{Output, colours, painted, printable};
use go_compat::url::escape;
use http_body_util::BodyExt;
use kubeconfig_client::Server;

use crate::args::ClusterArgs;
use crate::remote::{explain, print_warning};
use crate::target::Target;

/// The lifetime of the certificate that this command requests from the local node when there is no kubeconfig.
const CERTIFICATE_SECONDS: i64 = 3600;

/// ANSI colors for pod names that are readable on both light and dark terminals.
const COLOURS: [u8; 6] = [31, 32, 33, 34, 35, 36];

/// The filters of `mesh logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// A pod's name, or a label selector such as `app=web,tier!=cache` [default: all pods]
    #[arg(value_name = "POD|SELECTOR")]
    pub(crate) selector: Option<String>,
    /// A label selector, as for kubectl
    #[arg(short = 'l', long = "selector", value_name = "SELECTOR", conflicts_with = "selector")]
    labels: Option<String>,
    /// Namespace [default: the kubeconfig's namespace]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// Show logs from all namespaces that you may read
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub(crate) all_namespaces: bool,
    /// Show only logs of the pod with this name
    #[arg(long)]
    pub(crate) pod: Option<String>,
    /// Show only logs of containers with this name
    #[arg(short, long)]
    pub(crate) container: Option<String>,
    /// Show only logs of pods that ran on this node
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Show only lines that match this regular expression. If repeated, all must match
    #[arg(long, value_name = "REGEX")]
    pub(crate) grep: Vec<String>,
    /// Start time: a duration such as 90s or 1h30m, or a timestamp such as 2026-01-02T15:04:05Z [default: 1h, or all
    /// retained logs with POD or --tail]
    #[arg(long)]
    pub(crate) since: Option<String>,
    /// End time, in the same format as --since
    #[arg(long, conflicts_with = "follow")]
    pub(crate) until: Option<String>,
    /// Show only this many of the newest lines, up to 10000
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u32>,
    /// Keep printing new lines, including those of new pods
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Prefix each line with its timestamp
    #[arg(long)]
    pub(crate) timestamps: bool,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}

impl LogsArgs {
    /// Returns `None` for all namespaces.
    fn searched_namespace<'a>(&'a self, default: &'a str) -> Option<&'a str> {
        (!self.all_namespaces).then(|| self.namespace.as_deref().unwrap_or(default))
    }
}

/// Prints log lines as they arrive.
pub(crate) async fn run(mut args: LogsArgs) -> Result<()> {
    let server = server(&args.reader).await?;
    subject::resolve(&server, &mut args).await?;

    let style = Style {
        json: args.reader.output == Output::Json,
        namespaces: args.all_namespaces,
        timestamps: args.timestamps,
        colours: colours(),
    };
    let path = path(&args, &server.namespace);
    let mut is_empty = true;
    let show = |lines: &[&[u8]]| {
        let text: String = lines.iter().filter_map(|line| style.show(line)).collect();
        is_empty &= text.is_empty();
        print!("{text}");
    };
    lines(&server, &path, show).await?;

    if is_empty && !style.json {
        eprintln!("No log lines found.");
    }
    Ok(())
}

/// Streams the response and passes each batch of complete lines to `take`.
pub(super) async fn lines(server: &Server, path: &str, mut take: impl FnMut(&[&[u8]])) -> Result<()> {
    let mut body = server.get(path).await.map_err(explain)?.into_body();
    let mut buffer = Vec::new();

    while !cli_common::out::is_broken()
        && let Some(frame) = body.frame().await
    {
        let Ok(bytes) = frame.context("the response was interrupted")?.into_data() else { continue };
        buffer.extend_from_slice(&bytes);

        // A frame can end in the middle of a line, whose start then stays in the buffer.
        let complete = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        take(&buffer[..complete].split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).collect::<Vec<_>>());
        buffer.drain(..complete);
    }
    Ok(())
}

/// Finds the API server from a kubeconfig, as kubectl does. Without one, or if it has expired, requests
/// credentials from the local node, unless that would change the cluster.
pub(super) async fn server(args: &ClusterArgs) -> Result<Server> {
    let api = &args.at.api;
    let files = api.files();
    if !files.is_empty() {
        let server =
            Server::of(&kubeconfig_client::read(&files)?, api.context.as_deref())?.with_warnings(print_warning);
        let Some(expired_at) = server.expired_at() else { return Ok(server) };

        let expired = kubeconfig_client::Error::Expired(expired_at).to_string();
        ensure!(!api.is_given(), expired);

        let issued = Target::local(args.at.data_dir()).api_server(CERTIFICATE_SECONDS).await;
        let issued = issued.with_context(|| expired.clone())?;
        ensure!(issued.is_same_cluster(&server), "{expired}\nThe node on this machine belongs to another cluster.");

        eprintln!("warning: {expired}\nUsing the node on this machine instead.");
        return Ok(issued);
    }

    let issued = Target::select(&args.at).await?.api_server(CERTIFICATE_SECONDS).await;
    issued.context("no kubeconfig found (KUBECONFIG, ~/.kube/config), and the local node cannot issue one")
}

fn path(args: &LogsArgs, namespace: &str) -> String {
    let mut query = Vec::new();
    let mut add = |name: &str, value: &str| query.push(format!("{name}={}", escape(value)));
    if let Some(namespace) = args.searched_namespace(namespace) {
        add("namespace", namespace);
    }

    let optional = [
        ("labelSelector", &args.selector),
        ("labelSelector", &args.labels),
        ("pod", &args.pod),
        ("container", &args.container),
        ("node", &args.node),
        ("since", &args.since),
        ("until", &args.until),
    ];
    optional
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_deref()?)))
        .for_each(|(name, value)| add(name, value));
    args.grep.iter().for_each(|pattern| add("grep", pattern));

    if let Some(tail) = args.tail {
        add("limit", &tail.to_string());
    }
    if args.follow {
        add("follow", "true");
    }

    format!("/mesh/v1/logs?{}", query.join("&"))
}

struct Style {
    json: bool,
    namespaces: bool,
    timestamps: bool,
    colours: bool,
}

impl Style {
    /// Formats one response line. Prints a warning line to standard error instead.
    fn show(&self, line: &[u8]) -> Option<String> {
        let entry: Value = serde_json::from_slice(line).ok()?;
        if let Some(warning) = entry["warning"].as_str() {
            eprintln!("warning: {}", printable(warning));
            return None;
        }
        if self.json {
            return Some(printable(&format!("{entry}\n")));
        }
        let text = |name: &str| entry[name].as_str().unwrap_or_default();
        let mut source = format!("{}/{}", text("pod"), text("container"));
        if self.namespaces {
            source = format!("{}/{source}", text("namespace"));
        }
        if self.colours {
            // A pod has the same color in every run.
            let hash = text("pod").bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31) + usize::from(byte));
            source = painted(COLOURS[hash % COLOURS.len()], &source);
        }

        let time = if self.timestamps { format!("{} ", text("time")) } else { String::new() };
        Some(format!("{time}{source} {}\n", text("text")))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::Command;

    #[test]
    fn builds_query_from_flags() {
        let check = |line: &str, expect: &str| {
            let Command::Logs(args) = Command::parse_line(line) else { panic!("{line}") };
            assert_eq!(path(&args, "mine"), format!("/mesh/v1/logs?{expect}"), "{line}");
        };
        check("mesh logs", "namespace=mine");
        check("mesh logs -l app", "namespace=mine&labelSelector=app");
        check(
            "mesh logs app=web -n prod --grep a|b --grep c",
            "namespace=prod&labelSelector=app%3Dweb&grep=a%7Cb&grep=c",
        );
        check("mesh logs -A --tail 5 -f -c main --since 1h", "container=main&since=1h&limit=5&follow=true");
    }

    #[test]
    fn prefixes_lines_with_pod_name() {
        let line = br#"{"time":"T","namespace":"n","pod":"p","container":"c","text":"hello"}"#;
        let plain = Style { json: false, namespaces: false, timestamps: false, colours: false };
        assert_eq!(plain.show(line).as_deref(), Some("p/c hello\n"));
        assert_eq!(
            Style { namespaces: true, timestamps: true, ..plain }.show(line).as_deref(),
            Some("T n/p/c hello\n")
        );
        let plain = Style { json: false, namespaces: false, timestamps: false, colours: true };
        assert!(
            plain.show(line).is_some_and(|shown| shown.starts_with("\x1b[3") && shown.ends_with("\x1b[0m hello\n"))
        );
        assert_eq!(plain.show(br#"{"warning":"w"}"#), None);
        assert_eq!(plain.show(b""), None);
    }
}
