//! Checks that the API coverage page lists exactly the served kinds and verbs, and the controllers in [`CONTROLLERS`].
//! The kinds table also drives routing and discovery. `tests/cluster` checks the page's kubectl rows.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use api::kinds::{ALL_VERBS, KINDS, Kind};
use controllers::CONTROLLERS;

/// The columns: the subject, what works and what is missing.
const COLUMNS: usize = 3;

/// The prefix of a kubectl row.
const COMMAND: &str = "`kubectl ";

/// The prefix of a feature gate row. `tests/cluster/tests/gates.rs` checks those.
const GATES: &str = "gates: ";

/// The prefix of the line that lists the controllers.
const LISTED: &str = "- Controllers: ";

fn page() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/api-coverage.md");
    fs::read_to_string(path).expect("docs/internals/api-coverage.md")
}

/// Returns the table's rows as cells.
fn rows() -> Vec<Vec<String>> {
    let page = page();
    let with_next = page.lines().zip(page.lines().skip(1).chain([""]));
    let rows = with_next.filter(|(line, next)| line.starts_with("| ") && !next.starts_with("|-")).map(|(line, _)| line);
    let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    rows.map(cells).collect()
}

/// Returns a kind's expected cells: group, version and kind, then verbs and subresources.
fn expected_cells(kind: &Kind) -> Vec<String> {
    let verbs = if kind.verbs() == ALL_VERBS { "all".to_owned() } else { kind.verbs().join(" ") };
    let parts = kind.subresources().iter().map(|part| format!("`{}` ({})", part.name, part.verbs.join(" ")));
    let parts = parts.collect::<Vec<_>>().join(", ");
    let served = if parts.is_empty() { verbs } else { format!("{verbs}; {parts}") };
    vec![format!("`{}` {}", kind.api_version(), kind.kind()), served]
}

#[test]
fn documents_exactly_the_served_kinds() {
    let kinds = rows().into_iter().filter(|row| ![COMMAND, GATES].iter().any(|start| row[0].starts_with(start)));
    let documented: Vec<Vec<String>> = kinds.map(|row| row[..COLUMNS - 1].to_vec()).collect();
    let served: Vec<Vec<String>> = KINDS.iter().map(|kind| expected_cells(kind)).collect();
    for row in &served {
        assert!(
            documented.contains(row),
            "the API coverage page needs a row that begins with\n| {} |",
            row.join(" | ")
        );
    }
    for row in &documented {
        assert!(
            served.contains(row),
            "the API coverage page lists something that is not served\n| {} |",
            row.join(" | ")
        );
    }
    assert_eq!(documented.len(), served.len(), "a kind is listed twice");
}

#[test]
fn every_row_is_complete() {
    for row in rows() {
        assert_eq!(row.len(), COLUMNS, "{row:?}");
        assert!(row.iter().all(|cell| !cell.is_empty()), "a cell is empty: {row:?}");
    }
}

#[test]
fn documents_exactly_the_built_in_controllers() {
    let page = page();
    let documented =
        page.lines().find_map(|line| line.strip_prefix(LISTED)).expect("a line that lists the controllers");
    let documented: BTreeSet<&str> = documented.trim_end_matches('.').split(", ").collect();
    let there: BTreeSet<&str> = CONTROLLERS.iter().map(|controller| controller.name).collect();
    assert_eq!(documented, there);
}
