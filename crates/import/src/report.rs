//! Prints the plan. It never shows the content of an object.

use std::collections::BTreeMap;

use import_plan::{Plan, Resource, Severity};
use indicatif::HumanBytes;

use crate::copy::SourceVolume;
use crate::preflight::{Survey, restarter};
use crate::session::Session;

/// Blockers are reported as the command's error.
const FINDING_SECTIONS: [(Severity, &str); 3] = [
    (Severity::Replaced, "Replaced by Mesh"),
    (Severity::Warning, "Will behave differently"),
    (Severity::Failure, "Will not work"),
];

pub(crate) fn print_plan(session: &Session, survey: &Survey) {
    let plan = &survey.plan;
    session.say(format!("Import from {} into {}\n", session.source.server.url(), session.target.server.url()));

    print_section(session, "Moves", moves(plan));
    print_section(session, "Nodes", plan.nodes.iter().map(|(source, target)| format!("{source} -> {target}")));

    for (severity, title) in FINDING_SECTIONS {
        let findings = plan.findings.iter().filter(|finding| finding.severity == severity);
        print_section(session, title, findings.map(|finding| format!("{}: {}", finding.object, finding.message)));
    }

    print_section(session, "Stops in the source", plan.stops.iter().map(|workload| stop(workload, survey)));
}

pub(crate) fn print_volumes(session: &Session, volumes: &[SourceVolume]) {
    let line = |SourceVolume { plan, used_bytes, .. }: &SourceVolume| {
        format!("{}/{}: {} to {}", plan.namespace, plan.claim, HumanBytes(*used_bytes), plan.target_node)
    };
    print_section(session, "Copies", volumes.iter().map(line));
}

/// Counts the objects of each kind, with one line for each namespace.
fn moves(plan: &Plan) -> impl Iterator<Item = String> {
    let mut namespaces: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    for id in &plan.moves {
        let namespace = if id.namespace.is_empty() { "(cluster)" } else { &id.namespace };
        *namespaces.entry(namespace).or_default().entry(&id.kind).or_default() += 1;
    }

    namespaces.into_iter().map(|(namespace, kinds)| {
        let counts: Vec<String> = kinds.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
        format!("{namespace}: {}", counts.join(", "))
    })
}

fn stop(workload: &Resource, survey: &Survey) -> String {
    match survey.source.get(&workload.id).and_then(|object| restarter(object, &survey.source)) {
        Some(controller) => format!("{workload}: {controller} can start it again; suspend that unless it stops too"),
        None => workload.to_string(),
    }
}

fn print_section(session: &Session, title: &str, lines: impl Iterator<Item = String>) {
    // A line break in an object's text must not look like another line of the plan.
    let body: String = lines.map(|line| format!("  {}\n", line.replace('\n', " "))).collect();
    if !body.is_empty() {
        session.say(format!("{title}:\n{body}"));
    }
}
