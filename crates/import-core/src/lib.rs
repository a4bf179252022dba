//! Plans the move of another cluster's applications into Mesh (ADR 150). Does no I/O.
//!
//! [`plan`] selects the objects that move, rewrites them, compares them with the target, and orders the requests.
//! [`review`] predicts what will not work, and also serves `mesh check --manifests`.

mod conflicts;
mod draft;
mod edits;
mod handover;
mod inventory;
mod model;
mod nodes;
mod object;
mod operators;
mod pools;
mod portable;
mod review;
mod risk;
mod selection;
mod services;
mod steps;
#[cfg(test)]
mod tests;
mod volumes;
mod webhooks;
mod workloads;

use api_json::Value;
pub use controllers::load_balancer::settings::NAME as LOAD_BALANCER_SETTINGS;
use draft::Draft;
pub use draft::IMPORTED_FROM;
pub use handover::{RollbackScope, assess_rollback};
use inventory::Inventory;
pub use model::{
    Action, Dependencies, Finding, ManifestEdit, Options, Owner, Plan, Resource, Severity, Stage, Step, VolumeCopy,
};
pub use object::{ObjectId, called_services, selects, template};
pub use pools::release_addresses;
pub use portable::portable;
pub use review::{review, unknown_kind};
pub use risk::{Assessment, MountTest, Risk};
pub use selection::reads_kind;

/// Plans an import.
///
/// `source` and `target` are the objects of all namespaces whose kind [`reads_kind`] accepts, with `apiVersion` and
/// `kind`. The source's workloads must be as they were before an import stopped them.
#[must_use]
pub fn plan(source: &[Value], target: &[Value], options: &Options) -> Plan {
    let source_inventory = Inventory::new(source);
    let target_inventory = Inventory::new(target);
    let mut draft = Draft::new(&source_inventory, &target_inventory, options);

    selection::select(&mut draft);
    volumes::convert_classes(&mut draft);
    let classes = draft.moving("StorageClass");
    conflicts::resolve(&mut draft);

    let nodes = nodes::assign(&mut draft);
    nodes::rewrite(&mut draft, &nodes);
    let stops = workloads::stops(&mut draft);
    let volumes = volumes::plan(&mut draft, &nodes);
    services::keep_addresses(&mut draft);
    pools::convert(&mut draft);
    pools::report_ingress_addresses(&mut draft);

    let moves = steps::creation_order(&draft);
    let active = moves.iter().map(|id| &draft.moves[id]).filter(|moved| !workloads::is_record(moved.original));
    let rewritten: Vec<Value> = active.map(|moved| moved.object.clone()).collect();
    draft.findings.extend(review(&rewritten, target));

    // Without anything to move, nothing stops.
    if !moves.is_empty() {
        handover::assess_cutover(&mut draft, &stops, &volumes);
    }

    let edits = edits::list(&draft, &classes);
    let steps = steps::build(&mut draft, &moves);
    let findings = draft.findings.into_sorted();
    Plan { moves, findings, assessment: draft.assessment, edits, nodes, volumes, stops, steps }
}
