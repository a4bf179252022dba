//! Presents the workloads that are down or degraded in `mesh status` and `mesh inspect`.

use cli_common::text::{printable, table};
use health_types::verdict::{State, Verdict};

use health_checks::problems::serving;

/// Maximum number of workloads in the table.
const ROWS_MAX: usize = 50;

/// Returns one line about the failing workloads. `None` means that they are unknown.
pub(super) fn summarize(failing: Option<&[Verdict]>) -> String {
    match failing {
        None => "unknown: no voter or standby reported them".to_owned(),
        Some([]) => "ok".to_owned(),
        Some(failing) => {
            let down = failing.iter().filter(|verdict| verdict.state == State::Down).count();
            format!("{down} down, {} degraded", failing.len() - down)
        }
    }
}

/// Renders a table to append to other output, with the worst state first. Empty if nothing fails.
pub(super) fn render(failing: &[Verdict]) -> String {
    if failing.is_empty() {
        return String::new();
    }

    let mut sorted: Vec<&Verdict> = failing.iter().collect();
    sorted.sort_by_key(|verdict| verdict.state);

    let mut rows = Vec::new();
    for verdict in sorted.into_iter().take(ROWS_MAX) {
        let Some(cause) = &verdict.cause else { continue };
        let state = if verdict.state == State::Down { "down" } else { "degraded" };

        rows.push([state, &verdict.id.to_string(), &serving(verdict), &cause.message].map(printable).to_vec());
        rows.push(["", "", "", &format!("-> {}", cause.suggested_fix)].map(printable).to_vec());
    }

    let mut text = format!("\n\n{}", table(&["STATE", "APPLICATION", "SERVING", "CAUSE"], rows.into_iter()));
    if failing.len() > ROWS_MAX {
        text += &format!("\nand {} more; see `-o json`", failing.len() - ROWS_MAX);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_that_no_client_reaches_do_not_count_as_serving() {
        for (state, expected) in [("down", " 0/2 "), ("degraded", " 1/2 ")] {
            let verdict = serde_json::json!({
                "namespace": "shop", "kind": "Deployment", "name": "web",
                "state": state, "serving": 1, "desired": 2, "services": ["web"],
                "cause": { "layer": "route", "object": "Ingress shop/web", "message": "not served", "suggestedFix": "" },
            });

            let text = render(&[serde_json::from_value(verdict).unwrap()]);
            assert!(text.contains(expected), "{text}");
        }
    }
}
