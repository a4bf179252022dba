//! Prints the plan. It never shows the data of a Secret.

use std::collections::{BTreeMap, BTreeSet};

use import_core::{ManifestEdit, ObjectId, Plan, Resource, Severity};
use indicatif::HumanBytes;

use crate::Console;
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
    let console = &*session.console;
    session.say(format!("Import from {} into {}\n", session.source.server.url(), session.target.server.url()));

    print_section(console, "Moves", moves(plan));
    print_section(console, "Nodes", plan.nodes.iter().map(|(source, target)| format!("{source} -> {target}")));

    for (severity, title) in FINDING_SECTIONS {
        print_section(console, title, findings(plan, severity));
    }

    print_edits(console, &plan.edits);
    print_section(console, "Stops in the source", plan.stops.iter().map(Resource::to_string));

    let restarts = plan.stops.iter().filter_map(|workload| Some((&workload.id, restart(workload, survey)?)));
    print_section(console, "May start again in the source", by_cause(restarts));
}

pub(crate) fn print_volumes(session: &Session, volumes: &[SourceVolume]) {
    let line = |SourceVolume { plan, used_bytes, .. }: &SourceVolume| {
        format!("{}/{}: {} to {}", plan.namespace, plan.claim, HumanBytes(*used_bytes), plan.target_node)
    };
    print_section(&*session.console, "Copies", volumes.iter().map(line));
}

pub(crate) fn print_edits(console: &dyn Console, edits: &[ManifestEdit]) {
    let patches = edits.iter().filter_map(|edit| Some((&edit.object, edit.patch.as_ref()?.to_string())));
    print_section(console, "Merge into your manifests for Mesh (null removes a field)", by_cause(patches));

    let removals = edits.iter().filter(|edit| edit.patch.is_none());
    print_section(console, "Leave out of your manifests for Mesh", removals.map(|edit| edit.object.to_string()));
}

pub(crate) fn findings(plan: &Plan, severity: Severity) -> Vec<String> {
    let findings = plan.findings.iter().filter(|finding| finding.severity == severity);
    by_cause(findings.map(|finding| (&finding.object, finding.message.clone())))
}

/// Returns one line for each distinct message, with all the objects that it concerns.
pub(crate) fn by_cause<'a>(problems: impl IntoIterator<Item = (&'a ObjectId, String)>) -> Vec<String> {
    let mut causes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (object, mut message) in problems {
        // Messages that differ only in a flag for their own object have the same cause.
        for (start, end) in [("--skip ", ""), ("[--accept ", "]")] {
            message = message.replace(&format!("{start}{object}{end}"), &format!("{start}OBJECT{end}"));
        }
        causes.entry(message.replace('\n', " ")).or_default().insert(object.to_string());
    }

    let mut lines = Vec::new();
    for (mut message, objects) in causes {
        let objects = Vec::from_iter(objects);
        if let [object] = &objects[..] {
            for flag in ["--skip", "--accept"] {
                message = message.replace(&format!("{flag} OBJECT"), &format!("{flag} {object}"));
            }
        }
        lines.push(format!("{}: {message}", objects.join(", ")));
    }

    lines.sort();
    lines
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

fn restart(workload: &Resource, survey: &Survey) -> Option<String> {
    let controller = restarter(survey.source.get(&workload.id)?, &survey.source)?;
    Some(format!("suspend {controller}, unless that stops too"))
}

pub(crate) fn print_section(console: &dyn Console, title: &str, lines: impl IntoIterator<Item = String>) {
    // A line break in an object's text must not look like another line of the plan.
    let body: String = lines.into_iter().map(|line| format!("  {}\n", line.replace('\n', " "))).collect();
    if !body.is_empty() {
        console.print(&format!("{title}:\n{body}"));
    }
}
