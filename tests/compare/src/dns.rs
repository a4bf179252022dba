//! Sends the same queries to Mesh's DNS server and to CoreDNS (the reference), and prints every difference.
//!
//! Run it with `cargo xtask compare --dns PROGRAM`. It restarts itself on a node that has no route out (ADR 144).

mod aspects;
mod client;
mod inputs;
mod upstream;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::eventually;
use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;

use self::client::{Question, Style};
use self::inputs::{Inputs, QueryName};
use crate::deliberate::Deliberate;
use crate::difference::Difference;
use crate::files::Workspace;
use crate::launch;
use crate::process::Process;
use crate::report::Report;
use crate::server::Server;

const SUITE: &str = "dns";

/// The address from `data/dns/node.sh`, and the port from its Corefile.
const COREDNS: &str = "192.0.2.10:1053";

/// The cluster DNS addresses.
const MESH: [&str; 2] = ["10.43.0.10:53", "[fd43::a]:53"];

/// How long a server may take to learn all objects on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

const TYPES: [&str; 13] = ["A", "AAAA", "SRV", "CNAME", "PTR", "TXT", "SOA", "NS", "MX", "HTTPS", "CAA", "ANY", "AXFR"];

/// With this many queries, a server that shuffles two addresses is certain to start with each.
const ORDER_QUERIES: u16 = 40;

/// Sends the same queries to Mesh and to CoreDNS, and prints every difference. Exits with 1 if there are any. Needs
/// root, and etcd and kube-apiserver on the PATH
#[derive(Debug, clap::Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// The CoreDNS binary
    #[arg(long, value_name = "PROGRAM")]
    dns: PathBuf,
    /// Random seed. The same seed produces the same Services and queries
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of generated Services
    #[arg(long, default_value_t = 60)]
    count: u8,
    /// Query only the names that contain this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Directory for the objects, the differences and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-dns")]
    out: PathBuf,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let mut report = Report::new(options.seed, Deliberate::load(&options.workspace, SUITE)?);
    let mut inputs = Inputs::generate(options.seed, options.count);
    inputs.names.retain(|name| name.text.contains(&options.only));
    ensure!(!inputs.names.is_empty(), "no name is selected: check --only");

    launch::isolate(&options.workspace, SUITE, &options.out)?;
    let _coredns = start_servers(options, &inputs)?;

    for (index, name) in inputs.names.iter().enumerate() {
        compare_name(name, MESH[index % MESH.len()], &mut report)?;
    }

    report.write_details(&options.out)?;
    print!("{report}");
    Ok(report.is_clean())
}

fn start_servers(options: &Options, inputs: &Inputs) -> Result<Process> {
    std::fs::write(options.out.join("objects.json"), serde_json::to_vec_pretty(&inputs.objects)?)?;
    upstream::start()?;

    let mut mesh = eventually("Mesh's API", START_TIMEOUT, Server::on_node)?;
    let mut reference = Server::connect(Path::new("/run/reference/kubeconfig"))?;
    for (collection, object) in &inputs.objects {
        mesh.create(collection, object)?;
        reference.create(collection, object)?;
    }
    for (collection, object) in inputs::kube_dns() {
        reference.create(&collection, &object)?;
    }

    let mut command = Command::new(&options.dns);
    command.arg("-conf").arg(options.workspace.data(SUITE).join("Corefile"));
    let coredns = Process::start(&mut command, &options.out.join("coredns.log"))?;

    let last = Question { name: inputs::LAST_NAME, record_type: RecordType::A, style: Style::Plain, id: 0 };
    for server in MESH.into_iter().chain([COREDNS]) {
        eventually(&format!("the DNS server at {server}"), START_TIMEOUT, || {
            ensure!(!last.send(server)?.answers.is_empty(), "it does not know the last Service");
            Ok(())
        })?;
    }
    Ok(coredns)
}

/// Queries a name with every record type, in every style.
fn compare_name(name: &QueryName, mesh: &str, report: &mut Report) -> Result<()> {
    report.count("names", 1);

    for record_type in TYPES {
        for (style, id) in Style::ALL.into_iter().zip(1..) {
            let question = Question { name: &name.text, record_type: record_type.parse()?, style, id };
            if let Err(error) = compare_question(question, name.form, mesh, report) {
                report.add_unobserved(&format!("{question:?}"), format!("{error:#}"));
            }
        }
    }
    Ok(())
}

fn compare_question(question: Question<'_>, form: &str, server: &str, report: &mut Report) -> Result<()> {
    let expected = question.send(COREDNS)?;
    let actual = question.send(server)?;
    report.count("queries", 1);
    report.count("of them have answers from CoreDNS", usize::from(!expected.answers.is_empty()));
    report.count("of them are truncated by CoreDNS", usize::from(expected.metadata.truncation));

    let mut aspects = aspects::of(&expected, &actual);
    let has_choice = |response: &Message| {
        response.answers.iter().filter(|record| record.record_type() == question.record_type).count() > 1
    };
    if question.style == Style::Edns
        && question.record_type.is_ip_addr()
        && has_choice(&expected)
        && has_choice(&actual)
    {
        aspects.push(("order", [order(question, COREDNS)?, order(question, server)?]));
    }

    for (aspect, [reference, mesh]) in aspects.into_iter().filter(|(_, [reference, mesh])| reference != mesh) {
        report.add(Difference {
            cause: format!("{aspect} for {form}"),
            case: question.name.to_owned(),
            inputs: vec![("type", question.record_type.to_string()), ("style", format!("{:?}", question.style))],
            properties: vec![("aspect", aspect.to_owned()), ("form", form.to_owned())],
            reference,
            mesh,
            ..Difference::default()
        });
    }
    Ok(())
}

/// Finds out whether a server balances the clients that always use the first address.
fn order(question: Question<'_>, server: &str) -> Result<String> {
    let mut seen = BTreeSet::new();
    for id in 0..ORDER_QUERIES {
        let response = Question { id, ..question }.send(server)?;
        let first = response.answers.iter().find(|record| record.record_type().is_ip_addr());

        seen.insert(first.map(|record| record.data.to_string()));
        if seen.len() > 1 {
            return Ok("varies".to_owned());
        }
    }
    Ok("fixed".to_owned())
}
