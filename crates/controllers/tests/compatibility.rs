//! `docs/compatibility.md` tells what is served: one row a kind, no kind or verb more or less. Held true against the kinds table, which
//! drives routes and discovery, and against [`CONTROLLERS`]. Its rows of kubectl are held true by `tests/cluster`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use api::kinds::{ALL_VERBS, KINDS, Kind};
use controllers::CONTROLLERS;

/// What, what of it works, what is missing.
const COLUMNS: usize = 3;

/// How the row of a command begins.
const COMMAND: &str = "`kubectl ";

/// How a row of feature gates begins; they are held true by `tests/cluster/tests/gates.rs`.
const GATES: &str = "gates: ";

/// How the line of the controllers begins.
const LISTED: &str = "- Controllers: ";

fn page() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/api-coverage.md");
    fs::read_to_string(path).expect("docs/reference/api-coverage.md")
}

/// The rows of the table, a cell each.
fn rows() -> Vec<Vec<String>> {
    let page = page();
    let with_next = page.lines().zip(page.lines().skip(1).chain([""]));
    let rows = with_next.filter(|(line, next)| line.starts_with("| ") && !next.starts_with("|-")).map(|(line, _)| line);
    let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    rows.map(cells).collect()
}

/// What a row must say: group, version and kind; verbs and parts.
fn decided(kind: &Kind) -> Vec<String> {
    let verbs = if kind.verbs == ALL_VERBS { "all".to_owned() } else { kind.verbs.join(" ") };
    let parts = kind.subresources.iter().map(|part| format!("`{}` ({})", part.name, part.verbs.join(" ")));
    let parts = parts.collect::<Vec<_>>().join(", ");
    let served = if parts.is_empty() { verbs } else { format!("{verbs}; {parts}") };
    vec![format!("`{}` {}", kind.api_version(), kind.kind), served]
}

#[test]
fn every_kind_served_is_told_with_its_verbs_and_parts_and_none_else() {
    let kinds = rows().into_iter().filter(|row| ![COMMAND, GATES].iter().any(|start| row[0].starts_with(start)));
    let told: Vec<Vec<String>> = kinds.map(|row| row[..COLUMNS - 1].to_vec()).collect();
    let served: Vec<Vec<String>> = KINDS.iter().map(|kind| decided(kind)).collect();
    for row in &served {
        assert!(told.contains(row), "docs/compatibility.md should have a row that begins\n| {} |", row.join(" | "));
    }
    for row in &told {
        assert!(served.contains(row), "docs/compatibility.md tells what is not served\n| {} |", row.join(" | "));
    }
    assert_eq!(told.len(), served.len(), "a kind is told twice");
}

#[test]
fn every_row_is_complete() {
    for row in rows() {
        assert_eq!(row.len(), COLUMNS, "{row:?}");
        assert!(row.iter().all(|cell| !cell.is_empty()), "a cell is empty: {row:?}");
    }
}

#[test]
fn every_controller_is_told_and_none_else() {
    let page = page();
    let told = page.lines().find_map(|line| line.strip_prefix(LISTED)).expect("a line of controllers");
    let told: BTreeSet<&str> = told.trim_end_matches('.').split(", ").collect();
    let there: BTreeSet<&str> = CONTROLLERS.iter().map(|controller| controller.name).collect();
    assert_eq!(told, there);
}
